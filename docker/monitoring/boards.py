"""Defines the contents of the dashboards. `make dashboards` generates Grafana's JSON files from this module.

The top row of a dashboard shows whether the cluster is healthy, and the graphs below help to find the cause. Each
panel has a description for new readers. In a query, `@` is replaced by the selected cluster and nodes, and `[rate]`
by Grafana's `$__rate_interval`.

Every node of a group reports the replicated values, such as the number of locks, so queries take their maximum.
Per-node counters are summed.
"""

from typing import Literal, NamedTuple

Kind = Literal["value", "graph", "stack", "states"]


class Panel(NamedTuple):
    title: str
    #: Description for a reader who does not know the metric.
    what: str
    #: Legend -> query. In a legend, `{{label}}` is replaced by the label's value. A single value has an empty
    #: legend.
    queries: dict[str, str]
    #: A Grafana unit: s, bytes, percentunit, ops (per second) or short.
    unit: str = "short"
    kind: Kind = "graph"
    #: Thresholds at which the value turns yellow or red. If `yellow` is larger than `red`, low values are bad.
    yellow: float | None = None
    red: float | None = None


class Board(NamedTuple):
    """One dashboard. Each element of `lines` is a row of panels that fills the whole width."""

    uid: str
    title: str
    what: str
    lines: tuple[tuple[Panel, ...], ...]


def quantile(share: float, histogram: str, by: str = "", matching: str = "@") -> str:
    """Returns the query for the quantile `share` of a histogram."""
    labels = f"{by}, le" if by else "le"
    return f"histogram_quantile({share}, sum by ({labels}) (rate({histogram}_bucket{{{matching}}}[rate])))"


def value(
    title: str, what: str, query: str, unit: str = "short", *, yellow: float | None = None, red: float | None = None
) -> Panel:
    """Returns a single-value panel for the top row."""
    return Panel(title, what, {"": query}, unit, "value", yellow, red)


#: Leaves out scrapes, health checks and the polling of the web page.
OF_CLIENTS = '@, operation!~"node[.].+"'
REQUEST_RATE = f"rate(mufakat_requests_total{{{OF_CLIENTS}}}[rate])"
#: An upper bound for the leader changes. Their counter also rises if a node finds the same leader again.
NEW_TERMS = "(raft_term{@} - min_over_time(raft_term{@}[1h]))"

LEADERLESS = value(
    "Groups without a leader",
    "They refuse writes. An election takes about a second.",
    # Also counts a group whose nodes are all down and report no metrics. The node filter only selects the groups,
    # because the leader may be another node.
    'count(max by (group) (last_over_time(mufakat_has_leader{@}[1d]) and on (instance) up{job="mufakat", @})'
    ' unless max by (group) (mufakat_has_leader{cluster="$cluster"}) == 1) or vector(0)',
    red=1,
)
WHO_LEADS = Panel(
    "Raft roles",
    "Each node's role in each group. A group has one leader. A candidate asks for votes.",
    {"{{group}} {{instance}}": "raft_role{@}"},
    kind="states",
)
LOOP_LAG = Panel(
    "Event loop lag",
    "How late a node starts its scheduled work (99th percentile).",
    {"{{instance}}": quantile(0.99, "event_loop_lag_seconds", "instance")},
    "s",
)

