# Series of several servers, and which alerts of src/book/manual/metrics.md they give.
rule_files: [rules.yaml]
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
      - {series: 'kvstore_raft_commit_index{job="r",instance="a"}', values: '50000x20'}
      - {series: 'kvstore_raft_applied_index{job="r",instance="a"}', values: '50000x20'}
      - {series: 'kvstore_raft_applied_index{job="r",instance="slow"}', values: '30000x20'}
      - {series: 'kvstore_wrong_passwords_total{instance="a"}', values: '0+60x20'}
    alert_rule_test:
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
        exp_alerts: [{exp_labels: {job: r, instance: slow}}]
      - eval_time: 10m
        alertname: KvstorePasswordsGuessed
        exp_alerts: [{exp_labels: {instance: a}}]
  # Refusals and unknown outcomes each show overload. A short burst does not, and a node that is not
  # ready has an alert of its own.
  - interval: 15s
    input_series:
      - {series: 'kvstore_ready{instance="refusing"}', values: '1x40'}
      - {series: 'kvstore_raft_refused_total{instance="refusing"}', values: '0+100x40'}
      - {series: 'kvstore_raft_unknown_total{instance="refusing"}', values: '0x40'}
      - {series: 'kvstore_ready{instance="in_doubt"}', values: '1x40'}
      - {series: 'kvstore_raft_refused_total{instance="in_doubt"}', values: '0x40'}
      - {series: 'kvstore_raft_unknown_total{instance="in_doubt"}', values: '0+100x40'}
      - {series: 'kvstore_ready{instance="burst"}', values: '1x40'}
      - {series: 'kvstore_raft_refused_total{instance="burst"}', values: '0x32 100+100x7'}
      - {series: 'kvstore_raft_unknown_total{instance="burst"}', values: '0x16 100x23'}
      - {series: 'kvstore_ready{instance="cut_off"}', values: '0x40'}
      - {series: 'kvstore_raft_refused_total{instance="cut_off"}', values: '0+100x40'}
      - {series: 'kvstore_raft_unknown_total{instance="cut_off"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: KvstoreRequestsFailing
        exp_alerts: [{exp_labels: {instance: refusing}}, {exp_labels: {instance: in_doubt}}]
