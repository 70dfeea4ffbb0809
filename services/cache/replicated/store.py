"""Defines `LineStore`, the whole state of the cache, and the queries that read it.

The store has the cache lines (keys with their values) and their indexes: LRU order, deadlines, byte count and tags.
Each line has a *directory*: its *holders* (the nodes that may cache it) and their MESI cache coherence states.
Lines are immutable, so a copy of the references is a point-in-time snapshot.

The rules are functions over the store, in the other modules of this folder (`machine` lists them). Code outside this
folder only reads the store, except for `precomputed`.
"""

from collections.abc import Mapping
from itertools import islice
from math import inf

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.events import Topic
from mufakat_server.services.base.replicated.limits import Limits

from .admission import Admission, counted
from .commands import Offsets
from .directory import Directories, State
from .eviction_policies import LEGACY_CATEGORIES, VOLATILE_FIRST
from .large_commit_state import LargeCommitState
from .limits import LIMITS, TAG_OVERHEAD_BYTES
from .line import Line, Statistics, Transition
from .precomputed import Precomputed
from .sharers import Sharers
from .subscriptions import Subscriptions
from .tables.checksum_order import ChecksumOrder
from .tables.deadlines import Deadlines
from .tables.fill_leases import FillLease, FillLeases
from .tables.kept_replies import KeptReplies
from .tables.lru_order import RecentLines
from .tables.removals import Removals
from .tables.scripts import Scripts
from .tables.sender_results import SenderResults
from .tables.tags import Tags
from .uploads import Uploads

#: Event topic: a list of consecutive `Transition`s.
TRANSITION_TOPIC = Topic[list[Transition]]("cache.line")

BARRIER_TOPIC = Topic["BarrierEvent"]("cache.barrier")
#: `(index, nodes that may have cached lines)`. The response to this entry must wait for these nodes.
BarrierEvent = tuple[int, tuple[str, ...]]

#: Event topic: a key whose fill lease (a caller's right to compute the missing value) has ended, for any reason.
LEASE_ENDED_TOPIC = Topic[str]("cache.lease")

#: Event topic: a `FillLease` that was granted. A retried request can be granted the same lease again.
LEASE_GRANTED_TOPIC = Topic[FillLease]("cache.lease_told")

#: Event topic: the token of a fill lease that has expired. `LEASE_ENDED_TOPIC` follows.
LEASE_EXPIRED_TOPIC = Topic[int]("cache.lease_expired")

#: Event topic: a key whose fill lease has a new expiry time.
LEASE_RENEWED_TOPIC = Topic[str]("cache.lease_renewed")


