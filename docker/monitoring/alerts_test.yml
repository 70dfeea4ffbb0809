# Tests when each alert fires and when it does not: `promtool test rules docker/monitoring/alerts_test.yml`.
#
# Each test lists all alerts that fire at its evaluation time, so an extra alert also fails the test. Series have one
# sample per minute: `0x10` is eleven zeros, `0+5x10` rises by 5 per sample, and `_` is a missing sample.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a cluster at work, and its counters after a restart
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_has_leader{instance="a", group="lock"}', values: 1x60}
      - {series: 'mufakat_membership{instance="a", group="lock"}', values: 2x60}
      - {series: 'raft_leader_changes_total{instance="a", group="lock"}', values: 40x30 1x29}
      - {series: 'mufakat_stalls_total{instance="a"}', values: 9x30 0x29}
      - {series: 'lock_deadlocks_total{instance="a"}', values: 7x30 0x29}
      - {series: 'mufakat_requests_total{instance="a", operation="lock.acquire", outcome="done"}',
         values: 0+600x30 0+600x29}
      - {series: 'mufakat_requests_total{instance="a", operation="lock.acquire", outcome="failed"}',
         values: 90x30 0x29}
      - {series: 'http_refused_total{instance="a", listener="clients", reason="too_many_connections"}',
         values: 50x30 0x29}
      - {series: 'mufakat_peer_connected{instance="a", peer="b"}', values: 1x60}
      - {series: 'mufakat_replication_lag_entries{instance="a", group="lock", peer="b"}', values: 300x60}
      - {series: 'mufakat_apply_lag_entries{instance="a", group="lock"}', values: 40x60}
      - {series: 'mufakat_disk_full{instance="a", group="lock"}', values: 0x60}
      - {series: 'mufakat_group_refused{instance="a", group="lock"}', values: 0x60}
      - {series: 'mufakat_group_too_new{instance="a", group="lock"}', values: 0x60}
      - {series: 'mufakat_queue_dead_lettered_total{instance="a", queue="mail"}', values: 7x60}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 32m}
      - {expr: 'ALERTS', eval_time: 1h}

  - name: one node of three is down for longer than a restart takes
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x5 0x10}
      - {series: 'up{job="mufakat", instance="b"}', values: 1x15}
      - {series: 'up{job="mufakat", instance="c"}', values: 1x5 0x1 1x8}
      - {series: 'up{job="other", instance="d"}', values: 0x15}
      - {series: 'mufakat_has_leader{instance="a", group="lock"}', values: 1x5 _x10}
      - {series: 'mufakat_has_leader{instance="b", group="lock"}', values: 1x15}
      - {series: 'mufakat_peer_connected{instance="b", peer="a"}', values: 1x5 0x10}
      - {series: 'mufakat_peer_connected{instance="c", peer="a"}', values: 1x5 0x10}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MufakatNodeDown", instance="a"}', value: 1}]

  - name: the nodes are gone from what is watched, or are watched under another name
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x5 _x15}
      - {series: 'mufakat_has_leader{instance="a", group="lock"}', values: 1x5 _x15}
      - {series: 'up{job="other", instance="a"}', values: 1x20}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 8m}
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MufakatNotWatched"}', value: 1}]

  - name: a majority is down, and of another group all nodes
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x15}
      - {series: 'up{job="mufakat", instance="b"}', values: 1x15}
      - {series: 'up{job="mufakat", instance="q"}', values: 1x5 0x10}
      - {series: 'mufakat_has_leader{instance="a", group="lock"}', values: 1x5 0x10}
      - {series: 'mufakat_membership{instance="a", group="lock"}', values: 2x15}
      - {series: 'mufakat_has_leader{instance="b", group="cache"}', values: 1x15}
      - {series: 'mufakat_has_leader{instance="q", group="queue"}', values: 1x5 _x10}
      # This node is no longer scraped, because its cluster was shut down permanently.
      - {series: 'mufakat_has_leader{instance="gone", group="old"}', values: 1x5 _x10}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing", alertname!="MufakatNodeDown"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="MufakatNoLeader", group="lock"}', value: 1}
          - {labels: '{alertname="MufakatNoLeader", group="queue"}', value: 1}

  - name: one node does not hear the leader, and another one is no member
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_has_leader{instance="a", group="lock"}', values: 1x5 0x10}
      - {series: 'mufakat_has_leader{instance="b", group="lock"}', values: 1x15}
      - {series: 'mufakat_has_leader{instance="c", group="lock"}', values: 0x15}
      - {series: 'mufakat_membership{instance="a", group="lock"}', values: 2x15}
      - {series: 'mufakat_membership{instance="b", group="lock"}', values: 2x15}
      - {series: 'mufakat_membership{instance="c", group="lock"}', values: 0x15}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MufakatNodeWithoutLeader", instance="a"}', value: 1}]

  - name: leaders change once in two minutes, and elsewhere with each of five restarts
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'raft_leader_changes_total{instance="a", group="lock"}',
         values: 0 0 1 1 2 2 3 3 4 4 5 5 6 6 7 7 8 8 9 9}
      - {series: 'raft_leader_changes_total{instance="a", group="queue"}', values: 3 3 4 5 6 7 8 8x13}
      - {series: 'raft_leader_changes_total{instance="b", group="queue"}', values: 3 3 4 5 1 2 3 3x13}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS)
        eval_time: 16m
        exp_samples: [{labels: '{alertname="MufakatLeaderChanges", group="lock"}', value: 1}]

  - name: damaged data
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_group_refused{instance="a", group="lock"}', values: 1x5}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MufakatGroupDamaged", group="lock"}', value: 1}]

  - name: data of a newer release
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_group_refused{instance="a", group="lock"}', values: 0x5}
      - {series: 'mufakat_group_too_new{instance="a", group="lock"}', values: 1x5}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MufakatReleaseTooOld", group="lock"}', value: 1}]

  - name: a follower that is there lags, and so does one that is down
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_replication_lag_entries{instance="a", group="lock", peer="b"}', values: 20000x20}
      - {series: 'mufakat_replication_lag_entries{instance="a", group="lock", peer="c"}', values: 20000x20}
      - {series: 'mufakat_peer_connected{instance="a", peer="b"}', values: 1x20}
      - {series: 'mufakat_peer_connected{instance="a", peer="c"}', values: 0x20}
      - {series: 'mufakat_apply_lag_entries{instance="b", group="queue"}', values: 20000x20}
    promql_expr_test:
      - expr: count by (alertname, peer, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="MufakatFollowerBehind", instance="a", peer="b"}', value: 1}
          - {labels: '{alertname="MufakatApplyBehind", instance="b"}', value: 1}

  - name: two nodes cannot reach each other, and the third reaches both
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_peer_connected{instance="a", peer="b"}', values: 0x20}
      - {series: 'mufakat_peer_connected{instance="a", peer="c"}', values: 1x20}
      - {series: 'mufakat_peer_connected{instance="c", peer="b"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, peer, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MufakatPeerUnreachable", instance="a", peer="b"}', value: 1}]

  - name: a node stands still once in three minutes
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_stalls_total{instance="a"}', values: 0 0 1 1 1 2 2 2 3 3 3 4 4 4 5 5 5}
      - {series: 'mufakat_stalls_total{instance="b"}', values: 0 1x15}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS)
        eval_time: 16m
        exp_samples: [{labels: '{alertname="MufakatStalls", instance="a"}', value: 1}]

  - name: a full disk, and slow ones
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_disk_full{instance="a", group="lock"}', values: 1x20}
      - {series: 'mufakat_disk_full{instance="a", group="queue"}', values: 0x20}
      - {series: 'raft_fsync_seconds_bucket{instance="b", group="lock", le="0.2"}', values: 0+50x20}
      - {series: 'raft_fsync_seconds_bucket{instance="b", group="lock", le="0.5"}', values: 0+100x20}
      - {series: 'raft_fsync_seconds_bucket{instance="b", group="lock", le="+Inf"}', values: 0+100x20}
      - {series: 'raft_fsync_seconds_bucket{instance="c", group="lock", le="0.2"}', values: 0+100x20}
      - {series: 'raft_fsync_seconds_bucket{instance="c", group="lock", le="0.5"}', values: 0+100x20}
      - {series: 'raft_fsync_seconds_bucket{instance="c", group="lock", le="+Inf"}', values: 0+100x20}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="MufakatDiskFull", instance="a"}', value: 1}
          - {labels: '{alertname="MufakatFsyncSlow", instance="b"}', value: 1}

  - name: one disk has room for ten hours more, and another one swings
    interval: 10m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_disk_free_bytes{instance="a"}', values: 96e9-1e9x36}
      - {series: 'mufakat_disk_free_bytes{instance="b"}',
         values: 9e9 8e9 7e9 9e9 8e9 7e9 9e9 8e9 7e9 9e9 8e9 7e9 9e9 8e9 7e9
          9e9 8e9 7e9 9e9 8e9 7e9 9e9 8e9 7e9 9e9 8e9 7e9 9e9 8e9 7e9 9e9 8e9 7e9 9e9 8e9 7e9 9e9}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6h
        exp_samples: [{labels: '{alertname="MufakatDiskFilling", instance="a"}', value: 1}]

  - name: Prometheus has just started, one disk lost 200 MB of 70 GB once, and another one keeps filling
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x130}
      - {series: 'mufakat_disk_free_bytes{instance="a"}', values: 70e9 69.8e9x129}
      - {series: 'mufakat_disk_free_bytes{instance="b"}', values: 70e9-1e8x130}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 2m}
      - expr: count by (alertname, instance, alertstate) (ALERTS)
        eval_time: 125m
        exp_samples: [{labels: '{alertname="MufakatDiskFilling", instance="b", alertstate="firing"}', value: 1}]

  - name: one in ten requests fails, and of another operation one in a thousand
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_requests_total{instance="a", operation="lock.acquire", outcome="done"}', values: 0+90x15}
      - {series: 'mufakat_requests_total{instance="a", operation="lock.acquire", outcome="failed"}', values: 0+10x15}
      - {series: 'mufakat_requests_total{instance="a", operation="cache.get", outcome="done"}', values: 0+9990x15}
      - {series: 'mufakat_requests_total{instance="a", operation="cache.get", outcome="failed"}', values: 0+10x15}
      # This operation is rare, so a single failure is half of its requests.
      - {series: 'mufakat_requests_total{instance="a", operation="queue.purge", outcome="done"}', values: 0 1x14}
      - {series: 'mufakat_requests_total{instance="a", operation="queue.purge", outcome="failed"}', values: 0 1x14}
    promql_expr_test:
      - expr: count by (alertname, operation) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="MufakatRequestsFail", operation="lock.acquire"}', value: 1}]

  - name: requests fail for a minute or two, as while three nodes are replaced one after the other
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_requests_total{instance="a", operation="queue.deq", outcome="done"}', values: 0+40x20}
      - {series: 'mufakat_requests_total{instance="a", operation="queue.deq", outcome="failed"}', values: 0x5 9 18x14}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 10m}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 11m}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 12m}

  - name: clients are turned away, and malformed requests refused
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'http_refused_total{instance="a", listener="clients", reason="too_many_connections"}',
         values: 0+9x15}
      - {series: 'http_refused_total{instance="b", listener="clients", reason="malformed"}', values: 0+9x15}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="MufakatConnectionsRefused", instance="a"}', value: 1}]

  - name: a limit that refuses is near, and others that drop what is oldest are reached
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_limit{instance="a", group="queue", limit="bytes_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="queue", limit="bytes_max"}', values: 950x20}
      - {series: 'mufakat_limit{instance="a", group="queue", limit="queues_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="queue", limit="queues_max"}', values: 500x20}
      - {series: 'mufakat_limit{instance="a", group="queue", limit="dead_bytes_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="queue", limit="dead_bytes_max"}', values: 1000x20}
      - {series: 'mufakat_limit{instance="a", group="lock", limit="idempotency_keys_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="lock", limit="idempotency_keys_max"}', values: 1000x20}
      - {series: 'mufakat_limit{instance="a", group="cache", limit="lines_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="cache", limit="lines_max"}', values: 1000x20}
    promql_expr_test:
      - expr: count by (alertname, group, limit) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="MufakatLimitNear", group="queue", limit="bytes_max"}', value: 1}]

  - name: one group forgets idempotency keys, and pinned keys fill their quota
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_idempotency_forgotten_early_total{instance="a", group="queue"}', values: 0x15 7x5}
      - {series: 'mufakat_idempotency_forgotten_early_total{instance="a", group="lock"}', values: 7x20}
      - {series: 'mufakat_limit{instance="a", group="cache", limit="pinned_bytes_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="cache", limit="pinned_bytes_max"}', values: 950x20}
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="MufakatKeysForgotten", group="queue"}', value: 1}
          - {labels: '{alertname="MufakatLimitNear", group="cache"}', value: 1}

  - name: a certificate ends in ten days, and another one in a year
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_certificate_expires_timestamp_seconds{instance="a", listener="peers"}', values: 864000x20}
      - {series: 'mufakat_certificate_expires_timestamp_seconds{instance="b", listener="peers"}', values: 31536000x20}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MufakatCertificateEnds", instance="a"}', value: 1}]

  - name: dead letters grow, were purged, or are there again after a restart
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_queue_dead_lettered_total{instance="a", queue="mail"}', values: 2x10 3x10}
      - {series: 'mufakat_queue_dead_lettered_total{instance="b", queue="mail"}', values: 2x10 3x10}
      - {series: 'mufakat_queue_dead_lettered_total{instance="a", queue="purged"}', values: 2x10 0x10}
      # The node restarts, replays its log and reports two dead letters again.
      - {series: 'mufakat_queue_dead_lettered_total{instance="a", queue="kept"}', values: 2x10 _ 0 2x8}
      - {series: 'mufakat_queue_dead_lettered_total{instance="b", queue="kept"}', values: 2x20}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS)
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MufakatDeadLetters", queue="mail"}', value: 1}]

  - name: nobody takes from a queue; from others somebody does, is slow, or waits while they are paused
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_queue_oldest_seconds{instance="a", queue="mail"}', values: 0+60x30}
      - {series: 'mufakat_queue_consumers{instance="a", queue="mail"}', values: 0x30}
      - {series: 'mufakat_queue_delivered_total{instance="a", queue="mail"}', values: 50x30}
      - {series: 'mufakat_queue_oldest_seconds{instance="a", queue="slow"}', values: 0+60x30}
      - {series: 'mufakat_queue_consumers{instance="a", queue="slow"}', values: 0x30}
      - {series: 'mufakat_queue_delivered_total{instance="b", queue="slow"}', values: 0+1x30}
      - {series: 'mufakat_queue_oldest_seconds{instance="a", queue="paused"}', values: 0+60x30}
      - {series: 'mufakat_queue_consumers{instance="b", queue="paused"}', values: 3x30}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{alertname="MufakatQueueWithoutConsumers", queue="mail"}', value: 1}]

  - name: a deadlock was refused
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'lock_deadlocks_total{instance="a"}', values: 0x5 1x10}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS)
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MufakatDeadlocks"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 5m}