OVERVIEW = Board(
    "mufakat-overview",
    "Mufakat: overview",
    "Cluster health and activity.",
    (
        (
            value(
                "Alerts",
                "Alerts that fire now. Prometheus lists them, each with its section of the manual.",
                'count(ALERTS{alertname=~"Mufakat.+", alertstate="firing", cluster="$cluster"}) or vector(0)',
                red=1,
            ),
            value(
                "Nodes down",
                "Nodes whose last scrape failed.",
                'count(up{job="mufakat", @} == 0) or vector(0)',
                red=1,
            ),
            LEADERLESS,
            value(
                "Failed requests",
                "Share of requests that failed because of the cluster.",
                f'(sum(rate(mufakat_requests_total{{{OF_CLIENTS}, outcome="failed"}}[rate])) or vector(0))'
                f" / (sum({REQUEST_RATE}) > 0) or vector(0)",
                unit="percentunit",
                yellow=0.001,
                red=0.01,
            ),
            value(
                "Write latency",
                "99% of writes finished within this time.",
                quantile(0.99, "raft_propose_seconds"),
                unit="s",
                yellow=0.2,
                red=0.5,
            ),
            value(
                "Free disk",
                "The lowest value of all nodes.",
                "min(mufakat_disk_free_bytes{@})",
                unit="bytes",
                yellow=10e9,
                red=2e9,
            ),
        ),
        (WHO_LEADS,),
        (
            Panel(
                "Requests by operation",
                "Client requests over HTTP, streams, Redis and SQS.",
                {"{{operation}}": f"sum by (operation) ({REQUEST_RATE}) > 0"},
                "reqps",
                "stack",
            ),
            Panel(
                "Requests by outcome",
                "The results of the requests.",
                {"{{outcome}}": f"sum by (outcome) ({REQUEST_RATE})"},
                "reqps",
                "stack",
            ),
            Panel(
                "Response time",
                "99th percentile. It includes the time that a request waits for a lock or a message.",
                {"{{operation}}": quantile(0.99, "mufakat_request_seconds", "operation", OF_CLIENTS) + " > 0"},
                "s",
            ),
            Panel(
                "Write latency",
                "Time from command to response, including disk and network.",
                {
                    "{{group}}, p99": quantile(0.99, "raft_propose_seconds", "group"),
                    "{{group}}, median": quantile(0.5, "raft_propose_seconds", "group"),
                },
                "s",
            ),
        ),
        (
            Panel(
                "CPU",
                "1 means one full core. A node does most of its work on one core.",
                {"{{instance}}": 'rate(process_cpu_seconds_total{job="mufakat", @}[rate])'},
            ),
            Panel(
                "Memory",
                "Resident memory of the node.",
                {"{{instance}}": 'process_resident_memory_bytes{job="mufakat", @}'},
                "bytes",
            ),
            LOOP_LAG,
            Panel(
                "Client connections",
                "Includes streams, Redis and SQS.",
                {
                    "{{instance}}": (
                        'sum by (instance) (http_connections{@, listener="clients"} or redis_connections{@})'
                    )
                },
            ),
        ),
    ),
)

