"""Invariants of terms, votes and leaders."""

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.messages import Message, RequestVote, RequestVoteReply
from mufakat_server.raft.core.quorum import quorum_size
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, HardState, Index, NodeId, Role, Term
from tests.simulation.invariants.durable import Durable
from tests.simulation.invariants.observer import Observer
from tests.simulation.invariants.replica import Replica

#: Number of recent committed entries that `LeaderCompleteness` checks.
RECENT = 40


class ElectionSafety(Observer):
    """At most one leader can be elected in a term (paper Figure 3, Election Safety)."""

    section = "paper 5.2"

    def on_role(self, node: Replica, role: Role, term: Term) -> None:
        state = node.core.state
        if state.role is not Role.LEADER:
            return
        known = self.group.truth.leaders.setdefault(state.term, node.id)
        if known != node.id:
            self.fail(f"{known} and {node.id} both lead term {state.term}")


class LeaderCompleteness(Observer):
    """An entry committed in a term is in the log of the leaders of all later terms (Figure 3, Leader Completeness).

    The relevant term is the term of the commit, not the term of the entry. A candidate may win late, after a leader
    of a later term has already committed entries. That candidate may lack these entries, but it cannot commit
    anything itself (seed 4244).
    """

    section = "paper 5.4"

    def on_role(self, node: Replica, role: Role, term: Term) -> None:
        core, truth = node.core, self.group.truth
        if core.state.role is not Role.LEADER:
            return
        recent = zip(truth.entries[-RECENT:], truth.commit_terms[-RECENT:], strict=True)
        for entry, commit_term in reversed(tuple(recent)):
            if commit_term >= core.state.term:
                continue
            if entry.index <= core.log.compacted_index:
                return
            if core.log.term_at(entry.index) != entry.term:
                self.fail(f"{node.id} leads term {core.state.term} without committed {entry.index}")


class LeaderWonDurableVotes(Observer):
    """A quorum has durably stored its votes for the leader, so election safety survives crashes."""

    section = "paper 5.2, known bug 16"
    trusts_disks = True

    def on_role(self, node: Replica, role: Role, term: Term) -> None:
        core = node.core
        state = core.state
        if state.role is not Role.LEADER or role is Role.LEADER:
            return
        votes = 0
        for voter in core.configuration.voters:
            hard_state = self.group.nodes[voter].disk.hard_state
            # A voter with a later term may have voted for this node before its term increased.
            if hard_state.term > state.term or (hard_state.term == state.term and hard_state.vote == node.id):
                votes += 1
        if votes < quorum_size(len(core.configuration.voters)):
            self.fail(f"{node.id} leads term {state.term} with {votes} durable votes")


class OneGrantedVote(Observer):
    """A node grants its vote to at most one candidate per term. The check looks at the messages that it sends."""

    section = "paper 5.2"

    def __init__(self, group) -> None:
        super().__init__(group)
        self._granted: dict[tuple[NodeId, Term], NodeId] = {}

    def on_sent(self, node: Replica, message: Message) -> None:
        if type(message) is not RequestVoteReply or message.pre_vote or not message.granted:
            return
        known = self._granted.setdefault((node.id, message.term), message.to)
        if known != message.to:
            self.fail(f"{node.id} granted {known} and {message.to} its vote in term {message.term}")


class OneDurableVote(Observer):
    """A node's durable vote in a term never changes, even after a crash."""

    section = "paper 5.2, known bug 1"
    trusts_disks = True

    def __init__(self, group) -> None:
        super().__init__(group)
        self._votes: dict[tuple[NodeId, Term], NodeId] = {}

    def on_durable(self, node: Replica, persist: Persist) -> None:
        if persist.hard_state is None or not persist.hard_state.vote:
            return
        self._check(node, persist.hard_state)

    def on_start(self, node: Replica) -> None:
        hard_state = node.disk.hard_state
        if hard_state.vote or (node.id, hard_state.term) in self._votes:
            self._check(node, hard_state)

    def _check(self, node: Replica, hard_state: HardState) -> None:
        known = self._votes.setdefault((node.id, hard_state.term), hard_state.vote)
        if known != hard_state.vote:
            self.fail(f"{node.id} voted for {known} and {hard_state.vote} in term {hard_state.term}")


class VoteLogUpToDate(Observer):
    """A vote goes only to a candidate whose log is at least as up-to-date as the voter's durable log."""

    section = "paper 5.4.1"

    def __init__(self, group) -> None:
        super().__init__(group)
        self._asked: dict[tuple[NodeId, int, bool], tuple[int, int]] = {}

    def on_sent(self, node: Replica, message: Message) -> None:
        kind = type(message)
        if kind is RequestVote:
            place = (message.last_log_term, message.last_log_index)
            self._asked[(node.id, message.term, message.pre_vote)] = place
        elif kind is RequestVoteReply and message.granted and not message.pre_vote:
            disk = node.disk
            if disk.hard_state.term != message.term:
                return
            asked = self._asked[(message.to, message.term, False)]
            own = self._last_before(disk, message.term)
            if asked < own:
                self.fail(f"{node.id} with {own} voted for {message.to} with {asked}")

    def _last_before(self, disk: Durable, term: Term) -> tuple[Term, Index]:
        """Returns the last log position at the time of the vote. Entries of `term` were appended later."""
        for entry in reversed(disk.entries):
            if entry.term < term:
                return (entry.term, entry.index)
        index = disk.base_index
        return (disk.term_at(index) or 0, index) if (disk.term_at(index) or 0) < term else (0, 0)


