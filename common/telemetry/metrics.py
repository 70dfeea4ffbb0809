"""Declares all metrics of a node, under the names that the docs and dashboards use.

Labels never contain a key, client, session or message id, so the number of series is bounded. Each node has its own
`Metrics` object and registry, so several nodes can run in one process.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import Metric

from .metric_families import (
    CounterFamily,
    Family,
    GaugeFamily,
    Histogram,
    HistogramFamily,
    PauseFamily,
    Row,
    measured,
)

RPC_OPERATIONS = ("request_vote", "append_entries", "install_snapshot")

#: A sample: the metric, the label values and the number.
Sample = tuple[GaugeFamily | CounterFamily, tuple[str, ...], float]
#: A callback that returns samples for a scrape. It receives the names of the queues to report individually.
Read = Callable[[Collection[str]], Iterable[Sample]]


class RequestKind(NamedTuple):
    """An operation of any protocol, as the request metrics see it."""

    #: The label `operation`.
    name: str
    #: The Raft group in whose `/history` the request counts, or an empty string.
    group: str = ""
    #: True if the duration counts as read latency.
    is_read: bool = False


@dataclass(slots=True)
class ServedCounts:
    """Counts the client operations that this node has served since it started, for `/metrics?format=json`."""

    #: Locks that were granted. A request that acquires three locks counts three times.
    locks_acquired: int = 0
    #: Acquire requests that were not granted, for example because of a timeout, a deadlock or a limit.
    locks_failed: int = 0
    locks_released: int = 0
    queue_push: int = 0
    #: Messages delivered to consumers.
    queue_pop: int = 0
    cache_writes: int = 0
    cache_reads: int = 0


class Metrics:
    """All metrics of one node. Declare every new metric here."""

    rpc_latency_seconds = HistogramFamily("Time from sending a Raft RPC to its reply", "op")
    raft_term = GaugeFamily("Current term", "group")
    raft_role = GaugeFamily("0 follower, 1 candidate, 2 leader", "group")
    raft_commit_index = GaugeFamily("Highest committed index known", "group")
    raft_applied_index = GaugeFamily("Highest applied index", "group")
    raft_elections_total = CounterFamily("Elections that this node started", "group")
    raft_leader_changes_total = CounterFamily("Changes of leader that this node saw", "group")
    raft_election_timeout_seconds = GaugeFamily("Current minimum election timeout; it grows with delays", "group")
    mufakat_has_leader = GaugeFamily("1 while this node knows a leader of the group", "group")
    raft_fsync_seconds = HistogramFamily("Time of one fsync of the log", "group")
    raft_propose_seconds = HistogramFamily("Time from a proposal to its result on this node", "group")
    raft_apply_seconds = HistogramFamily("Time to apply one entry of the log", "group")
    mufakat_apply_lag_entries = GaugeFamily(
        "Entries that this node knows to be committed and has not applied", "group"
    )
    mufakat_replication_lag_entries = GaugeFamily(
        "On the leader: log entries that the peer is known to lack", "group", "peer"
    )
    mufakat_log_memory_bytes = GaugeFamily("Memory used by log entries, including overhead", "group")
    mufakat_log_disk_bytes = GaugeFamily("Bytes of the log on disk", "group")
    mufakat_proposals = GaugeFamily("Pending commands on this node", "group")
    mufakat_proposals_bytes = GaugeFamily("Memory used by pending commands on this node", "group")

    mufakat_membership = GaugeFamily("Membership of this node: 0 not a member, 1 learner, 2 voter", "group")
    mufakat_log_version = GaugeFamily("Log version of the group, which all its members support", "group")
    mufakat_log_version_needed = GaugeFamily("Lowest log version at which this node serves the group", "group")
    mufakat_read_lease_valid = GaugeFamily("1 while this node may serve reads from its own memory", "group")
    mufakat_read_lease_seconds = GaugeFamily("Longest duration of a read lease that the group allows now", "group")
    mufakat_snapshots_sent_total = CounterFamily("Complete snapshots that this node sent to members", "group")
    mufakat_snapshots_received_total = CounterFamily("Snapshots that this node installed from a leader", "group")
    mufakat_group_refused = GaugeFamily("1 if this node does not run the group because of damaged data", "group")
    mufakat_group_too_new = GaugeFamily("1 if this node's release is too old for its data of the group", "group")
    mufakat_payloads_damaged = GaugeFamily("Payloads that are known to be damaged or missing on this node", "group")
    mufakat_payloads_restored_total = CounterFamily("Damaged payloads that were restored from other nodes", "group")
    mufakat_payloads_verified_bytes_total = CounterFamily("Payload bytes verified in the background", "group")
    mufakat_payload_files_bytes = GaugeFamily("Total size of the group's payload files", "group")
    mufakat_data_put_aside_total = CounterFamily("Times that this node moved damaged group data aside", "group")
    mufakat_backup_due_timestamp_seconds = GaugeFamily(
        "The last backup, or else the group's creation, plus MUFAKAT_BACKUP_AGE_HOURS_MAX, in Unix seconds", "group"
    )
    mufakat_disk_full = GaugeFamily("1 while the disk is too full for the group's writes", "group")
    mufakat_disk_free_bytes = GaugeFamily("Free space on the file system of the data directory")
    mufakat_disk_margin_bytes = GaugeFamily("Free space below which the data stops growing")

    mufakat_link_blocked = GaugeFamily("1 while this node rejects clients because of a blocked link", "group")
    mufakat_blocked_step_downs_total = CounterFamily("Times that this leader left because of blocked links", "group")
    mufakat_sick = GaugeFamily("1 for each member that this node finds sick, which may be itself", "member", "cause")
    mufakat_peer_connected = GaugeFamily("1 while this node has a connection to the peer", "peer")
    mufakat_peer_too_old = GaugeFamily("1 while this node refuses the peer because its release is too old", "peer")
    mufakat_partitioned = GaugeFamily("1 while this node is cut off from its peers on request")
    mufakat_peer_round_trip_seconds = HistogramFamily("Time from sending a message to the peer to its reply", "peer")
    mufakat_peer_messages_dropped_total = CounterFamily(
        "Messages dropped because the peer was unreachable or too slow", "peer"
    )
    mufakat_failed_lookups_total = CounterFamily("Failed lookups of a node's host name", "host")

    mufakat_build_info = GaugeFamily("Always 1; the label has the version of this node", "version")
    mufakat_node_info = GaugeFamily("Always 1; the label has the id of this node", "member")
    mufakat_requests_total = CounterFamily("Requests of all protocols", "operation", "outcome")
    mufakat_request_seconds = HistogramFamily("Time to respond to a request of any protocol", "operation")
    http_request_seconds = HistogramFamily("Time to respond to an HTTP request", "route", "method", "status")
    http_connections = GaugeFamily("Open connections", "listener")
    http_refused_total = CounterFamily("Connections and requests that a listener rejected", "listener", "reason")
    mufakat_certificate_expires_timestamp_seconds = GaugeFamily(
        "Expiry of this node's certificate or of its CA, whichever is first, in Unix seconds", "listener"
    )
    mufakat_token_file_valid = GaugeFamily("0 while the token file is missing, unreadable or invalid")
    event_loop_lag_seconds = HistogramFamily("Delay of a timer in the event loop, sampled once per second")
    event_loop_pause_seconds = PauseFamily("Pauses of the event loop that delayed Raft by over 20 ms")
    mufakat_stalls_total = CounterFamily("Pauses of the event loop that delayed Raft by over 200 ms")
    mufakat_limit = GaugeFamily("Limit of a group, or of this node in the group", "group", "limit")
    mufakat_limit_used = GaugeFamily("Current usage of a limit", "group", "limit")
    mufakat_withdrawals_waiting = GaugeFamily("Pending cancellations for clients that have disconnected", "group")
    mufakat_idempotency_bytes = GaugeFamily("Bytes of stored responses, including overhead", "group")
    mufakat_idempotency_keys = GaugeFamily("Idempotency keys with a stored response", "group")
    mufakat_idempotency_forgotten_early_total = CounterFamily(
        "Stored responses evicted before their ten minutes ended, for lack of space", "group"
    )

    redis_commands_total = CounterFamily("Commands from Redis clients", "command", "outcome")
    redis_connections = GaugeFamily("Open connections of Redis clients")

    mufakat_response_bytes = GaugeFamily("Bytes of the large responses that clients have not read yet")
    mufakat_response_limit_bytes = GaugeFamily("The budget for those bytes, `node_response_bytes_max`")
    mufakat_responses_waiting = GaugeFamily("Requests that wait for the budget of responses")
    mufakat_response_disconnects_total = CounterFamily("Stalled clients that were disconnected to free that budget")

    mufakat_streams = GaugeFamily("Open streams")
    mufakat_stream_request_seconds = HistogramFamily("Time to respond to a stream request", "operation", "status")

    locks_held = GaugeFamily("Locks that are currently held")
    lock_waiters = GaugeFamily("Requests that wait for a lock")
    lock_deadlocks_total = CounterFamily("Lock requests rejected because they would cause a deadlock")

    queue_depth = GaugeFamily("Messages ready for delivery", "queue")
    queue_in_flight = GaugeFamily("Messages delivered and not yet acknowledged", "queue")
    queue_dead = GaugeFamily("Dead letters that are stored in their own queue", "queue")
    mufakat_queue_dead_letters = GaugeFamily("Dead letters, including those in a dead-letter queue", "queue")
    mufakat_queue_dead_lettered_total = CounterFamily("Messages that became dead letters", "queue")
    mufakat_queue_oldest_seconds = GaugeFamily("Waiting time of the oldest ready message, without delays", "queue")
    mufakat_queue_oldest_running_seconds = GaugeFamily("Age of the oldest delivery that is still in flight", "queue")
    mufakat_queue_limited_seconds = GaugeFamily(
        "Waiting time of the oldest ready message, while this limit holds it back", "queue", "limit"
    )
    mufakat_queue_deliverable = GaugeFamily(
        "Ready messages that the limits allow, while one holds others back", "queue"
    )
    mufakat_schedule_skipped_total = CounterFamily("Scheduled runs skipped because one was unfinished", "queue")
    mufakat_queue_fullness_ratio = GaugeFamily("Used share of a limit, and its largest queue", "limit", "queue")
    mufakat_queue_dead_fullness_ratio = GaugeFamily("Used share of the space for dead letters", "limit", "queue")
    mufakat_queue_snoozed_seconds = GaugeFamily("Longest time for which a job has been snoozed or held", "queue")
    mufakat_queue_records = GaugeFamily("Records of ended jobs, which stay for their `keep`", "queue")
    mufakat_queue_record_bytes = GaugeFamily("Size of these records and their results", "queue")
    mufakat_queue_results_missing_total = CounterFamily("Finished jobs whose result could not be stored", "queue")
    mufakat_queue_waiting_finals = GaugeFamily("Final messages that wait for their batch", "queue")
    mufakat_queue_pending_batches = GaugeFamily("Batches that have not ended, or for which a final message waits")
    mufakat_queue_batch_idle_seconds = GaugeFamily(
        "Longest time without a change in a pending batch, unless it waits only for delayed jobs"
    )
    mufakat_queue_consumers = GaugeFamily("Requests at this node that wait for messages", "queue")
    mufakat_queue_silent_consumers = GaugeFamily("Consumers that are skipped until their client responds to a ping")
    mufakat_queue_unused_turns_total = CounterFamily("Turns at a limited queue that another node did not use in time")
    mufakat_queue_delivered_total = CounterFamily("Messages that this node delivered to consumers", "queue")
    mufakat_queue_taken_total = CounterFamily("Messages that all nodes together delivered to consumers", "queue")
    queue_redelivered_total = CounterFamily("Deliveries of messages that had been delivered before")

    # The worst of the queues that the metrics above sum up as `other`.
    mufakat_worst_queue_depth = GaugeFamily("Messages ready for delivery", "queue")
    mufakat_worst_queue_in_flight = GaugeFamily("Messages delivered and not yet acknowledged", "queue")
    mufakat_worst_queue_dead_letters = GaugeFamily("Dead letters, including those in a dead-letter queue", "queue")
    mufakat_worst_queue_new_dead_letters = GaugeFamily(
        "New dead letters; returns to 0 after 15 minutes without one", "queue"
    )
    mufakat_worst_queue_oldest_seconds = GaugeFamily("Waiting time of the oldest ready message", "queue")
    mufakat_worst_queue_limited_seconds = GaugeFamily(
        "Waiting time of the oldest ready message, while this limit holds it back", "queue", "limit"
    )
    mufakat_worst_queue_running_seconds = GaugeFamily("Age of the oldest delivery that is still in flight", "queue")
    mufakat_worst_queue_unread_seconds = GaugeFamily(
        "Time for which messages have waited without a delivery", "queue"
    )
    mufakat_worst_queue_blocked_seconds = GaugeFamily(
        "Age of the oldest ready or running message, if a scheduled run was skipped in the last hour", "queue"
    )

    cache_hit_total = CounterFamily("Cache reads that found the key")
    cache_miss_total = CounterFamily("Cache reads that did not find the key")
    cache_filled_total = CounterFamily(
        "Cache reads that found the key through the Raft log instead of in local memory"
    )
    cache_lines = GaugeFamily("Cache lines on this node by MESI state", "state")
    cache_sharing = GaugeFamily("1 if this node shares every cache line")
    cache_transitions_total = CounterFamily("MESI state transitions of cache lines on this node", "from", "to")
    cache_invalidation_wait_seconds = HistogramFamily("Time that a write waited for invalidations")
    cache_fill_leases = GaugeFamily("Missing keys for which a client holds a fill lease")
    cache_fill_waiting = GaugeFamily("Reads at this node that wait for a fill")
    cache_leases_granted_total = CounterFamily("Fill leases that this node granted to clients")
    cache_leases_lost_total = CounterFamily("Fills that this node rejected because their lease had ended")
    cache_tags = GaugeFamily("Distinct tags on cache lines")
    cache_invalidated_total = CounterFamily("Cache lines invalidated by tag, as seen by this node")
    cache_eviction_policy = GaugeFamily("1 for the eviction policy in force", "policy")
    cache_permanent_evicted_total = CounterFamily("Keys that were meant to stay, but that the full cache evicted")
    cache_watching = GaugeFamily("Clients that watch changes at this node")
    cache_watch_gaps_total = CounterFamily("Times that a watcher was notified of missed changes")

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        #: Held while a scrape response is being written.
        self.scraping = asyncio.Lock()
        self.served = ServedCounts()
        #: Number of `"ok": false` responses per operation.
        self.declined: Counter[str] = Counter()
        #: Requests whose client left while the group had no leader, by `(operation, group)`.
        self.given_up: Counter[tuple[str, str]] = Counter()
        #: Durations of Redis commands, SQS requests and the page's reads, by kind and HTTP status.
        self.requests: defaultdict[tuple[RequestKind, int], Histogram] = defaultdict(Histogram)
        declared = [each for each in vars(Metrics).values() if isinstance(each, Family)]
        self._families = tuple(each.empty_copy() for each in declared)
        # The class attributes are only templates. Each node gets its own copies.
        vars(self).update((each.name, each) for each in self._families)
        for operation in RPC_OPERATIONS:
            self.rpc_latency_seconds.labels(operation)
        self._reads: list[Read] = []
        #: Work that is too long for a `Read`, which cannot pause. It runs before each scrape that names no queue.
        self.scans: list[Callable[[], Awaitable[None]]] = []
        self.registry.register(self)
        self._process = ProcessCollector(registry=self.registry)

    def watch(self, read: Read) -> None:
        """Registers a callback that is called once per scrape and can return samples for several metrics."""
        self._reads.append(read)

    def collect(self, queues: Collection[str] = ()) -> Iterator[Metric]:
        """Yields all metrics. The Prometheus registry calls this method."""
        found: defaultdict[str, list[Row]] = defaultdict(list)
        for read in self._reads:
            for family, values, number in measured(partial(read, queues)):
                found[family.name].append((values, number))
        for each in self._families:
            yield each.collect(found.get(each.name, ()))

    def scrape(self, queues: Collection[str] = ()) -> Scrape:
        """Returns a collector for a `prometheus_client` encoder. The queues in `queues` are reported individually,
        each with its own series. If `queues` is empty, the node chooses which queues to report."""
        return Scrape(self, self._process, queues)


@dataclass(frozen=True, slots=True)
class Scrape:
    """Collects the node metrics and the process metrics for one scrape."""

    metrics: Metrics
    process: ProcessCollector
    queues: Collection[str]

    def collect(self) -> Iterator[Metric]:
        yield from self.metrics.collect(self.queues)
        yield from self.process.collect()