RAFT = Board(
    "mufakat-raft",
    "Mufakat: Raft",
    "Leaders, logs, disks and the network between nodes.",
    (
        (
            LEADERLESS,
            value(
                "Leader changes in an hour",
                "The highest count of any group. A restart may cause one.",
                f"round(max(increase(raft_leader_changes_total{{@}}[1h]) <= {NEW_TERMS} or {NEW_TERMS}))",
                yellow=6,
                red=20,
            ),
            value(
                "Largest follower lag",
                "Log entries that a follower lacks. It is not a full replica.",
                "max(mufakat_replication_lag_entries{@})",
                yellow=1_000,
                red=10_000,
            ),
            value(
                "Broken connections",
                "Disconnected pairs of nodes, in each direction, and nodes whose link loses large packets.",
                "count(mufakat_peer_connected{@} == 0 or max by (instance) (mufakat_link_blocked{@}) == 1)"
                " or vector(0)",
                red=1,
            ),
            value(
                "Slowest disk",
                "99% of its fsyncs finished within this time. Writes wait for them.",
                f"max({quantile(0.99, 'raft_fsync_seconds', 'instance')})",
                unit="s",
                yellow=0.05,
                red=0.2,
            ),
        ),
        (WHO_LEADS,),
        (
            Panel(
                "Entries committed",
                "How much a group writes.",
                # The median ignores a node that catches up or is cut off.
                {"{{group}}": "quantile by (group) (0.5, deriv(raft_commit_index{@}[rate]))"},
                "ops",
            ),
            Panel(
                "Write latency",
                "99th percentile, at the node that received the request.",
                {"{{group}} {{instance}}": quantile(0.99, "raft_propose_seconds", "group, instance")},
                "s",
            ),
            Panel(
                "Fsync",
                "99% finished within this time.",
                {"{{group}} {{instance}}": quantile(0.99, "raft_fsync_seconds", "group, instance")},
                "s",
                red=0.2,
            ),
        ),
        (
            Panel(
                "Round trip between nodes",
                "99% of messages were answered within this time.",
                {"{{instance}} to {{peer}}": quantile(0.99, "mufakat_peer_round_trip_seconds", "instance, peer")},
                "s",
            ),
            Panel(
                "Follower lag",
                "Entries of the leader that a follower has not confirmed.",
                {"{{group}} {{peer}}": "max by (group, peer) (mufakat_replication_lag_entries{@})"},
            ),
            Panel(
                "Entries to apply",
                "Committed, but not yet applied on the node.",
                {"{{group}} {{instance}}": "mufakat_apply_lag_entries{@}"},
            ),
            Panel("Pending commands", "Clients wait for them.", {"{{group}} {{instance}}": "mufakat_proposals{@}"}),
        ),
        (
            Panel(
                "Log size on disk",
                "The log grows until a snapshot replaces it.",
                {"{{group}} {{instance}}": "mufakat_log_disk_bytes{@}"},
                "bytes",
            ),
            Panel(
                "Dropped peer messages",
                "The peer was unreachable or too slow. Raft resends what is needed.",
                {"{{instance}} to {{peer}}": "rate(mufakat_peer_messages_dropped_total{@}[rate])"},
                "ops",
            ),
            Panel(
                "Snapshots sent",
                "Sent to followers that need entries no longer in the log.",
                {"{{group}} {{instance}}": "increase(mufakat_snapshots_sent_total{@}[rate])"},
            ),
            LOOP_LAG,
        ),
        (
            Panel(
                "Time paused",
                "Share of the time in which a node could not react. `mufakat doctor` names the cause.",
                {"{{instance}}": "rate(event_loop_pause_seconds_sum{@}[rate])"},
                "percentunit",
                red=0.05,
            ),
            Panel(
                "Election timeout",
                "It grows while hosts, disks or the network are slow, so that the leader stays.",
                {"{{group}} {{instance}}": "raft_election_timeout_seconds{@}"},
                "s",
            ),
            Panel(
                "Sick nodes",
                "Nodes that are clearly worse than their peers, with the cause.",
                {
                    "{{member}} {{cause}}": "max by (member, cause) (mufakat_sick{@})"
                    ' or on () label_replace(vector(0), "member", "none", "", "")'
                },
                kind="stack",
            ),
        ),
    ),
)


def worst_queues(labelled: str, worst: str) -> dict[str, str]:
    """Returns the query for the ten highest of the labelled queues, `other`, and the worst queues within `other`."""
    return {"{{queue}}": f"topk(10, max by (queue) ({labelled}{{@}} or mufakat_worst_queue_{worst}{{@}}))"}


