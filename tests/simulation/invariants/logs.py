"""Invariants of logs, and of committing and applying their entries."""

from typing import Any

from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, InstallSnapshot, Message
from mufakat_server.raft.core.quorum import quorum_size
from mufakat_server.raft.core.ready import ReadState
from mufakat_server.raft.core.types import Entry, EntryKind, Index, NodeId, Role, Term
from tests.simulation.invariants.observer import Observer
from tests.simulation.invariants.replica import Replica


class LogContiguous(Observer):
    """The indexes in a log have no gaps, and the terms never decrease."""

    section = "paper 5.3"

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        term = node.core.log.term_at(first - 1) or 0
        for offset, entry in enumerate(entries):
            if entry.index != first + offset:
                self.fail(f"{node.id} holds {entry.index} at {first + offset}")
            if entry.term < term:
                self.fail(f"{node.id}: term {entry.term} follows {term} at {entry.index}")
            term = entry.term
        if entries and term > node.core.state.term:
            self.fail(f"{node.id} in term {node.core.state.term} holds an entry of term {term}")


class LogMatching(Observer):
    """Two logs with an entry of the same index and term are identical up to that entry (Figure 3, Log Matching).

    For each (index, term), the check stores the entry and the term of the previous entry. It compares every newly
    appended entry with them. By induction, the whole prefixes are equal.
    """

    section = "paper 5.3"

    def __init__(self, group) -> None:
        super().__init__(group)
        self._known: dict[tuple[Index, Term], tuple[Term | None, Entry]] = {}

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        known = self._known
        before = node.core.log.term_at(first - 1)
        for entry in entries:
            found = known.get((entry.index, entry.term))
            if found is None:
                known[(entry.index, entry.term)] = (before, entry)
            elif found[1] is not entry and found[1] != entry:
                self.fail(f"{node.id} holds another entry ({entry.index}, {entry.term}) than the others")
            elif found[0] != before and found[0] is not None and before is not None:
                self.fail(f"{node.id} holds ({entry.index}, {entry.term}) behind term {before}, not {found[0]}")
            before = entry.term


class LeaderAppendOnly(Observer):
    """A leader never overwrites or deletes entries in its log (Figure 3, Leader Append-Only)."""

    section = "paper 5.3"

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        led_all_along = node.seen_role is Role.LEADER and node.leads and node.seen_term == node.core.state.term
        if replaced and led_all_along:
            self.fail(f"{node.id} replaced {replaced} entries from {first} while it led")


class FirstEntryIsNoop(Observer):
    """The first entry that a leader appends in its term is a no-op (paper 8), unless it creates the group."""

    section = "paper 8, known bug 39"

    def on_role(self, node: Replica, role: Role, term: Term) -> None:
        core = node.core
        if core.state.role is not Role.LEADER:
            return
        entry = core.log.entry(core.term_start_index)
        creates_group = entry.index == 1 and entry.kind is EntryKind.CONFIGURATION
        if not (entry.kind is EntryKind.NOOP or creates_group) or entry.term != core.state.term:
            self.fail(f"{node.id} began term {core.state.term} with {entry}")


class IndexesOrdered(Observer):
    """applied <= commit <= last and durable <= last. Only applied entries are compacted (known bug 32)."""

    section = "paper Figure 2, known bug 32"

    def on_state(self, node: Replica) -> None:
        core = node.core
        log = core.log
        last = log.last_index
        if not (
            core.applied_index <= log.applied_index <= log.commit_index <= last
            and log.durable_index <= log.submitted_index <= last
            and log.compacted_index <= log.applied_index
            and log.compacted_index <= log.snapshot.index
        ):
            self.fail(
                f"{node.id}: applied {core.applied_index}/{log.applied_index}, commit {log.commit_index}, "
                f"durable {log.durable_index}/{log.submitted_index}, last {last}, "
                f"compacted {log.compacted_index}/{log.snapshot.index}"
            )


class CommitMonotone(Observer):
    """The commit index of a running node never decreases."""

    section = "paper Figure 2 (commitIndex)"

    def on_commit(self, node: Replica, before: Index, after: Index) -> None:
        if after < before:
            self.fail(f"{node.id} fell from commit {before} to {after}")


