"""Invariants of cluster time and read leases."""

from mufakat_server.raft.core import election, leases
from mufakat_server.raft.core.types import Configuration, Entry, Index, Role, Term
from tests.simulation.invariants.observer import Observer
from tests.simulation.invariants.replica import Replica


class ClusterTimeMonotone(Observer):
    """Cluster time never decreases from one entry to the next."""

    section = "design: time; known bug 77"

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        log = node.core.log
        if first - 1 > log.compacted_index:
            time_ms = log.entry(first - 1).time_ms
        else:
            time_ms = log.snapshot.time_ms if log.snapshot.index == first - 1 else 0
        for entry in entries:
            if entry.time_ms < time_ms:
                self.fail(f"{node.id}: time falls from {time_ms} to {entry.time_ms} at {entry.index}")
            time_ms = entry.time_ms


class ClusterTimeStopsInPause(Observer):
    """Cluster time advances by at most an election timeout between two turns of a leader, however long it slept.

    Otherwise locks would expire while their owners cannot renew them. The cache's values must age, so it is exempt.
    """

    section = "design: time"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: The cluster time at the latest turn of each term's leader.
        self._times_ms: dict[Term, int] = {}

    def on_state(self, node: Replica) -> None:
        core = node.core
        if not node.leads or core.opens_late:
            return
        time_ms = core.cluster_time_ms(core.now_ms)
        step_ms = time_ms - self._times_ms.get(core.state.term, time_ms)
        self._times_ms[core.state.term] = time_ms
        if not 0 <= step_ms <= core.config.election_timeout_min_ms:
            self.fail(f"{node.id} advances cluster time by {step_ms} ms between two turns")


class LeaseStopsFirst(Observer):
    """A read lease expires on the holder's clock before the leader considers it expired on its own clock.

    Otherwise the leader could acknowledge a write while the holder still serves the old value. The check applies to
    the leader of the highest term, once that leader may release responses.
    """

    section = "design: the cache's coherence protocol; known bugs 69 and 70"

    def on_state(self, node: Replica) -> None:
        group, core = self.group, node.core
        if not core.config.lease_ms:
            return
        if core.state.role is Role.LEADER and core.state.term >= max(group.truth.leaders, default=0):
            for other in group.nodes.values():
                if other is not node and other.runs:
                    self._check(node, other)
            return
        leader = group.nodes.get(group.truth.leaders.get(max(group.truth.leaders, default=0), ""))
        if leader is not None and leader is not node and leader.runs and leader.leads:
            self._check(leader, node)

    def _check(self, leader: Replica, node: Replica) -> None:
        now_ms = node.now_ms()
        if not leases.is_valid(node.core, now_ms):
            return
        core, leader_ms = leader.core, leader.now_ms()
        if core.state.term != max(self.group.truth.leaders):
            return
        if leader_ms - core.now_ms > core.config.election_timeout_min_ms:
            # The leader has not noticed its pause or clock jump yet. It decides in its next turn, which is checked.
            return
        until_ms = core.leases.may_serve_until_ms(node.id)
        if leader_ms >= until_ms and leases.is_open(core):
            self.fail(f"{node.id} serves by its lease, {leader.id} takes it for ended {leader_ms - until_ms} ms ago")


class LeasesWithinAgreedDuration(Observer):
    """No lease of a leader's term has more time left than the next leader may find in the configuration. That is the
    committed or the latest configuration, because an uncommitted entry may or may not survive."""

    section = "design: the cache's coherence protocol"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: The end of the longest lease of each term, and the latest grant to each holder.
        self._until_ms: dict[Term, int] = {}
        self._seen: dict[tuple[Term, str], tuple[int, int]] = {}

    def on_state(self, node: Replica) -> None:
        core, term = node.core, node.core.state.term
        if not core.config.lease_ms or core.state.role is not Role.LEADER:
            return
        until_ms = max(self._until_ms.get(term, 0), core.leases.leader_until_ms)
        for holder, grant in core.leases._grants.items():
            if self._seen.get((term, holder)) != grant:
                self._seen[term, holder] = grant
                until_ms = max(until_ms, core.now_ms + grant[1])
        self._until_ms[term] = until_ms
        agreed_ms = min(core.configuration.lease_ms, core.configurations.at(core.log.commit_index).lease_ms)
        if (left_ms := until_ms - node.now_ms()) > agreed_ms:
            self.fail(f"a lease of {node.id} lasts {left_ms} ms more, but the next leader may wait {agreed_ms} ms")