LOCKS_AND_QUEUES = Board(
    "mufakat-services",
    "Mufakat: locks and queues",
    "How applications use them.",
    (
        (
            value("Locks held", "Keys that have a holder.", "max(locks_held{@})"),
            value("Waiting for a lock", "Waiting requests.", "max(lock_waiters{@})"),
            value(
                "Deadlocks in an hour",
                "Requests refused because they would wait forever.",
                "round(sum(increase(lock_deadlocks_total{@}[1h])))",
                yellow=1,
            ),
            value("Messages ready", "Total of all queues.", "sum(max by (queue) (queue_depth{@}))"),
            value(
                "Oldest message",
                "How long it has been waiting to be delivered.",
                "max(mufakat_queue_oldest_seconds{@})",
                unit="s",
                yellow=600,
                red=3_600,
            ),
            value(
                "Dead letters",
                "Messages that failed permanently and need review.",
                "sum(max by (queue) (mufakat_queue_dead_letters{@}))",
                yellow=1,
            ),
        ),
        (
            Panel(
                "Locks",
                "Held locks and waiting requests.",
                {"held": "max(locks_held{@})", "waiting": "max(lock_waiters{@})"},
            ),
            Panel(
                "Lock requests",
                "By operation.",
                {"{{operation}}": 'sum by (operation) (rate(mufakat_requests_total{@, operation=~"lock.+"}[rate]))'},
                "reqps",
                "stack",
            ),
            Panel(
                "Deadlocks",
                "Cycles of owners that wait for each other.",
                {"refused": "sum(increase(lock_deadlocks_total{@}[rate]))"},
            ),
        ),
        (
            Panel(
                "Messages ready",
                "The ten longest queues. A queue that only grows has too few consumers, or a limit holds it back.",
                worst_queues("queue_depth", "depth"),
            ),
            Panel(
                "Oldest message",
                "Its waiting time, for the ten queues with the longest wait.",
                worst_queues("mufakat_queue_oldest_seconds", "oldest_seconds"),
                "s",
            ),
            Panel(
                "Messages delivered",
                "The ten busiest of the first 100 queues. `other` has the rest, and `mufakat top` names them.",
                {"{{queue}}": "topk(10, sum by (queue) (rate(mufakat_queue_delivered_total{@}[rate])))"},
                "ops",
            ),
        ),
        (
            Panel(
                "Messages in flight",
                "Delivered and not yet acknowledged.",
                worst_queues("queue_in_flight", "in_flight"),
            ),
            Panel(
                "Waiting consumers",
                "Requests that wait for a message. `other` has the queues after the first 100.",
                {"{{queue}}": "topk(10, sum by (queue) (mufakat_queue_consumers{@}))"},
            ),
            Panel(
                "Redeliveries",
                "Consumers died, were too slow, or gave messages back.",
                {"messages": "sum(rate(queue_redelivered_total{@}[rate]))"},
                "ops",
            ),
            Panel(
                "Dead letters",
                "Messages that failed permanently.",
                worst_queues("mufakat_queue_dead_letters", "dead_letters"),
            ),
        ),
        (
            Panel(
                "Longest running job",
                "Age of the oldest delivery. A line that only rises is a job that hangs.",
                worst_queues("mufakat_queue_oldest_running_seconds", "running_seconds"),
                "s",
            ),
            Panel(
                "Held back by a limit",
                "The waiting time of the oldest message, and the limit that it waits for.",
                {
                    "{{queue}}: {{limit}}": "topk(10, max by (queue, limit) (mufakat_queue_limited_seconds{@}"
                    " or mufakat_worst_queue_limited_seconds{@}))"
                },
                "s",
            ),
            Panel(
                "Skipped runs",
                "Scheduled runs that were skipped, because an earlier run was unfinished.",
                {
                    # `other` falls when a queue is deleted or gets a label. `increase` would take that for a reset.
                    # It rises when a queue loses its label, so it is left out while such a series is in the range.
                    "{{queue}}": "topk(10, max by (queue) (mufakat_schedule_skipped_total{@})"
                    " - max by (queue) (min_over_time(mufakat_schedule_skipped_total{@}[rate]))"
                    ' unless on (queue) (mufakat_schedule_skipped_total{@, queue="other"} and on () ('
                    "max_over_time(mufakat_schedule_skipped_total{@}[rate]) > 0"
                    " unless on (queue) mufakat_schedule_skipped_total{@})))"
                },
            ),
            Panel(
                "Memory and disk limits",
                "The used share of each limit for all messages, and its largest queue.",
                {"{{limit}}: {{queue}}": "max by (limit, queue) (mufakat_queue_fullness_ratio{@})"},
                "percentunit",
            ),
        ),
        (
            Panel(
                "Records of ended jobs",
                "They count towards the limits until their `keep` is over.",
                {"{{queue}}": "topk(10, max by (queue) (mufakat_queue_record_bytes{@}))"},
                "bytes",
            ),
            Panel(
                "Pending batches",
                "Batches that have not ended.",
                {"batches": "max(mufakat_queue_pending_batches{@})"},
            ),
            Panel(
                "Longest idle batch",
                "Time since a job has joined it or ended. A batch that waits only for delayed jobs does not count.",
                {"idle": "max(mufakat_queue_batch_idle_seconds{@})"},
                "s",
            ),
        ),
    ),
)

