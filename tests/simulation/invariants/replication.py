"""Invariants of log replication: the replies of followers, and the leader's view of their progress."""

from mufakat_server.raft.core.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    sequence_before,
)
from mufakat_server.raft.core.types import Role
from tests.simulation.invariants.observer import Observer
from tests.simulation.invariants.replica import Replica


class AckIsDurable(Observer):
    """A success reply confirms only entries that are durable and equal to the leader's (known bugs 3, 33)."""

    section = "paper 5.3, known bugs 3, 28 and 33"

    def on_sent(self, node: Replica, message: Message) -> None:
        kind = type(message)
        if kind is AppendEntriesReply:
            if not message.success:
                return
        elif kind is not InstallSnapshotReply:
            return
        disk = node.disk
        if disk.hard_state.term != message.term:
            # The node has durably moved to a later term. Its vote in that term took these entries into account.
            return
        if disk.last_index < message.match_index and not disk.holds(message.match_index, -1):
            self.fail(f"{node.id} vouches for {message.match_index} with {disk.last_index} on disk")
        leader = self.group.nodes[message.to]
        if leader.core is None or leader.core.state.term != message.term:
            return
        if leader.core.state.role is Role.LEADER:
            term = leader.core.log.term_at(message.match_index)
            if term is not None and not disk.holds(message.match_index, term):
                self.fail(f"{node.id} vouches for another entry {message.match_index} than {leader.id}'s")


class AcknowledgementsTruthful(Observer):
    """A leader counts a message as acknowledged only if the follower has really received it."""

    section = "thesis 6.4; answers to an earlier life of the leader"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: The highest sequence number that a node has received from a leader, by (term, node).
        self._read: dict[tuple[int, str], int] = {}

    def on_receive(self, node: Replica, message: Message) -> None:
        if isinstance(message, AppendEntries | InstallSnapshot):
            place = (message.term, node.id)
            self._read[place] = max(self._read.get(place, 0), message.sequence)

    def on_state(self, node: Replica) -> None:
        core = node.core
        if core.state.role is not Role.LEADER:
            return
        for peer, progress in core.progress.items():
            if progress.acked_sequence > self._read.get((core.state.term, peer), sequence_before(core.state.term)):
                self.fail(f"{node.id} believes that {peer} has answered {progress.acked_sequence}")


class DurableIndexTruthful(Observer):
    """The log index and the hard state that the core considers durable are really on disk."""

    section = "paper Figure 2; known bugs 4, 27 and 33"

    def __init__(self, group) -> None:
        super().__init__(group)
        self._checked: dict[str, tuple[int, int, int]] = {}

    def on_state(self, node: Replica) -> None:
        core, disk = node.core, node.disk
        index = core.log.durable_index
        # Check again when the core or the disk changes, because a queued write may overwrite durable entries.
        key = (index, disk.last_index, len(core._outstanding))
        if self._checked.get(node.id) != key:
            self._checked[node.id] = key
            term = core.log.term_at(index)
            if term is not None and not disk.holds(index, term):
                self.fail(f"{node.id} believes ({index}, {term}) durable; on disk: {disk.term_at(index)}")
        durable = core.durable_hard_state
        if durable != disk.hard_state:
            self.fail(f"{node.id} believes {durable} durable; on disk: {disk.hard_state}")


class MatchIndexTruthful(Observer):
    """A follower's disk has the entries up to its `match_index`, unless the follower has durably moved to a later
    term."""

    section = "paper 5.3 (matchIndex), known bug 28"
    trusts_disks = True

    def __init__(self, group) -> None:
        super().__init__(group)
        self._checked: dict[str, tuple[int, dict[str, int]]] = {}

    def on_state(self, node: Replica) -> None:
        core = node.core
        state = core.state
        if state.role is not Role.LEADER:
            return
        term, checked = self._checked.get(node.id, (0, {}))
        if term != state.term:
            checked = {}
            self._checked[node.id] = (state.term, checked)
        for peer, progress in core.progress.items():
            match = progress.match_index
            if match != checked.get(peer):
                checked[peer] = match
                self._check(node, peer, match)

    def _check(self, node: Replica, peer: str, match: int) -> None:
        log = node.core.log
        disk = self.group.nodes[peer].disk
        if disk.hard_state.term > node.core.state.term or match == 0:
            return
        if match > log.last_index:
            self.fail(f"{node.id} believes that {peer} holds {match}, beyond its own log")
        term = log.term_at(match)
        if term is not None and not disk.holds(match, term):
            self.fail(f"{node.id} believes that {peer} holds ({match}, {term}); its disk does not")