class LeasesGranted(Observer):
    """A leader grants no read lease that outlasts its own lease, and none that lets a node lag for long.

    The leader's own lease ends one lease duration after the latest heartbeat round that a quorum acknowledged.
    After that, another leader may exist. The quorum is that of the configuration at the time of the grant. The
    grant stays valid if the configuration changes later in the same turn: the majorities of consecutive
    configurations overlap (thesis 4.1), so every new majority has a member that still supports this leader.

    The holder must have applied the leader's no-op. If it lacks a later entry, its lease must end within two lease
    durations (2L) after that entry's commit. Rules 1 and 6 of `raft.core.leases` promise this: the entry was
    committed after the heartbeat M, and the lease ends by M + 2L.

    So the limit applies to the end of the lease, and not to the time of the grant. After a pause of the leader, M is
    old. A node that lacks an old entry then gets the short rest of the 2L. No stale read follows:

    - If the node caches a value that the entry replaced, the entry is not released while the node has a lease, and
      that includes the new lease. If it was released after an earlier lease had expired, rule 5 forbids the grant.
    - Only the read of a missing key does not wait for a release. It waits until the removal is 3L old, and the lease
      has ended by then.
    """

    section = "design: the cache's coherence protocol; known bug 70"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: Latest grant seen: (leader, boot number, holder) -> (reply, duration).
        self._seen: dict[tuple[str, int, str], tuple[int, int]] = {}
        #: The configuration of each node at the previous check.
        self._configurations: dict[str, Configuration] = {}
        #: (node, boot number) -> [(local time, commit index)] for each increase of the commit index.
        self._commits: dict[tuple[str, int], list[tuple[int, Index]]] = {}

    def on_commit(self, node: Replica, before: Index, after: Index) -> None:
        self._commits.setdefault((node.id, node.boots), []).append((node.core.now_ms, after))

    def on_state(self, node: Replica) -> None:
        core = node.core
        if not core.config.lease_ms or core.state.role is not Role.LEADER:
            return
        now_ms = node.now_ms()
        is_own = now_ms >= core.leases.valid_until_ms and leases.is_valid(core, now_ms)
        if is_own and core.applied_index < core.term_start_index:
            self.fail(f"{node.id} serves by its own lease, and does not know yet what was answered before it led")
        is_changed = self._configurations.get(node.id) is not core.configuration
        self._configurations[node.id] = core.configuration
        for holder, grant in core.leases._grants.items():
            place = (node.id, node.boots, holder)
            if self._seen.get(place) == grant:
                continue
            self._seen[place] = grant
            # This grant is new, so it was made at the leader's current time.
            beyond_ms = core.now_ms + grant[1] - election.quorum_contact_ms(core) - core.config.lease_ms
            if beyond_ms > 0 and not is_changed:
                self.fail(f"{node.id} grants {holder} a lease that ends {beyond_ms} ms after its own")
            needed, progress = self._needed(node, core.now_ms + grant[1]), core.progress.get(holder)
            if progress is not None and progress.applied_index < needed:
                self.fail(f"{node.id} grants {holder} a lease, which has not applied {needed}")

    def _needed(self, node: Replica, until_ms: int) -> Index:
        """Returns the index that the holder of a lease that ends at `until_ms` must have applied."""
        core = node.core
        since_ms = until_ms - 2 * min(core.config.lease_ms, core.configurations.at(core.log.commit_index).lease_ms)
        commits = self._commits.get((node.id, node.boots), ())
        return max(core.term_start_index, *(index for at_ms, index in commits if at_ms <= since_ms), 0)