CACHE = Board(
    "mufakat-cache",
    "Mufakat: cache",
    "Cache hits and the cost of coherence.",
    (
        (
            value(
                "Hits",
                "Share of reads that found the key.",
                "sum(rate(cache_hit_total{@}[rate]))"
                " / (sum(rate(cache_hit_total{@}[rate])) + sum(rate(cache_miss_total{@}[rate])))",
                unit="percentunit",
            ),
            value(
                "Answered from memory",
                "Share of hits that needed no other node.",
                "1 - sum(rate(cache_filled_total{@}[rate])) / sum(rate(cache_hit_total{@}[rate]))",
                unit="percentunit",
            ),
            value(
                "Lines",
                "Keys in the group, limited by `lines_max`.",
                'max(mufakat_limit_used{@, group="cache", limit="lines_max"})',
            ),
            value(
                "Wait for invalidations",
                "Time that a write waits for other nodes to drop their copies (p99).",
                quantile(0.99, "cache_invalidation_wait_seconds"),
                unit="s",
                yellow=0.1,
                red=0.6,
            ),
            value(
                "Nodes without a read lease",
                "They cannot answer from memory. Elections cause this briefly.",
                'count(mufakat_read_lease_valid{@, group="cache"} == 0) or vector(0)',
                yellow=1,
            ),
            value("Sharers", "Busy nodes that share every line. Each write waits for them.", "sum(cache_sharing{@})"),
        ),
        (
            Panel(
                "Reads",
                "Hits and misses.",
                {"hits": "sum(rate(cache_hit_total{@}[rate]))", "misses": "sum(rate(cache_miss_total{@}[rate]))"},
                "reqps",
                "stack",
            ),
            Panel(
                "Reads through the log",
                "The key existed, but not in the node's memory.",
                {"{{instance}}": "rate(cache_filled_total{@}[rate])"},
                "reqps",
            ),
            Panel(
                "Wait for invalidations",
                "A write waits until no other node answers with the old value.",
                {
                    "p99": quantile(0.99, "cache_invalidation_wait_seconds"),
                    "median": quantile(0.5, "cache_invalidation_wait_seconds"),
                },
                "s",
            ),
        ),
        (
            Panel(
                "Lines by state",
                "MESI states at the nodes. A node answers reads by itself unless the line is invalid.",
                {"{{state}}": "sum by (state) (cache_lines{@})"},
                "short",
                "stack",
            ),
            Panel(
                "State changes",
                "A high S to I rate means that values are written as often as they are read.",
                {"{{from}} to {{to}}": "sum by (from, to) (rate(cache_transitions_total{@}[rate])) > 0"},
                "ops",
            ),
            Panel(
                "Limit usage",
                "At 100%, a new line evicts an old one if the policy allows it.",
                {"{{limit}}": 'max by (limit) (mufakat_limit_used{@, group="cache"} / mufakat_limit)'},
                "percentunit",
            ),
        ),
        (
            Panel(
                "Fills",
                "One client computes a missing value, and others wait for it.",
                {
                    "begun": "sum(rate(cache_leases_granted_total{@}[rate]))",
                    "too late": "sum(rate(cache_leases_lost_total{@}[rate]))",
                },
                "ops",
            ),
            Panel(
                "Reads that wait for a fill",
                "Another client computes the value.",
                {"{{instance}}": "cache_fill_waiting{@}"},
            ),
            Panel("Watching clients", "They are notified of each change.", {"{{instance}}": "cache_watching{@}"}),
            Panel(
                "Permanent keys evicted",
                "Keys that were meant to stay, but that the full cache evicted.",
                {"keys": "max(rate(cache_permanent_evicted_total{@}[rate]))"},
                "ops",
            ),
        ),
    ),
)

#: File name (without extension) -> dashboard.
BOARDS = {"overview": OVERVIEW, "raft": RAFT, "locks-and-queues": LOCKS_AND_QUEUES, "cache": CACHE}