class ProgressSane(Observer):
    """For each peer of a leader, match_index < next_index <= last_index + 1."""

    section = "paper 5.3 (nextIndex), known bug 29"

    def on_state(self, node: Replica) -> None:
        core = node.core
        if core.state.role is not Role.LEADER:
            if core.progress:
                self.fail(f"{node.id} does not lead and keeps progress")
            return
        end = core.log.last_index + 1
        for peer, progress in core.progress.items():
            if not progress.match_index < progress.next_index <= end:
                self.fail(f"{node.id}: {peer} next {progress.next_index}, match {progress.match_index}, end {end}")


class InflightBounded(Observer):
    """The messages and bytes in flight to a follower stay within their limits (known bug 36)."""

    section = "known bug 36"

    def on_state(self, node: Replica) -> None:
        core = node.core
        if core.state.role is not Role.LEADER:
            return
        config = core.config
        for peer, progress in core.progress.items():
            if len(progress._inflight) > config.inflight_messages_max + config.inflight_awaited_max:
                self.fail(f"{node.id}: {progress.inflight_messages} messages on the way to {peer}")
            # The window is checked before sending, so one message may exceed it.
            beyond = max(config.append_bytes_max, 1_000)
            if progress.inflight_bytes > config.inflight_bytes_max + beyond or progress.inflight_bytes < 0:
                self.fail(f"{node.id}: {progress.inflight_bytes} bytes on the way to {peer}")


class SequencesRise(Observer):
    """The sequence numbers of a node's requests increase within one boot, so a reply identifies its request."""

    section = "thesis 6.4"

    def __init__(self, group) -> None:
        super().__init__(group)
        self._newest: dict[tuple[str, int, str], int] = {}

    def on_sent(self, node: Replica, message: Message) -> None:
        kind = type(message)
        if kind is not AppendEntries and kind is not InstallSnapshot and kind is not RequestVote:
            return
        place = (node.id, node.boots, message.to)
        newest = self._newest.get(place, 0)
        if message.sequence <= newest and kind is not RequestVote:
            self.fail(f"{node.id} sent sequence {message.sequence} to {message.to} after {newest}")
        self._newest[place] = max(message.sequence, newest)


class WritersSlowedBriefly(Observer):
    """A leader throttles writes for a lagging follower only for a bounded time. A group must make progress with its
    majority, even if one follower never catches up."""

    section = "docs/internals/design.md, Restart"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: By (leader, term): the followers that may have caused throttling and have not caught up since.
        self._helped: dict[tuple[str, int], set[str]] = {}
        #: By (leader, term): the number of throttling periods used, and the end of the last period. Each follower
        #: may use one period, which starts when that follower first blocks a write.
        self._times: dict[tuple[str, int], tuple[int, int]] = {}

    def on_writer_slowed(self, node: Replica) -> None:
        core = node.core
        leadership = node.id, core.state.term
        helped = self._helped.setdefault(leadership, set())
        helped |= self._behind(node)
        times, until_ms = self._times.get(leadership, (0, -1))
        if core.now_ms >= until_ms:
            times, until_ms = times + 1, core.now_ms + core.config.catch_up_slowing_ms
            self._times[leadership] = times, until_ms
        if times > len(core.progress):
            self.fail(f"{node.id} has refused writes {times} times as long as it may for one of {sorted(helped)}")

    def on_state(self, node: Replica) -> None:
        if node.core.state.role is not Role.LEADER:
            return
        leadership = node.id, node.core.state.term
        helped = self._helped.get(leadership)
        if helped and (caught_up := helped - self._behind(node)):
            helped -= caught_up
            times, until_ms = self._times[leadership]
            self._times[leadership] = max(0, times - len(caught_up)), until_ms

    # Within one turn, a follower can catch up and then fall behind again because of new commands.
    on_propose = on_state

    def _behind(self, node: Replica) -> set[str]:
        """Returns the followers that need a snapshot or lag by more than a quarter of `catch_up_bytes_max`."""
        core = node.core
        log, room = core.log, core.config.catch_up_bytes_max // 4
        return {
            peer
            for peer, progress in core.progress.items()
            if progress.match_index < log.compacted_index
            or log.counted_bytes(progress.match_index, log.last_index) > room
        }
