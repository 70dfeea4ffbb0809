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


def quantile(share: float, histogram: str, by: str = "") -> str:
    """Returns the query for the quantile `share` of a histogram."""
    labels = f"{by}, le" if by else "le"
    return f"histogram_quantile({share}, sum by ({labels}) (rate({histogram}_bucket{{@}}[rate])))"


def value(
    title: str, what: str, query: str, unit: str = "short", *, yellow: float | None = None, red: float | None = None
) -> Panel:
    """Returns a single-value panel for the top row."""
    return Panel(title, what, {"": query}, unit, "value", yellow, red)


LEADERLESS = value(
    "Groups without a leader", "They refuse writes. An election takes about a second.",
    # Also counts a group whose nodes are all down and report no metrics.
    'count(max by (group) (last_over_time(mufakat_has_leader{@}[1d]) and on (instance) up{job="mufakat", @})'
    " unless max by (group) (mufakat_has_leader{@}) == 1) or vector(0)", red=1,
)  # fmt: skip
WHO_LEADS = Panel(
    "Who leads", "What each node is in each group. One of them leads; a candidate asks for votes.",
    {"{{group}} {{instance}}": "raft_role{@}"}, kind="states",
)  # fmt: skip
LOOP_LAG = Panel(
    "Lateness of the event loop", "99 of 100 times a node got to its work within this time.",
    {"{{instance}}": quantile(0.99, "event_loop_lag_seconds", "instance")}, "s",
)  # fmt: skip

OVERVIEW = Board("mufakat-overview", "Mufakat: overview", "Whether a cluster is well, and what it does.", (
    (
        value("Alerts", "Alerts that fire now. Prometheus lists them under Alerts, each with a link to what to do.",
              'count(ALERTS{alertname=~"Mufakat.+", alertstate="firing", cluster="$cluster"}) or vector(0)', red=1),
        value("Nodes down", "Nodes that did not answer Prometheus the last time.",
              'count(up{job="mufakat", @} == 0) or vector(0)', red=1),
        LEADERLESS,
        value("Failed requests", "Of all requests, those that failed for reasons of the cluster.",
              '(sum(rate(mufakat_requests_total{@, outcome="failed"}[rate])) or vector(0))'
              " / (sum(rate(mufakat_requests_total{@}[rate])) > 0) or vector(0)",
              unit="percentunit", yellow=0.001, red=0.01),
        value("Time of a write", "99 of 100 writes were done within this time.",
              quantile(0.99, "raft_propose_seconds"), unit="s", yellow=0.2, red=0.5),
        value("Free disk", "Of the node that has the least.",
              "min(mufakat_disk_free_bytes{@})", unit="bytes", yellow=10e9, red=2e9),
    ),
    (WHO_LEADS,),
    (
        Panel("Requests by operation", "What clients ask for, over HTTP and streams.",
              {"{{operation}}": "sum by (operation) (rate(mufakat_requests_total{@}[rate])) > 0"}, "reqps", "stack"),
        Panel("Requests by outcome", "How they end.",
              {"{{outcome}}": "sum by (outcome) (rate(mufakat_requests_total{@}[rate]))"}, "reqps", "stack"),
        Panel("Time of a write", "From the command to its answer, with the disks and the network.",
              {"{{group}}, 99 of 100": quantile(0.99, "raft_propose_seconds", "group"),
               "{{group}}, half": quantile(0.5, "raft_propose_seconds", "group")}, "s"),
    ),
    (
        Panel("Processor", "1 is one processor. A node uses one for most of its work.",
              {"{{instance}}": 'rate(process_cpu_seconds_total{job="mufakat", @}[rate])'}),
        Panel("Memory", "Of the node's process.",
              {"{{instance}}": 'process_resident_memory_bytes{job="mufakat", @}'}, "bytes"),
        LOOP_LAG,
        Panel("Connections of clients", "Streams are among them.",
              {"{{instance}}": 'http_connections{@, listener="clients"}'}),
    ),
))  # fmt: skip