class LineStore:
    """Stores the cache lines and the fill leases of missing keys."""

    # Log version 0 has other values for these four (`services.compat.cache`).
    #: These two decide how many bytes each line, and each distinct tag, counts against the limit `bytes_max`.
    lines_class = RecentLines
    tag_bytes = TAG_OVERHEAD_BYTES
    #: Whether the number of evictions per entry is limited.
    limits_evictions = True
    #: Whether an entry with a small command frees fewer dead lines.
    sweeps_by_command = True

    def __init__(self, **limits: int) -> None:
        """`limits` is only for tests. Real limits come from the log, so that all replicas agree."""
        self.limits = Limits(LIMITS)
        self.limits.set(limits.items())
        self.in_force = self.limits.in_force
        self.lines = self.lines_class()
        self.pinned, self.field_deadlines = self.lines.pinned, self.lines.field_deadlines
        #: `is_policy_set`: an admin has chosen the policy. Otherwise a new log version may change it.
        self.policy, self.is_policy_set = VOLATILE_FIRST, False
        self.admission = Admission(self.lines.usage)
        #: The first log index of the write for which eviction is making room, or 0. Its lines are evicted last.
        self.spared_from = 0
        #: All keys, sorted by name and by checksum.
        self.keys: SortedSet[str] = SortedSet()
        self.by_checksum = ChecksumOrder()
        #: Evictions and line changes that remain for the current entry. Before log version 8, line changes are
        #: unlimited.
        self.evictable: float = 0
        self.line_changes_left: float = inf
        #: `is_spent`: the entry has used up its evictions or line changes. `net_added`: lines added minus lines
        #: evicted.
        self.is_spent, self.net_added = False, 0
        self.directories = Directories()
        self.sharers = Sharers()
        self.deadlines = Deadlines()
        #: `(expires_at, key)` of the locks whose bucket in `deadlines` came due early, because of an outage.
        self.late_locks: SortedSet[tuple[int, str]] = SortedSet()
        #: The total duration of all outages, and the clocks by which the next one is measured (`SetClocks`).
        self.outages_ms = 0
        self.offsets: dict[str, Offsets] = {}
        self.tags = Tags()
        self.fill_leases = FillLeases()
        self.sender_results = SenderResults()
        self.removals = Removals()
        self.uploads = Uploads()
        self.replies = KeptReplies()
        #: Log index -> key -> the result of its edit. The leader adds and removes these. They are not replicated.
        self.precomputed: dict[int, dict[str, Precomputed]] = {}
        self.set_large(None)
        self.scripts = Scripts()
        self.subscriptions = Subscriptions()
        #: The flags of the last `SetKeyEvents`.
        self.key_events = ""
        #: Cluster time of the last entry, milliseconds.
        self.time_ms = 0
        self.evicted = 0
        self.expired = 0

    def set_large(self, large: LargeCommitState | None) -> None:
        self.large = large
        #: True while the large commit is undecided. Lines are then neither evicted nor swept for their expiry.
        self.is_frozen = large is not None and not large.progress.is_decided
        #: The keys whose line is outdated, because the decided large commit has changed them. Readers must wait.
        self.unsettled: Mapping[str, object] = {} if large is None or self.is_frozen else large.changes

    # Queries

    def row(self, key: str) -> Line | None:
        """Returns the line of `key`, even if it is dead."""
        return self.lines.parts[hash(key) & PART_MASK].get(key) or self.pinned.get(key)

    def line(self, key: str) -> Line | None:
        """Returns the line of `key` as of the last applied entry, unless it is missing, expired or invalidated."""
        line = self.lines.parts[hash(key) & PART_MASK].get(key) or self.pinned.get(key)
        if line is None:
            return None
        if line.expires_at is not None and line.expires_at <= self.time_ms + self.outages_ms * (not line.is_lock):
            return None
        if line.tags and self.tags.is_dead(line):
            return None
        return line

    def line_at(self, key: str, time_ms: float = -inf) -> Line | None:
        """Works like `line`, but checks the expiry against the cluster time `time_ms`. By default, ignores it."""
        line = self.lines.parts[hash(key) & PART_MASK].get(key) or self.pinned.get(key)
        if line is None or (line.expires_at is not None and not self.is_live(line, time_ms)):
            return None
        return None if line.tags and self.tags.is_dead(line) else line

    def deadline_of(self, line: Line) -> int | None:
        """Returns the cluster time at which the line expires, or None."""
        return line.expires_at if line.expires_at is None or line.is_lock else line.expires_at - self.outages_ms

    def is_live(self, line: Line, time_ms: float) -> bool:
        """Returns True if the line has not expired at this cluster time. Hot paths inline this check."""
        return line.expires_at is None or line.expires_at > time_ms + self.outages_ms * (not line.is_lock)

    def has_invalidated_lines(self) -> bool:
        """Returns whether lines with an invalidated tag are not freed yet. They have had no `Transition` so far."""
        return bool(self.tags.to_sweep)

    def has(self, key: str) -> bool:
        """Returns whether `key` has a line, even a dead or unsettled one. Their reads must go through the log."""
        return self.row(key) is not None or key in self.unsettled

    def is_pinned(self, key: str) -> bool:
        return key in self.pinned

    def lease_token(self, key: str) -> int | None:
        lease = self.fill_lease(key)
        return None if lease is None else lease.token

    def page(self, prefix: str, after: str, count: int) -> list[str]:
        """Returns the first `count` sorted keys that have `prefix` and follow `after`. May include dead lines."""
        return list(islice(self.keys.begins_with(prefix, after), count))

    def count_between(self, first: str, end: str) -> int:
        """Counts the keys from `first` up to `end`. May include dead lines."""
        return self.keys.rank(end) - self.keys.rank(first)

    def expiring(self, database: int, now_ms: int) -> tuple[int, int]:
        """Counts the lines with an expiry in a Redis database, even dead ones. Also returns their mean TTL."""
        return self.lines.expiring.of(database, now_ms, self.outages_ms)

    def fill_lease(self, key: str) -> FillLease | None:
        return self.fill_leases.of(key, self.time_ms)

    @property
    def announced_tags(self) -> Mapping[str, int]:
        """The key tags that running fills have announced."""
        return self.fill_leases.announced

    def filling_keys(self) -> list[str]:
        """Returns the keys that have a fill lease. May include expired leases."""
        return [*self.fill_leases.by_key]

    def fill_leases_of(self, asker: str) -> list[FillLease]:
        """Returns the fill leases that `asker` (the id of a node's process) has now. Scans all leases."""
        return [lease for lease in self.fill_leases.by_key.values() if lease.grant_index_of(asker) is not None]

    def count_by_state(self, node: str) -> dict[State, int]:
        return self.directories.count_by_state(node)

    def statistics(self) -> Statistics:
        tags, leases = len(self.tags), len(self.fill_leases)
        counted_bytes = self.lines.bytes + self.tag_bytes * tags
        return Statistics(self.lines.length, counted_bytes, self.evicted, self.expired, tags, leases)

    def expiry_of(self, line: Line) -> tuple[int | None, int | None]:
        """Returns the line's expiry in cluster time and as a date."""
        return (None, None) if line.expires_at is None else (self.deadline_of(line), line.expiry_date_ms)

    def may_have_existed(self, key: str, after_index: int) -> bool:
        """Returns whether a missing key may have been written after this log index."""
        return self.removals.may_have_existed(key, after_index)

    def is_protected(self, line: Line) -> bool:
        """Returns True if the policy never evicts this stored line."""
        return self.policy.protects[self.lines.category_of(line)]

    def count_evictable_legacy(self) -> int:
        """Counts the legacy lines that the cache may evict because no admin has chosen a policy."""
        return 0 if self.is_policy_set else sum([self.lines.usage.lines[each] for each in LEGACY_CATEGORIES])

    def protected_usage(self) -> tuple[int, int]:
        """Returns the number and the bytes of the lines that the policy never evicts."""
        return counted(self.lines.usage.total(self.policy.protects), self.tags.live_count)

    def bytes_max(self) -> int:
        """Returns the limit `bytes_max`, or the room of the group if that is smaller."""
        room, limit = self.limits.room, self.in_force["bytes_max"]
        return limit if room is None else min(limit, *room)

    def protected_quota(self, limit: str) -> int:
        return self.policy.quota(self.in_force[limit])
