# Prometheus alert rules. docs/operate/alerts.md has a section for each alert, with its meaning, diagnosis and remedy.
#
# The rules work for both topologies and any group size. A normal restart triggers no alert. The labels `cluster` and
# `instance` come from the Prometheus configuration, and all other labels come from the nodes. `critical` means that
# requests fail, a replica is lost, or monitoring itself is broken. `warning` means that such a failure may follow, or
# that work is not being processed.

groups:
  - name: mufakat-members
    rules:
      - alert: MufakatNodeDown
        expr: up{job="mufakat"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Its groups keep working while a majority of their nodes is up.
          runbook: docs/operate/alerts.md#mufakatnodedown
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatNodeDown"

      # All nodes report a sick member. The range bridges the gaps between relapses. A full disk is stuck too, but
      # has its own alert. `mufakat_node_info` tells which member an instance is.
      - alert: MufakatNodeSick
        expr: |
          max by (cluster, member, cause) (max_over_time(mufakat_sick[1m]))
            unless on (cluster, member, cause) (
              mufakat_sick{cause="stuck_disk"}
                and on (cluster, instance, member) mufakat_node_info
                and on (cluster, instance) mufakat_disk_full == 1
            )
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.member }} is sick: {{ $labels.cause | reReplaceAll "_" " " }}'
          description: It is clearly worse than its peers. `mufakat doctor` shows the measurements.
          runbook: docs/operate/alerts.md#mufakatnodesick
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatNodeSick"

      # A node that crashes every few minutes is neither down nor sick. This counter grows steadily from each start.
      # Unlike the start time of the process, it exists on all operating systems.
      - alert: MufakatNodeRestarts
        expr: resets(event_loop_lag_seconds_count{job="mufakat"}[30m]) >= 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarts repeatedly"
          description: It has started {{ $value }} times in 30 minutes.
          runbook: docs/operate/alerts.md#mufakatnoderestarts
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatNodeRestarts"

      # No other rule can fire if the nodes are missing from the scrape targets or have a different job name.
      - alert: MufakatNotWatched
        expr: absent(up{job="mufakat"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus scrapes no Mufakat node
          description: No other Mufakat alert can fire.
          runbook: docs/operate/alerts.md#mufakatnotwatched
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatNotWatched"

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
          description: It refuses all writes and all consistent reads.
          runbook: docs/operate/alerts.md#mufakatnoleader
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatNoLeader"

      - alert: MufakatNodeWithoutLeader
        expr: |
          mufakat_has_leader == 0
            and on (cluster, instance, group) mufakat_membership > 0
            and on (cluster, group) max by (cluster, group) (mufakat_has_leader) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the leader of the group {{ $labels.group }}"
          description: Other nodes can. This node refuses its clients.
          runbook: docs/operate/alerts.md#mufakatnodewithoutleader
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatNodeWithoutLeader"

      # A rolling restart of five nodes changes the leader at most five times. The counter also rises if a node finds
      # the same leader again, but the term does not.
      - alert: MufakatLeaderChanges
        expr: |
          max by (cluster, group) (
            increase(raft_leader_changes_total[15m]) and raft_term - min_over_time(raft_term[15m]) >= 6
          ) >= 6
        labels: {severity: warning}
        annotations:
          summary: The group {{ $labels.group }} changes its leader often
          description: "{{ $value | printf \"%.0f\" }} times in 15 minutes. Writes wait during each change."
          runbook: docs/operate/alerts.md#mufakatleaderchanges
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatLeaderChanges"

      - alert: MufakatGroupDamaged
        expr: mufakat_group_refused == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged data for the group {{ $labels.group }}"
          description: The group has one replica less until the node is repaired.
          runbook: docs/operate/alerts.md#mufakatgroupdamaged
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatGroupDamaged"

      - alert: MufakatPayloadsDamaged
        expr: mufakat_payloads_damaged > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged payloads in the group {{ $labels.group }}"
          description: The node has not restored them from other nodes. Their messages may be undeliverable.
          runbook: docs/operate/alerts.md#mufakatpayloadsdamaged
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatPayloadsDamaged"

      - alert: MufakatReleaseTooOld
        expr: mufakat_group_too_new == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} runs a release that is too old for its data of {{ $labels.group }}"
          description: The group has one replica less until the node is upgraded. The data needs no repair.
          runbook: docs/operate/alerts.md#mufakatreleasetooold
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatReleaseTooOld"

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
          description: It is {{ $value }} entries behind the leader, so it is not a full replica.
          runbook: docs/operate/alerts.md#mufakatfollowerbehind
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatFollowerBehind"

      - alert: MufakatApplyBehind
        expr: mufakat_apply_lag_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is slow to apply the log of the group {{ $labels.group }}"
          description: "{{ $value }} committed entries are not yet applied. Its clients wait."
          runbook: docs/operate/alerts.md#mufakatapplybehind
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatApplyBehind"

      # Peers that are down are excluded, because they have their own alert.
      - alert: MufakatPeerUnreachable
        expr: |
          mufakat_peer_connected == 0
            and on (cluster, peer) max by (cluster, peer) (mufakat_peer_connected) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to {{ $labels.peer }}"
          description: Another node is connected, so check the network between these two.
          runbook: docs/operate/alerts.md#mufakatpeerunreachable
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatPeerUnreachable"

      # The range bridges the moments in which the node makes some progress.
      - alert: MufakatLinkBlocked
        expr: max by (cluster, instance) (max_over_time(mufakat_link_blocked[1m])) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A link of {{ $labels.instance }} loses large packets
          description: The node refuses its clients. The usual cause is a wrong MTU.
          runbook: docs/operate/alerts.md#mufakatlinkblocked
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatLinkBlocked"

      - alert: MufakatStalls
        expr: increase(mufakat_stalls_total[15m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} stalls repeatedly"
          description: "It paused {{ $value | printf \"%.0f\" }} times for over 0.2 s in 15 minutes. Requests waited."
          runbook: docs/operate/alerts.md#mufakatstalls
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatStalls"

      # A CPU limit causes many pauses that are too short for a stall.
      # `for` is longer than the range, so one long pause does not fire the alert.
      - alert: MufakatOverloaded
        expr: rate(event_loop_pause_seconds_sum[2m]) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} or its host is overloaded"
          description: "It is paused for {{ $value | humanizePercentage }} of the time. Requests are slow."
          runbook: docs/operate/alerts.md#mufakatoverloaded
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatOverloaded"

  - name: mufakat-disks
    rules:
      - alert: MufakatDiskFull
        expr: max by (cluster, instance) (mufakat_disk_full) == 1
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is full
          description: The node refuses writes until space is freed.
          runbook: docs/operate/alerts.md#mufakatdiskfull
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatDiskFull"

      - alert: MufakatDiskShort
        expr: |
          max by (cluster, instance) (mufakat_disk_free_bytes < 1.5 * mufakat_disk_margin_bytes)
            unless max by (cluster, instance) (mufakat_disk_full) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full
          description: New data is rejected, or will be soon. Consuming and deleting still work.
          runbook: docs/operate/alerts.md#mufakatdiskshort
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatDiskShort"

      # The prediction needs an hour of samples. A few seconds of writes, extended to a day, would fill any disk.
      - alert: MufakatDiskFilling
        expr: |
          predict_linear(mufakat_disk_free_bytes[6h], 86400) < 0
            and count_over_time(mufakat_disk_free_bytes[5h] offset 1h)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within a day
          description: This is predicted from its free space in the last six hours.
          runbook: docs/operate/alerts.md#mufakatdiskfilling
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatDiskFilling"

      # The threshold is half of the minimum election timeout.
      - alert: MufakatFsyncSlow
        expr: |
          histogram_quantile(0.99, sum by (cluster, instance, group, le) (rate(raft_fsync_seconds_bucket[5m]))) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is slow
          description: "1% of fsyncs take {{ $value | humanizeDuration }} or more. Writes wait for them."
          runbook: docs/operate/alerts.md#mufakatfsyncslow
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatFsyncSlow"

  - name: mufakat-clients
    rules:
      # Failures during a node replacement stay in the rate for three more minutes, so they end before the alert
      # fires. The operations `node.*` are scrapes, health checks and the polling of the web page.
      - alert: MufakatRequestsFail
        expr: |
          sum by (cluster, operation) (rate(mufakat_requests_total{operation!~"node[.].+", outcome="failed"}[3m]))
            / sum by (cluster, operation) (rate(mufakat_requests_total[3m])) > 0.01
            and sum by (cluster, operation) (increase(mufakat_requests_total{outcome="failed"}[5m])) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Requests of {{ $labels.operation }} fail
          description: "{{ $value | humanizePercentage }} of them fail because of the cluster, not the clients."
          runbook: docs/operate/alerts.md#mufakatrequestsfail
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatRequestsFail"

      - alert: MufakatConnectionsRefused
        expr: increase(http_refused_total{listener=~"clients|redis", reason="too_many_connections"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections"
          description: Its listener for {{ $labels.listener }} has reached the connection limit.
          runbook: docs/operate/alerts.md#mufakatconnectionsrefused
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatConnectionsRefused"

      - alert: MufakatCertificateEnds
        expr: mufakat_certificate_expires_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} for {{ $labels.listener }}, or its CA, expires soon
          description: "In {{ $value | humanizeDuration }}. After that, TLS verification of the node fails."
          runbook: docs/operate/alerts.md#mufakatcertificateends
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatCertificateEnds"

      # Only nodes with MUFAKAT_BACKUP_AGE_HOURS_MAX have this metric. A node may have missed the last backup.
      - alert: MufakatBackupTooOld
        expr: time() - max by (cluster, group) (mufakat_backup_due_timestamp_seconds) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The group {{ $labels.group }} has no recent backup
          description: "A backup is overdue by {{ $value | humanizeDuration }}."
          runbook: docs/operate/alerts.md#mufakatbackuptooold
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatBackupTooOld"

      # At these limits a group rejects new data. At the other limits it evicts the oldest data, so reaching them is
      # normal. MufakatQueueFull covers the limits for all messages.
      - alert: MufakatLimitNear
        expr: |
          max by (cluster, group, limit) (
            (
              mufakat_limit_used{group=~"lock|queue", limit!~"dead_bytes_max|idempotency_.*"}
                or mufakat_limit_used{limit=~"fill_leases_max|pinned_.*|node_.*"}
            ) / mufakat_limit
              unless mufakat_limit{group="queue", limit=~"(disk_|memory_)?bytes_max|(disk|memory)_room_bytes"}
          ) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The group {{ $labels.group }} has used most of its limit {{ $labels.limit }}
          description: "{{ $value | humanizePercentage }} is used. At the limit, the group refuses new data."
          runbook: docs/operate/alerts.md#mufakatlimitnear
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatLimitNear"

      # There is no `for`, because a backlog can fill the rest within minutes, and the largest queue can change.
      - alert: MufakatQueueFull
        expr: max by (cluster, limit, queue) (mufakat_queue_fullness_ratio) > 0.8
        labels: {severity: warning}
        annotations:
          summary: The queue {{ $labels.queue }} is filling the limit {{ $labels.limit }}
          description: "{{ $value | humanizePercentage }} is used. From 89%, the largest queue may refuse sends."
          runbook: docs/operate/alerts.md#mufakatqueuefull
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatQueueFull"

      # There is no `for`, because a failing consumer can fill the rest within minutes.
      - alert: MufakatDeadLettersFull
        expr: max by (cluster, limit, queue) (mufakat_queue_dead_fullness_ratio) > 0.5
        labels: {severity: warning}
        annotations:
          summary: Dead letters are filling the queue {{ $labels.queue }}
          description: "They use {{ $value | humanizePercentage }} of their space. Above 100%, the queue refuses sends."
          runbook: docs/operate/alerts.md#mufakatdeadlettersfull
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatDeadLettersFull"

      - alert: MufakatKeysForgotten
        expr: max by (cluster, group) (increase(mufakat_idempotency_forgotten_early_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The group {{ $labels.group }} forgets idempotency keys early
          description: A retry with a forgotten key is executed a second time.
          runbook: docs/operate/alerts.md#mufakatkeysforgotten
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatKeysForgotten"

      - alert: MufakatPermanentKeysEvicted
        expr: max by (cluster) (increase(cache_permanent_evicted_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The full cache evicts keys that are no cached copies
          description: An application may lose counters or other data that it expects to stay.
          runbook: docs/operate/alerts.md#mufakatpermanentkeysevicted
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatPermanentKeysEvicted"

  # Only the first 100 queues have labels. The rest are summed up as `other`, and the `mufakat_worst_queue_*` metrics
  # name the worst of them. An alert for `other` remains where these metrics are absent, as in a job that names queues.
  - name: mufakat-services
    rules:
      # The counter also finds dead letters that are consumed or dropped at once. It needs two scrapes of the queue,
      # so the gauge finds those that a queue has at its first scrape. A queue that gets or loses a label takes its old
      # dead letters out of `other`, or into it. Only the nodes can then tell which ones are new.
      - alert: MufakatDeadLetters
        expr: |
          (
            max by (cluster, queue) (mufakat_queue_dead_lettered_total)
              > max by (cluster, queue) (min_over_time(mufakat_queue_dead_lettered_total[15m]))
            or (
              max by (cluster, queue) (mufakat_queue_dead_letters) > 0
                unless max by (cluster, queue) (max_over_time(mufakat_queue_dead_letters[1h] offset 15m)) > 0
                unless on (cluster) max_over_time(mufakat_queue_dead_letters{queue="other"}[1h] offset 15m) > 0
            )
          )
          unless on (cluster, queue) (
            mufakat_queue_dead_letters{queue="other"} and on (cluster) (
              mufakat_worst_queue_new_dead_letters > 0
              or (
                max_over_time(mufakat_queue_dead_lettered_total[20m]) > 0
                  unless on (cluster, queue) mufakat_queue_dead_lettered_total
              )
            )
          )
          or max by (cluster, queue) (mufakat_worst_queue_new_dead_letters) > 0
        labels: {severity: warning}
        annotations:
          summary: Messages of the queue {{ $labels.queue }} fail permanently
          description: Prometheus has found new dead letters in the last 15 minutes.
          runbook: docs/operate/alerts.md#mufakatdeadletters
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatDeadLetters"

      # A busy consumer waits for no message, but has one in flight.
      # A node that is five minutes behind misses deliveries, so it is ignored.
      # A consumer that polls is invisible while a limit allows no delivery. `MufakatQueueLimited` reports that case.
      # A queue that has just got its label lacks the history of its deliveries, unless the nodes found it unread.
      - alert: MufakatQueueWithoutConsumers
        expr: |
          max by (cluster, queue) (mufakat_queue_oldest_seconds{queue!="other"}) > 600
            and on (cluster, queue) (
              count_over_time(mufakat_queue_oldest_seconds[5m] offset 5m)
                or max_over_time(mufakat_worst_queue_unread_seconds[10m]) > 600
            )
            unless sum by (cluster, queue) (mufakat_queue_consumers) > 0
            unless max by (cluster, queue) (queue_in_flight) > 0
            unless on (cluster, queue) (
              mufakat_queue_limited_seconds{limit!="paused"}
                and on (cluster, instance, queue) mufakat_queue_deliverable == 0
            )
            unless max by (cluster, queue) (changes(mufakat_queue_taken_total[10m])) > 0
          or max by (cluster, queue) (
            mufakat_worst_queue_unread_seconds unless on (cluster, instance) (
              raft_applied_index{group="queue"}
                < on (cluster) group_left() max by (cluster) (raft_applied_index{group="queue"} offset 5m)
            )
          ) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No consumer reads the queue {{ $labels.queue }}
          description: The oldest message has waited at least {{ $value | humanizeDuration }}.
          runbook: docs/operate/alerts.md#mufakatqueuewithoutconsumers
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatQueueWithoutConsumers"

      # A limit opens for a moment before each delivery, and the range covers a scrape at such a moment. An operator
      # pauses a queue in order to keep its messages waiting.
      - alert: MufakatQueueLimited
        expr: |
          max by (cluster, queue, limit) (
            max_over_time(mufakat_queue_limited_seconds{limit!="paused"}[2m])
              or max_over_time(mufakat_worst_queue_limited_seconds[2m])
          ) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The limit {{ $labels.limit }} holds back the queue {{ $labels.queue }}
          description: The oldest message has waited {{ $value | humanizeDuration }}. More consumers do not help it.
          runbook: docs/operate/alerts.md#mufakatqueuelimited
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatQueueLimited"

      - alert: MufakatJobRunsLong
        expr: |
          max by (cluster, queue) (mufakat_queue_oldest_running_seconds) > 3600
            unless on (cluster, queue) (
              mufakat_queue_oldest_running_seconds{queue="other"} and on (cluster) mufakat_worst_queue_running_seconds
            )
          or max by (cluster, queue) (mufakat_worst_queue_running_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: A job of the queue {{ $labels.queue }} may hang
          description: It has been running for {{ $value | humanizeDuration }}.
          runbook: docs/operate/alerts.md#mufakatjobrunslong
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatJobRunsLong"

      # The range bridges an election, during which no node reports the metric.
      - alert: MufakatJobSnoozedLong
        expr: max by (cluster, queue) (max_over_time(mufakat_queue_snoozed_seconds[2m])) >= 3600
        labels: {severity: warning}
        annotations:
          summary: A job of the queue {{ $labels.queue }} may never finish
          description: It has been snoozed or held for {{ $value | humanizeDuration }}.
          runbook: docs/operate/alerts.md#mufakatjobsnoozedlong
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatJobSnoozedLong"

      # The metric omits a batch while its members are delayed. `for` gives them time to run after a long delay, and
      # the range bridges an election.
      - alert: MufakatBatchIdle
        expr: max by (cluster) (max_over_time(mufakat_queue_batch_idle_seconds[2m])) >= 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A batch makes no progress
          description: No job has joined it or ended for {{ $value | humanizeDuration }}. `mufakat doctor` names it.
          runbook: docs/operate/alerts.md#mufakatbatchidle
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatBatchIdle"

      # A `dedup_id` exists to skip a run now and then. So the unfinished message must also be old. In `other`, the
      # two may belong to different queues. A node reports the age of `other` only together with the worst queues.
      - alert: MufakatScheduleBlocked
        expr: |
          max by (cluster, queue) (mufakat_schedule_skipped_total)
            - max by (cluster, queue) (min_over_time(mufakat_schedule_skipped_total[1h])) > 0
          and on (cluster, queue) (mufakat_queue_oldest_running_seconds > 900 or mufakat_queue_oldest_seconds > 900)
          unless on (cluster, queue) mufakat_queue_oldest_seconds{queue="other"}
          or max by (cluster, queue) (mufakat_worst_queue_blocked_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: A schedule of the queue {{ $labels.queue }} skips its runs
          description: A run was skipped in the last hour, because an earlier run is unfinished.
          runbook: docs/operate/alerts.md#mufakatscheduleblocked
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatScheduleBlocked"

      - alert: MufakatDeadlocks
        expr: sum by (cluster) (increase(lock_deadlocks_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Programs wait for each other's locks
          description: "{{ $value | printf \"%.0f\" }} lock requests were refused in 15 minutes."
          runbook: docs/operate/alerts.md#mufakatdeadlocks
          runbook_url: "{{ $externalURL }}/alerts?search=MufakatDeadlocks"
