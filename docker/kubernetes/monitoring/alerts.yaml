# Made from docker/monitoring/alerts.yml by `make dashboards`.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: mufakat
spec:
  groups:
    - name: mufakat-members
      rules:
        - alert: MufakatNodeDown
          expr: up{job="mufakat"} == 0
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} does not answer"
            description: Its groups go on as long as a majority of their nodes runs.
            runbook_url: docs/monitoring.md#mufakatnodedown

        # No other rule can fire if the nodes are missing from the scrape targets or have a different job name.
        - alert: MufakatNotWatched
          expr: absent(up{job="mufakat"})
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: Prometheus watches no node of Mufakat
            description: So no other alert of Mufakat fires, whatever happens.
            runbook_url: docs/monitoring.md#mufakatnotwatched

        # A group whose nodes are all down reports no metrics. The rule therefore remembers a group for one day, as long
        # as one of its nodes is still a scrape target.
        - alert: MufakatNoLeader
          expr: |
            max by (cluster, group) (
              last_over_time(mufakat_has_leader[1d]) and on (cluster, instance) up{job="mufakat"}
            ) unless max by (cluster, group) (mufakat_has_leader) == 1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: The group {{ $labels.group }} has no leader
            description: It refuses every write, and every read that has to be current.
            runbook_url: docs/monitoring.md#mufakatnoleader

        - alert: MufakatNodeWithoutLeader
          expr: |
            mufakat_has_leader == 0
              and on (cluster, instance, group) mufakat_membership > 0
              and on (cluster, group) max by (cluster, group) (mufakat_has_leader) == 1
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} does not hear the leader of the group {{ $labels.group }}"
            description: Other nodes do. Clients of this node are refused.
            runbook_url: docs/monitoring.md#mufakatnodewithoutleader

        # A rolling restart of five nodes changes the leader at most five times.
        - alert: MufakatLeaderChanges
          expr: max by (cluster, group) (increase(raft_leader_changes_total[15m])) >= 6
          labels: {severity: warning}
          annotations:
            summary: The group {{ $labels.group }} changes its leader again and again
            description: "{{ $value | printf \"%.0f\" }} times in 15 minutes. Writes wait during each change."
            runbook_url: docs/monitoring.md#mufakatleaderchanges

        - alert: MufakatGroupDamaged
          expr: mufakat_group_refused == 1
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} refuses its damaged data of the group {{ $labels.group }}"
            description: The group has one copy less until the node is repaired.
            runbook_url: docs/monitoring.md#mufakatgroupdamaged

        - alert: MufakatReleaseTooOld
          expr: mufakat_group_too_new == 1
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} runs a release that is too old for its data of {{ $labels.group }}"
            description: The group has one copy less until the node is upgraded. The data needs no repair.
            runbook_url: docs/monitoring.md#mufakatreleasetooold

    - name: mufakat-replication
      rules:
        - alert: MufakatFollowerBehind
          expr: |
            mufakat_replication_lag_entries > 10000
              and on (cluster, instance, peer) mufakat_peer_connected == 1
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.peer }} does not keep up with the group {{ $labels.group }}"
            description: It lacks {{ $value }} entries of the leader's log, and so is no full copy.
            runbook_url: docs/monitoring.md#mufakatfollowerbehind

        - alert: MufakatApplyBehind
          expr: mufakat_apply_lag_entries > 10000
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} is slow to apply the log of the group {{ $labels.group }}"
            description: "{{ $value }} committed entries wait there, and with them its clients."
            runbook_url: docs/monitoring.md#mufakatapplybehind

        # Peers that are down are excluded, because they have their own alert.
        - alert: MufakatPeerUnreachable
          expr: |
            mufakat_peer_connected == 0
              and on (cluster, peer) max by (cluster, peer) (mufakat_peer_connected) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has no connection to {{ $labels.peer }}"
            description: Another node has one, so it is the way between these two.
            runbook_url: docs/monitoring.md#mufakatpeerunreachable

        - alert: MufakatStalls
          expr: increase(mufakat_stalls_total[15m]) >= 3
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} stands still again and again"
            description: "{{ $value | printf \"%.0f\" }} times in 15 minutes for so long that it gave up what it led."
            runbook_url: docs/monitoring.md#mufakatstalls

    - name: mufakat-disks
      rules:
        - alert: MufakatDiskFull
          expr: max by (cluster, instance) (mufakat_disk_full) == 1
          labels: {severity: critical}
          annotations:
            summary: The disk of {{ $labels.instance }} is full
            description: The node refuses writes until there is room.
            runbook_url: docs/monitoring.md#mufakatdiskfull

        # The prediction needs an hour of samples. A few seconds of writes, extended to a day, would fill any disk.
        - alert: MufakatDiskFilling
          expr: |
            predict_linear(mufakat_disk_free_bytes[6h], 86400) < 0
              and count_over_time(mufakat_disk_free_bytes[5h] offset 1h)
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: The disk of {{ $labels.instance }} will be full within a day
            description: That follows from how its free room shrank in the last six hours.
            runbook_url: docs/monitoring.md#mufakatdiskfilling

        # The threshold is half of the minimum election timeout.
        - alert: MufakatFsyncSlow
          expr: |
            histogram_quantile(0.99, sum by (cluster, instance, group, le) (rate(raft_fsync_seconds_bucket[5m]))) > 0.2
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: The disk of {{ $labels.instance }} is slow
            description: "One in a hundred fsyncs takes {{ $value | humanizeDuration }} or more. Writes wait for them."
            runbook_url: docs/monitoring.md#mufakatfsyncslow

    - name: mufakat-clients
      rules:
        # Failures during a node replacement stay in the rate for three more minutes, so they end before the alert
        # fires.
        - alert: MufakatRequestsFail
          expr: |
            sum by (cluster, operation) (rate(mufakat_requests_total{outcome="failed"}[3m]))
              / sum by (cluster, operation) (rate(mufakat_requests_total[3m])) > 0.01
              and sum by (cluster, operation) (increase(mufakat_requests_total{outcome="failed"}[5m])) > 5
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: Requests of {{ $labels.operation }} fail
            description: "{{ $value | humanizePercentage }} of them, for reasons of the cluster and not of the clients."
            runbook_url: docs/monitoring.md#mufakatrequestsfail

        - alert: MufakatConnectionsRefused
          expr: increase(http_refused_total{listener="clients", reason="too_many_connections"}[5m]) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} turns clients away"
            description: All connections that it may have are in use.
            runbook_url: docs/monitoring.md#mufakatconnectionsrefused

        - alert: MufakatCertificateEnds
          expr: mufakat_certificate_expires_timestamp_seconds - time() < 14 * 86400
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The certificate of {{ $labels.instance }} for {{ $labels.listener }} ends soon
            description: "In {{ $value | humanizeDuration }}. Whoever looks at it refuses the node from then on."
            runbook_url: docs/monitoring.md#mufakatcertificateends

        # At these limits a group rejects new data. At the other limits it evicts the oldest data, so reaching them is
        # normal.
        - alert: MufakatLimitNear
          expr: |
            max by (cluster, group, limit) (
              mufakat_limit_used{group=~"lock|queue", limit!~"dead_bytes_max|idempotency_.*"} / mufakat_limit
            ) > 0.9
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: The group {{ $labels.group }} has used most of its limit {{ $labels.limit }}
            description: "{{ $value | humanizePercentage }} are taken. Beyond the limit it refuses what is new."
            runbook_url: docs/monitoring.md#mufakatlimitnear

    - name: mufakat-services
      rules:
        - alert: MufakatDeadLetters
          expr: max by (cluster, queue) (queue_dead) > max by (cluster, queue) (min_over_time(queue_dead[15m]))
          labels: {severity: warning}
          annotations:
            summary: Messages of the queue {{ $labels.queue }} fail for good
            description: "It has {{ $value }} dead letters, more than 15 minutes ago."
            runbook_url: docs/monitoring.md#mufakatdeadletters

        - alert: MufakatQueueWithoutConsumers
          expr: |
            max by (cluster, queue) (mufakat_queue_oldest_seconds) > 600
              unless sum by (cluster, queue) (mufakat_queue_consumers) > 0
              unless sum by (cluster, queue) (increase(mufakat_queue_delivered_total[10m])) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Nobody takes messages from the queue {{ $labels.queue }}
            description: The oldest has been waiting for {{ $value | humanizeDuration }}.
            runbook_url: docs/monitoring.md#mufakatqueuewithoutconsumers

        - alert: MufakatDeadlocks
          expr: sum by (cluster) (increase(lock_deadlocks_total[15m])) > 0
          labels: {severity: warning}
          annotations:
            summary: Programs wait for each other's locks
            description: "{{ $value | printf \"%.0f\" }} requests for locks were refused in 15 minutes."
            runbook_url: docs/monitoring.md#mufakatdeadlocks