class CommitOnDurableQuorum(Observer):
    """A leader commits an index only if it has the leader's term and is durable on a quorum of voters."""

    section = "paper 5.3, 5.4.2; known bugs 4 and 21"
    trusts_disks = True

    def on_commit(self, node: Replica, before: Index, after: Index) -> None:
        core = node.core
        if core.state.role is not Role.LEADER or core.log.term_at(after) != core.state.term:
            if core.state.role is Role.LEADER and node.seen_role is Role.LEADER:
                self.fail(f"{node.id} committed {after} by an entry of an earlier term")
            return
        # A configuration change may have been appended after the commit, in the same turn.
        latest = [configuration for _, configuration in core.configurations._history[-2:]]
        if not any(self._is_durable(one.voters, after, core.state.term) for one in latest):
            self.fail(f"{node.id} committed {after} without a quorum of durable copies of {latest}")

    def _is_durable(self, voters: tuple[NodeId, ...], index: Index, term: Term) -> bool:
        holders = sum(self.group.nodes[voter].disk.holds(index, term) for voter in voters)
        return bool(voters) and holders >= quorum_size(len(voters))


class CommittedNeverChanges(Observer):
    """All nodes commit the same entry at the same index."""

    section = "paper 5.4"

    def on_commit(self, node: Replica, before: Index, after: Index) -> None:
        log, known = node.core.log, self.group.truth.entries
        for index in range(max(before, log.compacted_index) + 1, after + 1):
            entry = log.entry(index)
            if known[index - 1] is not entry and known[index - 1] != entry:
                self.fail(f"{node.id} committed {entry} at {index}, others {known[index - 1]}")


class CommittedStaysDurable(Observer):
    """A node that acknowledged a committed entry still has it after a restart (known bugs 53, 62)."""

    section = "paper 5.4, known bugs 53 and 57"
    trusts_disks = True

    def __init__(self, group) -> None:
        super().__init__(group)
        #: Index and term of the last entry that each node acknowledged.
        self._vouched: dict[str, tuple[Index, Term]] = {}

    def on_sent(self, node: Replica, message: Message) -> None:
        if type(message) is AppendEntriesReply and message.success:
            term = node.disk.term_at(message.match_index)
            if term is not None:
                self._vouched[node.id] = (message.match_index, term)

    def on_start(self, node: Replica) -> None:
        index, term = self._vouched.get(node.id, (0, 0))
        known = self.group.truth.entries
        if not 0 < index <= len(known) or known[index - 1].term != term:
            return
        if not node.disk.holds(index, term):
            self.fail(f"{node.id} restarted without ({index}, {term}), for which it had vouched")


class FollowerCommitVerified(Observer):
    """A follower's commit index never exceeds the highest one that it received from a leader (known bugs 24, 25)."""

    section = "paper Figure 2 (AppendEntries, step 5); known bugs 24 and 25"

    def __init__(self, group) -> None:
        super().__init__(group)
        self._told: dict[str, Index] = {}

    def on_receive(self, node: Replica, message: Message) -> None:
        if type(message) is AppendEntries:
            self._told[node.id] = max(self._told.get(node.id, 0), message.leader_commit)
        elif type(message) is InstallSnapshot:
            self._told[node.id] = max(self._told.get(node.id, 0), message.snapshot.index)

    def on_commit(self, node: Replica, before: Index, after: Index) -> None:
        core = node.core
        if core.state.role is Role.LEADER or node.seen_role is Role.LEADER:
            return
        if after > max(self._told.get(node.id, 0), core.log.snapshot.index):
            self.fail(f"{node.id} committed {after}, which no leader told it")


class AppliedInOrder(Observer):
    """A node applies exactly the committed entries, in order, each once (Figure 3, State Machine Safety)."""

    section = "paper 5.4.3"

    def on_applied(self, node: Replica, entry: Entry, result: Any) -> None:
        known = self.group.truth.entries
        if entry.index > node.core.log.commit_index:
            self.fail(f"{node.id} applied {entry.index}, which is not committed")
        if known[entry.index - 1] is not entry and known[entry.index - 1] != entry:
            self.fail(f"{node.id} applied {entry}, others {known[entry.index - 1]}")


class ReadIndexFresh(Observer):
    """A read index covers all entries that any node had committed when the read began."""

    section = "thesis 6.4; known bugs 66 and 67"

    def on_read_state(self, node: Replica, state: ReadState, floor: Index) -> None:
        if 0 < state.index < floor:
            self.fail(f"{node.id} may read at {state.index}, but {floor} was committed before it asked")


class UncommittedTailBounded(Observer):
    """A leader counts its uncommitted bytes correctly, which it needs to limit them (known bug 35). `Replica`
    checks the limit itself."""

    section = "known bug 35"

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        self._check(node)

    def on_commit(self, node: Replica, before: Index, after: Index) -> None:
        self._check(node)

    def _check(self, node: Replica) -> None:
        core = node.core
        if core.state.role is not Role.LEADER:
            return
        log = core.log
        tail = log._entries[log.commit_index - log.compacted_index :]
        size = sum([len(entry.data) for entry in tail])
        if size != core.uncommitted_bytes:
            self.fail(f"{node.id} counts {core.uncommitted_bytes} uncommitted bytes, there are {size}")
