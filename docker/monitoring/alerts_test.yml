# Tests borderline cases with invented series: `promtool test rules docker/monitoring/alerts_test.yml`.
# The tests in tests/monitoring/ fire each alert with the metrics of a cluster.
#
# Each test lists all alerts that fire at its evaluation time, so an extra alert also fails the test. Series have one
# sample per minute: `0x10` is eleven zeros, `0+5x10` rises by 5 per sample, and `_` is a missing sample.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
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

  - name: two nodes report a sick member, one of them with a gap, and another member is sick only briefly
    interval: 1m
    input_series:
      - {series: 'mufakat_sick{instance="a", member="node1", cause="slow_network"}', values: 1x5}
      - {series: 'mufakat_sick{instance="b", member="node1", cause="slow_network"}', values: 1 1 stale 1 1 1}
      - {series: 'mufakat_sick{instance="a", member="node2", cause="slow_disk"}', values: _ _ 1 1 stale}
    alert_rule_test:
      - alertname: MufakatNodeSick
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, member: node1, cause: slow_network}
            exp_annotations:
              summary: "node1 is sick: slow network"
              description: It is clearly worse than its peers. `mufakat doctor` shows the measurements.
              runbook: docs/operate/alerts.md#mufakatnodesick
              runbook_url: /alerts?search=MufakatNodeSick

  - name: a full disk hides the sickness of its own node, but not that of another one
    interval: 1m
    input_series:
      - {series: 'mufakat_node_info{instance="a", member="node1"}', values: 1x5}
      - {series: 'mufakat_disk_full{instance="a", group="queue"}', values: 1x5}
      - {series: 'mufakat_sick{instance="a", member="node1", cause="stuck_disk"}', values: 1x5}
      - {series: 'mufakat_sick{instance="a", member="node2", cause="stuck_disk"}', values: 1x5}
      - {series: 'mufakat_sick{instance="c", member="node1", cause="stuck_disk"}', values: 1x5}
    promql_expr_test:
      - expr: count by (member) (ALERTS{alertname="MufakatNodeSick", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{member="node2"}', value: 1}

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

  - name: two limits that refuse are near, and others that drop what is oldest are reached
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x60}
      - {series: 'mufakat_limit{instance="a", group="queue", limit="bytes_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="queue", limit="bytes_max"}', values: 950x20}
      - {series: 'mufakat_limit{instance="a", group="queue", limit="queues_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="queue", limit="queues_max"}', values: 950x20}
      - {series: 'mufakat_limit{instance="a", group="queue", limit="dead_bytes_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="queue", limit="dead_bytes_max"}', values: 1000x20}
      - {series: 'mufakat_limit{instance="a", group="lock", limit="idempotency_keys_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="lock", limit="idempotency_keys_max"}', values: 1000x20}
      - {series: 'mufakat_limit{instance="a", group="cache", limit="lines_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="cache", limit="lines_max"}', values: 1000x20}
      - {series: 'mufakat_limit{instance="a", group="cache", limit="pinned_bytes_max"}', values: 1000x20}
      - {series: 'mufakat_limit_used{instance="a", group="cache", limit="pinned_bytes_max"}', values: 950x20}
    promql_expr_test:
      - expr: count by (alertname, group, limit) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="MufakatLimitNear", group="queue", limit="queues_max"}', value: 1}
          - {labels: '{alertname="MufakatLimitNear", group="cache", limit="pinned_bytes_max"}', value: 1}

  - name: the dead letters of one queue will soon stop its sends
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x5}
      - {series: 'mufakat_queue_dead_fullness_ratio{instance="a", limit="max_bytes", queue="failing"}', values: 0.6x5}
      - {series: 'mufakat_queue_dead_fullness_ratio{instance="a", limit="max_bytes", queue="fine"}', values: 0.4x5}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MufakatDeadLettersFull", queue="failing"}', value: 1}]

  - name: a job has been snoozed for an hour, and its alert lasts through an election
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x9}
      - {series: 'mufakat_queue_snoozed_seconds{instance="a", queue="stuck"}', values: 3600 3660 stale 3780 stale}
      - {series: 'mufakat_queue_snoozed_seconds{instance="a", queue="fine"}', values: 3599x9}
    promql_expr_test:
      - expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="MufakatJobSnoozedLong", queue="stuck"}', value: 1}]
      - expr: ALERTS
        eval_time: 7m
        exp_samples: []

  - name: one batch stays idle through an election, and another one only until its delayed job has run
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x20}
      - {series: 'mufakat_queue_batch_idle_seconds{cluster="stuck"}', values: 3600+60x5 stale 4020+60x13}
      - {series: 'mufakat_queue_batch_idle_seconds{cluster="delayed"}', values: 0 86400+60x9 0x10}
      - {series: 'mufakat_queue_batch_idle_seconds{cluster="slow"}', values: 3599x20}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{alertname="MufakatBatchIdle", cluster="stuck"}', value: 1}]

  - name: one queue is unread, and another one only seems so to a node that has stopped applying entries
    interval: 1m
    input_series:
      - {series: 'raft_applied_index{instance="a", group="queue"}', values: 0+5x20}
      - {series: 'raft_applied_index{instance="stuck", group="queue"}', values: 0x20}
      - {series: 'mufakat_worst_queue_unread_seconds{instance="a", queue="unread"}', values: 0+60x20}
      - {series: 'mufakat_worst_queue_unread_seconds{instance="stuck", queue="read"}', values: 0+60x20}
    promql_expr_test:
      - expr: count by (queue) (ALERTS{alertname="MufakatQueueWithoutConsumers", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{queue="unread"}', value: 1}]

  - name: limits hold back old messages, and two queues also lack consumers
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x20}
      - {series: 'mufakat_queue_oldest_seconds{queue="held"}', values: 0+60x20}
      - {series: 'mufakat_queue_limited_seconds{queue="held", limit="hold"}', values: 0+60x20}
      - {series: 'mufakat_queue_deliverable{queue="held"}', values: 0x20}
      # Only one message group is paused, and nobody reads the others.
      - {series: 'mufakat_queue_oldest_seconds{queue="unread"}', values: 0+60x20}
      - {series: 'mufakat_queue_limited_seconds{queue="unread", limit="group_paused"}', values: 0+60x20}
      - {series: 'mufakat_queue_deliverable{queue="unread"}', values: 5x20}
      - {series: 'mufakat_queue_oldest_seconds{queue="paused"}', values: 0+60x20}
      - {series: 'mufakat_queue_limited_seconds{queue="paused", limit="paused"}', values: 0+60x20}
      - {series: 'mufakat_queue_deliverable{queue="paused"}', values: 0x20}
      # One scrape finds the limit open.
      - {series: 'mufakat_worst_queue_limited_seconds{queue="slow", limit="per_second"}', values: 700x17 stale 700 700}
      - {series: 'mufakat_worst_queue_limited_seconds{queue="once", limit="per_second"}', values: _x16 700 stale}
      - {series: 'mufakat_queue_limited_seconds{queue="young", limit="concurrency"}', values: 500x20}
    promql_expr_test:
      - expr: count by (alertname, queue, limit) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="MufakatQueueLimited", queue="held", limit="hold"}', value: 1}
          - {labels: '{alertname="MufakatQueueLimited", queue="unread", limit="group_paused"}', value: 1}
          - {labels: '{alertname="MufakatQueueLimited", queue="slow", limit="per_second"}', value: 1}
          - {labels: '{alertname="MufakatQueueWithoutConsumers", queue="unread"}', value: 1}
          - {labels: '{alertname="MufakatQueueWithoutConsumers", queue="paused"}', value: 1}

  - name: a queue with an old dead letter gets a label in one cluster, and loses it in another
    interval: 1m
    input_series:
      - {series: 'mufakat_queue_dead_letters{cluster="gets", queue="other"}', values: 1x29 0x30}
      - {series: 'mufakat_queue_dead_lettered_total{cluster="gets", queue="other"}', values: 1x29 0x30}
      - {series: 'mufakat_queue_dead_letters{cluster="gets", queue="old"}', values: _x30 1x30}
      - {series: 'mufakat_queue_dead_lettered_total{cluster="gets", queue="old"}', values: _x30 1x30}
      - {series: 'mufakat_queue_dead_letters{cluster="loses", queue="other"}', values: 0x29 1x30}
      - {series: 'mufakat_queue_dead_lettered_total{cluster="loses", queue="other"}', values: 0x29 1x30}
      - {series: 'mufakat_queue_dead_letters{cluster="loses", queue="old"}', values: 1x29 stale}
      - {series: 'mufakat_queue_dead_lettered_total{cluster="loses", queue="old"}', values: 1x29 stale}
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="MufakatDeadLetters"}[40m])
        eval_time: 60m
        exp_samples: []

  - name: the nodes do not name their worst queues, so the alerts name `other`
    interval: 1m
    input_series:
      - {series: 'up{job="mufakat", instance="a"}', values: 1x5}
      - {series: 'mufakat_queue_oldest_running_seconds{instance="a", queue="other"}', values: 4000x5}
      - {series: 'mufakat_schedule_skipped_total{instance="a", queue="other"}', values: 0+1x5}
      - {series: 'mufakat_queue_dead_letters{instance="a", queue="other"}', values: 0+1x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", queue="other"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MufakatDeadLetters"}', value: 1}
          - {labels: '{alertname="MufakatJobRunsLong"}', value: 1}
          - {labels: '{alertname="MufakatScheduleBlocked"}', value: 1}