RAFT = Board("mufakat-raft", "Mufakat: Raft", "Leaders, logs and disks of the groups, and the way between nodes.", (
    (
        LEADERLESS,
        value("Changes of leader in an hour", "Of the group that had most. A restart may cause one.",
              "round(max(increase(raft_leader_changes_total{@}[1h])))", yellow=6, red=20),
        value("Furthest behind", "Entries of its leader's log that a follower lacks. It is no full copy.",
              "max(mufakat_replication_lag_entries{@})", yellow=1_000, red=10_000),
        value("Broken connections", "Pairs of nodes, in one direction each, without a connection.",
              "count(mufakat_peer_connected{@} == 0) or vector(0)", red=1),
        value("Slowest disk", "99 of 100 fsyncs there took no longer than this. Writes wait for them.",
              f"max({quantile(0.99, 'raft_fsync_seconds', 'instance')})", unit="s", yellow=0.05, red=0.2),
    ),
    (WHO_LEADS,),
    (
        Panel("Entries committed", "How much a group writes.",
              {"{{group}}": "rate(max by (group) (raft_commit_index{@})[rate:])"}, "ops"),
        Panel("Time of a write", "99 of 100 were done within this time, at the node that was asked.",
              {"{{group}} {{instance}}": quantile(0.99, "raft_propose_seconds", "group, instance")}, "s"),
        Panel("Fsync", "99 of 100 took no longer than this.",
              {"{{group}} {{instance}}": quantile(0.99, "raft_fsync_seconds", "group, instance")}, "s", red=0.2),
    ),
    (
        Panel("Round trip between nodes", "99 of 100 messages were answered within this time.",
              {"{{instance}} to {{peer}}": quantile(0.99, "mufakat_peer_round_trip_seconds", "instance, peer")}, "s"),
        Panel("Entries that followers lack", "What the leader has and a follower is not known to have.",
              {"{{group}} {{peer}}": "max by (group, peer) (mufakat_replication_lag_entries{@})"}),
        Panel("Entries to apply", "Committed, and not yet carried out at the node.",
              {"{{group}} {{instance}}": "mufakat_apply_lag_entries{@}"}),
        Panel("Commands under way", "Clients wait for them.", {"{{group}} {{instance}}": "mufakat_proposals{@}"}),
    ),
    (
        Panel("Log on the disk", "It grows until a snapshot takes its place.",
              {"{{group}} {{instance}}": "mufakat_log_disk_bytes{@}"}, "bytes"),
        Panel("Messages that did not leave", "The peer was away or too slow. Raft sends anew what matters.",
              {"{{instance}} to {{peer}}": "rate(mufakat_peer_messages_dropped_total{@}[rate])"}, "ops"),
        Panel("Snapshots sent", "Whole states, for followers that lag further than the log goes back.",
              {"{{group}} {{instance}}": "increase(mufakat_snapshots_sent_total{@}[rate])"}),
        LOOP_LAG,
    ),
))  # fmt: skip

LOCKS_AND_QUEUES = Board("mufakat-services", "Mufakat: locks and queues", "What applications do with them.", (
    (
        value("Locks held", "Keys that somebody holds.", "max(locks_held{@})"),
        value("Waiting for a lock", "Requests in line.", "max(lock_waiters{@})"),
        value("Deadlocks in an hour", "Requests that would have waited for ever, and were refused.",
              "round(sum(increase(lock_deadlocks_total{@}[1h])))", yellow=1),
        value("Messages ready", "Of all queues.", "sum(max by (queue) (queue_depth{@}))"),
        value("Oldest message", "How long it has been waiting to be delivered.",
              "max(mufakat_queue_oldest_seconds{@})", unit="s", yellow=600, red=3_600),
        value("Dead letters", "Messages that failed for good, and wait for somebody to look at them.",
              "sum(max by (queue) (queue_dead{@}))", yellow=1),
    ),
    (
        Panel("Locks", "Held, and waited for.",
              {"held": "max(locks_held{@})", "waiting": "max(lock_waiters{@})"}),
        Panel("Requests for locks", "By operation.",
              {"{{operation}}": 'sum by (operation) (rate(mufakat_requests_total{@, operation=~"lock.+"}[rate]))'},
              "reqps", "stack"),
        Panel("Deadlocks", "Circles of owners who wait for each other.",
              {"refused": "sum(increase(lock_deadlocks_total{@}[rate]))"}),
    ),
    (
        Panel("Messages ready", "The ten longest queues. One that only grows has too few consumers.",
              {"{{queue}}": "topk(10, max by (queue) (queue_depth{@}))"}),
        Panel("Oldest message", "How long it has been waiting, for the ten queues that wait longest.",
              {"{{queue}}": "topk(10, max by (queue) (mufakat_queue_oldest_seconds{@}))"}, "s"),
        Panel("Messages delivered", "The ten busiest queues.",
              {"{{queue}}": "topk(10, sum by (queue) (rate(mufakat_queue_delivered_total{@}[rate])))"}, "ops"),
    ),
    (
        Panel("Messages with consumers", "Delivered and not yet acknowledged.",
              {"{{queue}}": "topk(10, max by (queue) (queue_in_flight{@}))"}),
        Panel("Consumers that wait", "Requests that wait for a message.",
              {"{{queue}}": "topk(10, sum by (queue) (mufakat_queue_consumers{@}))"}),
        Panel("Delivered again", "Consumers died, were too slow, or gave messages back.",
              {"messages": "sum(rate(queue_redelivered_total{@}[rate]))"}, "ops"),
        Panel("Dead letters", "Messages that failed for good.",
              {"{{queue}}": "topk(10, max by (queue) (queue_dead{@}))"}),
    ),
))  # fmt: skip

