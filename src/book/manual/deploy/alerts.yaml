# Prometheus's rules for what needs an operator: see "Alerts" in src/book/manual/metrics.md. They
# assume one cluster, scraped at least once a minute by a job named `kvstore`.

groups:
  - name: kvstore
    rules:
      # Start the node, or PEER FORGET it if it is gone for good.
      - alert: KvstoreAway
        expr: up{job="kvstore"} == 0
        for: 1m

      # /readyz says why.
      - alert: KvstoreNotReady
        expr: kvstore_ready == 0
        for: 5m

      # The disk is full or has failed.
      - alert: KvstoreReadOnly
        expr: kvstore_aof_last_write_status == 0

      - alert: KvstoreWithoutLeader
        expr: sum by (job) (kvstore_raft_is_leader) == 0
        # A new leader shows only at its next scrape.
        for: 90s

      # A ready Raft node is overloaded.
      - alert: KvstoreRequestsFailing
        expr: >
          rate(kvstore_raft_refused_total[3m]) + rate(kvstore_raft_unknown_total[3m]) > 0
          and kvstore_ready == 1
        # Even a single failure keeps the rate above 0 for 3m.
        for: 10m

      # A link is down, though no target is. Repair it, or PEER FORGET.
      - alert: KvstorePeerLost
        expr: kvstore_replication_up == 0 unless on (job) up == 0
        for: 10m

      # Fires at followers. Their log's "cannot dial" names the node.
      - alert: KvstorePortBlocked
        # Raft serves, but a new node may fail to join.
        expr: kvstore_raft_undialable_peers > 0
        for: 5m

      # This cannot fire in Raft mode, where the lag is always 0.
      - alert: KvstorePeerBehind
        expr: kvstore_replication_lag_seconds > 60 unless on (job) up == 0
        for: 5m

      # A Raft node hears its leader, but is not keeping up.
      - alert: KvstoreEntriesMissing
        expr: >
          kvstore_raft_entries_missing + kvstore_raft_commit_index - kvstore_raft_applied_index
          > 10000
        for: 5m

      # This machine's clock differs from that of every peer.
      - alert: KvstoreClockWrong
        expr: >
          min by (job, instance) (abs(kvstore_clock_skew_seconds) and kvstore_replication_up == 1)
          > 10
        for: 5m

      - alert: KvstoreRecordsRefused
        expr: rate(kvstore_records_refused_total[5m]) > 0
        for: 5m

      # This counts the tombstones for an absent node too.
      - alert: KvstoreNearlyFull
        expr: >
          kvstore_memory_used_bytes > 0.9 * kvstore_memory_max_bytes
          and kvstore_memory_max_bytes > 0

      - alert: KvstoreManyConnections
        expr: kvstore_connected_clients > 0.9 * kvstore_max_clients

      - alert: KvstorePasswordsGuessed
        # An address can make 1 attempt/s.
        expr: rate(kvstore_wrong_passwords_total[5m]) > 0.5
        for: 5m