class TermsNeverFall(Observer):
    """The current term never decreases, and a restarted node has at least its durable term (Figure 2, State)."""

    section = "paper 5.1"
    trusts_disks = True

    def __init__(self, group) -> None:
        super().__init__(group)
        self._promised: dict[str, Term] = {}

    def on_role(self, node: Replica, role: Role, term: Term) -> None:
        if node.core.state.term < term:
            self.fail(f"{node.id} fell from term {term} to {node.core.state.term}")

    def on_durable(self, node: Replica, persist) -> None:
        self._promised[node.id] = max(self._promised.get(node.id, 0), node.disk.hard_state.term)

    def on_start(self, node: Replica) -> None:
        if node.core.state.term < self._promised.get(node.id, 0):
            self.fail(f"{node.id} restarted in term {node.core.state.term}, behind what it had written")


class TermDurableBeforeMessage(Observer):
    """A node sends a message only after its term and vote are durable (Figure 2: "updated on stable storage before
    responding to RPCs"). Pre-votes are exempt, because they are not binding."""

    section = "paper Figure 2, known bugs 1 and 3"

    def on_sent(self, node: Replica, message: Message) -> None:
        kind = type(message)
        voting = kind is RequestVote or kind is RequestVoteReply
        if voting and message.pre_vote:
            return
        durable = node.disk.hard_state
        if durable.term < message.term:
            self.fail(f"{node.id} sent {message} while term {durable.term} is on disk")
        if not voting or durable.term > message.term:
            return
        if kind is RequestVote and durable.vote != node.id:
            self.fail(f"{node.id} campaigns without its own durable vote")
        if kind is RequestVoteReply and message.granted and durable.vote != message.to:
            self.fail(f"{node.id} granted a vote that is not on its disk")


class NoElectionOnBusyHost(Observer):
    """Pauses and slow nodes alone neither start an election nor make a leader step down. A pre-vote may fail."""

    section = "design: timeouts"

    def on_role(self, node: Replica, role: Role, term: Term) -> None:
        state = node.core.state
        if self.group.must_keep_leader and (role is Role.LEADER or state.term != term):
            self.fail(f"{node.id} was {role.name} in term {term}, and is {state.role.name} in term {state.term}")


class TimeoutsWithinBounds(Observer):
    """The election timeout stays between the configured value and its limit. Without a limit, it never changes."""

    section = "design: timeouts"

    def on_state(self, node: Replica) -> None:
        config, timeout_ms = node.core.config, node.core.timeouts.max_ms
        if not config.election_timeout_max_ms <= timeout_ms <= _limit_ms(config):
            self.fail(f"{node.id} has an election timeout of {timeout_ms} ms")


class LeaderKeepsQuorumContact(Observer):
    """A leader steps down if no quorum has acknowledged it for an election timeout (CheckQuorum)."""

    section = "thesis 6.2, known bug 15"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: Each node's configuration and the local time of its adoption. A new configuration has a different quorum.
        self._since: dict[str, tuple[Configuration, int]] = {}
        #: Each node's longest timeout of the last two heartbeats, and the latest time at which it had that timeout.
        self._timeouts: dict[str, tuple[int, int]] = {}

    def on_state(self, node: Replica) -> None:
        core = node.core
        config = core.config
        if core.state.role is not Role.LEADER or not config.check_quorum:
            return
        timeout_ms, seen_ms = self._timeouts.get(node.id, (0, 0))
        if core.timeouts.max_ms >= timeout_ms or core.now_ms - seen_ms > 2 * config.heartbeat_ms:
            timeout_ms, _ = self._timeouts[node.id] = core.timeouts.max_ms, core.now_ms
        known = self._since.get(node.id)
        if known is None or known[0] is not core.configuration:
            known = self._since[node.id] = (core.configuration, core.now_ms)
        if core.now_ms - known[1] <= 2 * config.heartbeat_ms:
            return
        voters = core.configuration.voters
        contacts = [core.now_ms if voter == node.id else core.progress[voter].acked_sent_ms for voter in voters]
        contacts.sort(reverse=True)
        silent_ms = node.awake_ms(contacts[len(voters) // 2])
        # The leader checks its quorum at least once per heartbeat.
        if silent_ms > timeout_ms + 2 * config.heartbeat_ms:
            self.fail(f"{node.id} leads without a quorum for {silent_ms} ms")


class LeaderDiskAnswers(Observer):
    """A leader steps down if its disk does not complete a write for a long time (known bug 38)."""

    section = "known bug 38"

    def on_state(self, node: Replica) -> None:
        core = node.core
        since_ms = core.oldest_persist_ms
        if core.state.role is not Role.LEADER or since_ms is None:
            return
        waited_ms = node.awake_ms(since_ms)
        # The leader checks at each heartbeat. The guarantee is two timeouts, but this bound is tighter.
        if waited_ms > _limit_ms(core.config) + core.config.election_timeout_max_ms // 2:
            self.fail(f"{node.id} leads though its disk has not answered for {waited_ms} ms")


class TransferEnds(Observer):
    """A leadership transfer ends within an election timeout, and also when the node stops leading (known bug 19)."""

    section = "thesis 3.10, known bug 19"

    def on_state(self, node: Replica) -> None:
        core = node.core
        if not core.transfer.to:
            return
        if core.state.role is not Role.LEADER:
            self.fail(f"{node.id} does not lead and still hands over")
        late_ms = core.now_ms - core.transfer.deadline_ms
        if late_ms > 2 * core.config.heartbeat_ms:
            self.fail(f"{node.id} has been handing over for {late_ms} ms too long")


def _limit_ms(config: CoreConfig) -> int:
    return max(config.election_timeout_max_ms, config.election_timeout_limit_ms)