CACHE = Board("mufakat-cache", "Mufakat: cache", "What it spares, and what coherence costs.", (
    (
        value("Hits", "Of all reads, those that found the key.",
              "sum(rate(cache_hit_total{@}[rate]))"
              " / (sum(rate(cache_hit_total{@}[rate])) + sum(rate(cache_miss_total{@}[rate])))", unit="percentunit"),
        value("Answered from memory", "Of the hits, those for which the node had to ask no other.",
              "1 - sum(rate(cache_filled_total{@}[rate])) / sum(rate(cache_hit_total{@}[rate]))", unit="percentunit"),
        value("Lines", "Of the group; the limit `lines_max` bounds them.",
              'max(mufakat_limit_used{@, group="cache", limit="lines_max"})'),
        value("Wait for invalidations", "99 of 100 writes waited no longer for other nodes to drop their copies.",
              quantile(0.99, "cache_invalidation_wait_seconds"), unit="s", yellow=0.1, red=0.6),
        value("Nodes without a read lease", "They cannot answer from memory. Elections cause it for a moment.",
              'count(mufakat_read_lease_valid{@, group="cache"} == 0) or vector(0)', yellow=1),
    ),
    (
        Panel("Reads", "That found the key, and that did not.",
              {"hits": "sum(rate(cache_hit_total{@}[rate]))", "misses": "sum(rate(cache_miss_total{@}[rate]))"},
              "reqps", "stack"),
        Panel("Reads that asked the log", "The key was there, but not in the memory of the node.",
              {"{{instance}}": "rate(cache_filled_total{@}[rate])"}, "reqps"),
        Panel("Wait for invalidations", "A write waits until no other node answers with the old value.",
              {"99 of 100": quantile(0.99, "cache_invalidation_wait_seconds"),
               "half": quantile(0.5, "cache_invalidation_wait_seconds")}, "s"),
    ),
    (
        Panel("Lines by state", "Copies that the nodes have: modified, exclusive, shared, invalid.",
              {"{{state}}": "sum by (state) (cache_lines{@})"}, "short", "stack"),
        Panel("Changes of state", "Much from S to I: values are written as often as they are read.",
              {"{{from}} to {{to}}": "sum by (from, to) (rate(cache_transitions_total{@}[rate])) > 0"}, "ops"),
        Panel("Limits taken", "At 100 % a new line takes the place of an old one.",
              {"{{limit}}": 'max by (limit) (mufakat_limit_used{@, group="cache"} / mufakat_limit)'}, "percentunit"),
    ),
    (
        Panel("Fills", "One client computes an absent value, and others wait for it.",
              {"begun": "sum(rate(cache_leases_granted_total{@}[rate]))",
               "too late": "sum(rate(cache_leases_lost_total{@}[rate]))"}, "ops"),
        Panel("Reads that wait for a fill", "Somebody computes the value for them.",
              {"{{instance}}": "cache_fill_waiting{@}"}),
        Panel("Clients that watch", "They are told of each change.", {"{{instance}}": "cache_watching{@}"}),
    ),
))  # fmt: skip

#: File name (without extension) -> dashboard.
BOARDS = {"overview": OVERVIEW, "raft": RAFT, "locks-and-queues": LOCKS_AND_QUEUES, "cache": CACHE}
