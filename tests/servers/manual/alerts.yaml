# Series of several servers, and which rules of src/book/manual/deploy/alerts.yaml they give.
rule_files: [rules.yaml]
evaluation_interval: 30s
tests:
  - interval: 1m
    input_series:
      - {series: 'kvstore_memory_used_bytes{instance="full"}', values: '95x20'}
      - {series: 'kvstore_memory_max_bytes{instance="full"}', values: '100x20'}
      - {series: 'kvstore_memory_used_bytes{instance="unlimited"}', values: '95x20'}
      - {series: 'kvstore_memory_max_bytes{instance="unlimited"}', values: '0x20'}
      - {series: 'kvstore_raft_is_leader{job="agreed",instance="a"}', values: '0x20'}
      - {series: 'kvstore_raft_is_leader{job="agreed",instance="b"}', values: '1x20'}
      - {series: 'kvstore_raft_is_leader{job="lost",instance="c"}', values: '0x20'}
      - {series: 'up{job="dead",instance="gone"}', values: '0x20'}
      - {series: 'kvstore_replication_up{job="dead",instance="a",peer="gone"}', values: '0x20'}
      - {series: 'up{job="cut",instance="a"}', values: '1x20'}
      - {series: 'kvstore_replication_up{job="cut",instance="a",peer="b"}', values: '0x20'}
      - {series: 'up{job="c",instance="d"}', values: '0x20'}
      - {series: 'kvstore_replication_up{job="c",instance="a",peer="b"}', values: '1x20'}
      - {series: 'kvstore_replication_up{job="c",instance="a",peer="wrong"}', values: '1x20'}
      - {series: 'kvstore_replication_up{job="c",instance="wrong",peer="ip"}', values: '1x20'}
      - {series: 'kvstore_replication_up{job="c",instance="wrong",peer="d"}', values: '0x20'}
      - {series: 'kvstore_clock_skew_seconds{job="c",instance="a",peer="b"}', values: '0x20'}
      - {series: 'kvstore_clock_skew_seconds{job="c",instance="a",peer="wrong"}', values: '30x20'}
      - {series: 'kvstore_clock_skew_seconds{job="c",instance="wrong",peer="ip"}', values: '-30x20'}
      - {series: 'kvstore_clock_skew_seconds{job="c",instance="wrong",peer="d"}', values: '0x20'}
      - {series: 'kvstore_raft_entries_missing{instance="current"}', values: '0x20'}
      - {series: 'kvstore_raft_commit_index{instance="current"}', values: '50000x20'}
      - {series: 'kvstore_raft_applied_index{instance="current"}', values: '50000x20'}
      - {series: 'kvstore_raft_entries_missing{instance="slow_link"}', values: '20000x20'}
      - {series: 'kvstore_raft_commit_index{instance="slow_link"}', values: '30000x20'}
      - {series: 'kvstore_raft_applied_index{instance="slow_link"}', values: '30000x20'}
      - {series: 'kvstore_raft_entries_missing{instance="slow_to_apply"}', values: '0x20'}
      - {series: 'kvstore_raft_commit_index{instance="slow_to_apply"}', values: '50000x20'}
      - {series: 'kvstore_raft_applied_index{instance="slow_to_apply"}', values: '30000x20'}
      - {series: 'kvstore_wrong_passwords_total{instance="a"}', values: '0+60x20'}
      - {series: 'kvstore_raft_undialable_peers{instance="called_back"}', values: '1x20'}
      - {series: 'kvstore_raft_undialable_peers{instance="repaired"}', values: '1x7 0x12'}
    alert_rule_test:
      - eval_time: 10m
        alertname: KvstorePortBlocked
        exp_alerts: [{exp_labels: {instance: called_back}}]
      - {eval_time: 10m, alertname: KvstoreNearlyFull, exp_alerts: [{exp_labels: {instance: full}}]}
      - {eval_time: 10m, alertname: KvstoreWithoutLeader, exp_alerts: [{exp_labels: {job: lost}}]}
      - eval_time: 15m
        alertname: KvstorePeerLost
        exp_alerts: [{exp_labels: {job: cut, instance: a, peer: b}}]
      - eval_time: 10m
        alertname: KvstoreClockWrong
        exp_alerts: [{exp_labels: {job: c, instance: wrong}}]
      - eval_time: 10m
        alertname: KvstoreEntriesMissing
        exp_alerts: [{exp_labels: {instance: slow_link}}, {exp_labels: {instance: slow_to_apply}}]
      - eval_time: 10m
        alertname: KvstorePasswordsGuessed
        exp_alerts: [{exp_labels: {instance: a}}]
  # Refusals and unknown outcomes each show overload. A short burst does not, and neither do two
  # single failures. A node that is not ready has an alert of its own.
  - interval: 15s
    input_series:
      - {series: 'kvstore_ready{instance="refusing"}', values: '1x60'}
      - {series: 'kvstore_raft_refused_total{instance="refusing"}', values: '0+100x60'}
      - {series: 'kvstore_raft_unknown_total{instance="refusing"}', values: '0x60'}
      - {series: 'kvstore_ready{instance="in_doubt"}', values: '1x60'}
      - {series: 'kvstore_raft_refused_total{instance="in_doubt"}', values: '0x60'}
      - {series: 'kvstore_raft_unknown_total{instance="in_doubt"}', values: '0+100x60'}
      - {series: 'kvstore_ready{instance="burst"}', values: '1x60'}
      - {series: 'kvstore_raft_refused_total{instance="burst"}', values: '0x52 100+100x7'}
      - {series: 'kvstore_raft_unknown_total{instance="burst"}', values: '0x36 100x23'}
      - {series: 'kvstore_ready{instance="twice"}', values: '1x60'}
      - {series: 'kvstore_raft_refused_total{instance="twice"}', values: '0x60'}
      - {series: 'kvstore_raft_unknown_total{instance="twice"}', values: '0x39 1x9 2x10'}
      - {series: 'kvstore_ready{instance="cut_off"}', values: '0x60'}
      - {series: 'kvstore_raft_refused_total{instance="cut_off"}', values: '0+100x60'}
      - {series: 'kvstore_raft_unknown_total{instance="cut_off"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 15m
        alertname: KvstoreRequestsFailing
        exp_alerts: [{exp_labels: {instance: refusing}}, {exp_labels: {instance: in_doubt}}]
  # A healthy cluster that commits 600 entries a second. Its nodes are scraped once a minute: a at
  # second 0, b at second 20 and c at second 40. A `_` is a moment without a sample. Just before
  # minute 5, c takes over from a, so for 40 s, no node's latest sample says that it leads.
  - interval: 20s
    input_series:
      - series: 'kvstore_raft_is_leader{job="kvstore",instance="a"}'
        values: '1 _ _ 1 _ _ 1 _ _ 1 _ _ 1 _ _ 0 _ _ 0 _ _ 0 _ _'
      - series: 'kvstore_raft_entries_missing{job="kvstore",instance="a"}'
        values: '0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _'
      - series: 'kvstore_raft_commit_index{job="kvstore",instance="a"}'
        values: &index_of_a
          '0 _ _ 36000 _ _ 72000 _ _ 108000 _ _ 144000 _ _ 180000 _ _ 216000 _ _ 252000 _ _'
      - series: 'kvstore_raft_applied_index{job="kvstore",instance="a"}'
        values: *index_of_a
      - series: 'kvstore_raft_is_leader{job="kvstore",instance="b"}'
        values: '_ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _'
      - series: 'kvstore_raft_entries_missing{job="kvstore",instance="b"}'
        values: '_ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _'
      - series: 'kvstore_raft_commit_index{job="kvstore",instance="b"}'
        values: &index_of_b
          '_ 12000 _ _ 48000 _ _ 84000 _ _ 120000 _ _ 156000 _ _ 192000 _ _ 228000 _ _ 264000 _'
      - series: 'kvstore_raft_applied_index{job="kvstore",instance="b"}'
        values: *index_of_b
      - series: 'kvstore_raft_is_leader{job="kvstore",instance="c"}'
        values: '_ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 1 _ _ 1 _ _ 1'
      - series: 'kvstore_raft_entries_missing{job="kvstore",instance="c"}'
        values: '_ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0 _ _ 0'
      - series: 'kvstore_raft_commit_index{job="kvstore",instance="c"}'
        values: &index_of_c
          '_ _ 24000 _ _ 60000 _ _ 96000 _ _ 132000 _ _ 168000 _ _ 204000 _ _ 240000 _ _ 276000'
      - series: 'kvstore_raft_applied_index{job="kvstore",instance="c"}'
        values: *index_of_c
    promql_expr_test:
      - {eval_time: 8m, expr: 'count_over_time(ALERTS{alertstate="firing"}[8m])', exp_samples: []}
