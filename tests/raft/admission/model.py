"""A group of real Raft cores with the real admission rules, small enough to be copied for each branch of a search.

One step delivers the messages in flight, completes the pending writes, or advances the time. A fault can occur
between any two steps. Each leader appends one command. The invariants are checked after every step, and the
liveness of elections whenever the group has settled.
"""

from contextlib import suppress

from msgspec.structs import replace

from mufakat_server.raft.admission import answers, trust
from mufakat_server.raft.admission.applicant import Applicant, JoinSettings
from mufakat_server.raft.admission.messages import ADMITTED, JoinReply
from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core import founding, messages
from mufakat_server.raft.core.admission_state import FOUNDED_SUFFIX, AdmissionState, is_founded
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.quorum import quorum_size
from mufakat_server.raft.core.types import Configuration, EntryKind, HardState, SnapshotMeta
from mufakat_server.raft.group.membership import configuration_after
from mufakat_server.raft.state_machine import FIRST_VERSION
from tests.raft.core.replica import Disk, Replica

REPLIES = (messages.AppendEntriesReply, messages.RequestVoteReply, messages.InstallSnapshotReply)
ROUND_MS = 500
TIMES = {"heartbeat_ms": ROUND_MS, "election_timeout_min_ms": 2 * ROUND_MS, "election_timeout_max_ms": 4 * ROUND_MS}
#: The group has settled if nothing changes for this long. It exceeds an election and a leaderless node's wait.
QUIET_MS = 7 * ROUND_MS
CHANGES_MAX = 500


class Broken(AssertionError):
    """An invariant does not hold."""


class SmallRandom:
    """Replaces `Random`, whose state takes too long to copy."""

    def __init__(self, seed):
        self.state = seed

    def random(self):
        self.state = self.state * 75 % 65_537
        return self.state / 65_537

    def randint(self, low, high):
        return low + int(self.random() * (high - low + 1))


class Node(Replica):
    def __init__(self, id, ids, bootstrap):
        founders = {each: f"{each}:1" for each in ids}
        self.settings = JoinSettings(address=founders[id], founders=founders, bootstrap=bootstrap, joins_itself=True)
        self.id, self.serial, self.is_cut = id, 0, False
        self.new_disk(Disk())
        super().__init__(id, Configuration(tuple(ids)), now_ms=0, **TIMES)
        self.disk_holds = True

    def new_disk(self, disk):
        self.disk, self.admission = disk, AdmissionState(self.new_incarnation())
        #: The committed entries that this disk has stored.
        self.kept = set()
        self.has_evidence = False

    def new_incarnation(self):
        self.serial += 1
        return f"{self.id}{self.serial}"

    def new_group_id(self, kind="g"):
        return f"{kind}{self.new_incarnation():0>14}-0000{FOUNDED_SUFFIX}"

    def start(self):
        super().start()
        core = self.core
        core.random = SmallRandom(ord(self.id) ** 3)
        core.admission = self.admission = AdmissionState(self.admission.incarnation, joining=self.admission.joining)
        self.applicant = Applicant(
            core, self.settings, new_group_id=self.new_group_id, new_incarnation=self.new_incarnation
        )
        self.runs, self.takes_part = True, self.disk.hard_state != HardState()

    @property
    def claims(self):
        return self.id, self.admission.incarnation, trust.reported_group_id(self.core)

    @property
    def entries(self):
        log = self.core.log
        return [log.entry(index) for index in range(log.first_index, log.last_index + 1)]

    @property
    def has_data(self):
        return bool(self.core.log.snapshot.index) or any(each.kind is EntryKind.COMMAND for each in self.entries)

    @property
    def state(self):
        """Leaves out the timers, so that a search can recognize a state that it has seen."""
        log, admission = self.core.log, self.admission
        stored = [(each.term, each.data) for each in self.disk.entries]
        disk = (admission.incarnation, admission.joining, self.has_evidence, self.disk.hard_state, self.disk.snapshot)
        memory = (self.term, self.leads, self.core.state.leader, log.last_index, log.commit_index)
        flags = (self.takes_part, admission.may_found, admission.is_admitted)
        return *disk, *stored, self.is_cut, self.runs and (memory, flags)


class Model:
    """The nodes have MUFAKAT_REPLACE_EMPTY, and need no operator. A fault names one or more nodes, such as "ab"."""

    def __init__(self, ids, bootstrap):
        self.nodes = {id: Node(id, ids, bootstrap) for id in ids}
        self.now_ms = 0
        self.flights = []
        #: The entries by group identity and index.
        self.committed = {}

    @property
    def state(self):
        return tuple(node.state for node in self.nodes.values())

    @property
    def running(self):
        return [node for node in self.nodes.values() if node.runs]

    def is_complete(self):
        """Returns True if all running nodes are voters of one group, and have committed the same commands."""
        ends = {(node.core.configuration, node.core.log.commit_index) for node in self.running}
        return len(ends) == 1 and all(n.commands and n.core.is_voter and n.applicant.is_bound for n in self.running)

    # Faults

    def stop(self, ids):
        for id in ids:
            self.nodes[id].runs = False

    def start(self, ids):
        for id in ids:
            self.nodes[id].start()

    def cut(self, ids):
        """Moves the nodes to the other side of the partition."""
        for id in ids:
            self.nodes[id].is_cut = not self.nodes[id].is_cut

    def wipe(self, ids):
        for id in ids:
            self.nodes[id].new_disk(Disk())
        self.start(ids)

    def recover(self, ids):
        """Writes the disks as `mufakat recover` does for one node, and `mufakat restore` for several."""
        first = self.nodes[ids[0]]
        members = Configuration(tuple(ids), group_id=first.new_group_id("r"))
        snapshot = SnapshotMeta(first.core.log.last_index + 100, first.core.log.last_term or 1, 0, members)
        for id in ids:
            self.nodes[id].new_disk(Disk(HardState(first.term or 1), snapshot=snapshot))
        self.start(ids)

    def stop_before_first_write(self, ids):
        """Lets the nodes reply to the founders of a new group, and stops them while their disks are still empty."""
        self._step()
        self.stop(ids)
        assert all(node.admission.may_found and node.disk.hard_state == HardState() for node in self.nodes.values())

    def heal(self):
        """Returns False if no node was cut off or stopped."""
        before = self.state
        self.cut([id for id, node in self.nodes.items() if node.is_cut])
        self.start([id for id, node in self.nodes.items() if not node.runs])
        return self.state != before

    # Running

    def changes(self):
        """Runs until the group has settled, and yields after each step that changes the state."""
        state, changed_ms, count = self.state, self.now_ms, 0
        while self.now_ms - changed_ms <= QUIET_MS or self.flights:
            self._step()
            if state != (state := self.state):
                changed_ms, count = self.now_ms, count + 1
                self._check()
                if count > CHANGES_MAX:
                    raise Broken("the group does not settle")
                yield
        for is_cut in (False, True):
            _check_election([node for node in self.running if node.is_cut == is_cut])

    def settle(self):
        for _ in self.changes():
            pass

    def _step(self):
        if writing := [node for node in self.running if node.writes_waiting]:
            for node in writing:
                self._send(node.sync())
        elif self.flights:
            flights, self.flights = self.flights, []
            for flight in flights:
                self._deliver(*flight)
        else:
            self.now_ms += ROUND_MS
            for node in self.nodes.values():
                node.now_ms = self.now_ms
            for node in self.running:
                self._tick(node)

    def _send(self, node):
        for message in node.sent():
            is_vote = isinstance(message, messages.RequestVoteReply) and message.granted and not message.pre_vote
            if is_vote and node.has_evidence and self._would_create(message.to, message.term):
                raise Broken(f"{node.id} has seen evidence, and helps to create a group")
            self.flights.append((message, node.claims))

    def _would_create(self, id, term):
        return self.nodes[id].term == term and not self.nodes[id].core.log.last_index

    def _reaches(self, sender, to):
        return self.nodes[to].runs and self.nodes[to].is_cut == self.nodes[sender].is_cut

    def _deliver(self, message, claims):
        node, sender = self.nodes[message.to], self.nodes[message.sender]
        accepts = trust.does_reply_count if isinstance(message, REPLIES) else trust.is_request_accepted
        arrives = self._reaches(sender.id, node.id) and node.takes_part and accepts(node.core, *claims)
        if isinstance(message, messages.InstallSnapshot) and sender.runs:
            sender.core.snapshot_sent(node.id, delivered=arrives, now_ms=self.now_ms)
        if arrives:
            trust.meet(node.core, *claims, message)
            self._send(node.receive(message))
            if node.has_evidence and node.leads and node.core.term_start_index == 1 and node.writes_waiting:
                raise Broken(f"{node.id} has seen evidence, and creates a group")

    def _tick(self, node):
        if node.takes_part:
            node.pass_ms(0)
        command = f"{node.admission.incarnation} {node.term}".encode()
        if node.leads and all(each.data != command for each in node.entries):
            with suppress(ProposalRefused):
                node.propose(command)
        if node.applicant.must_ask(self.now_ms):
            peers = [node.id] if node.leads else [id for id, _ in node.applicant.peers if self._reaches(node.id, id)]
            start = node.applicant.on_replies({id: self._answer(self.nodes[id], node) for id in peers})
            if start is not None and not node.admission.is_admitted:
                node.admission.is_admitted = start.verdict == ADMITTED
            if start is not None and not node.takes_part:
                node.takes_part = True
                node.core.admit(start.term, start.leader, self.now_ms)
        self._send(node.drain())

    def _answer(self, node, asker):
        core, request = node.core, asker.applicant.request
        asker.has_evidence |= node.has_data and not asker.core.log.last_index
        config = NodeConfig(group="lock", core=core.config, voters=(), replaces_empty=True)
        decision = answers.decide(core, request, trust.reported_group_id(asker.core), config)
        if not isinstance(decision, JoinReply):
            wanted = configuration_after(core.configuration, decision, "", {})
            if wanted != core.configuration:
                with suppress(ProposalRefused):
                    node.configure(wanted)
            self._send(node)
            decision = answers.confirm(core, request, FIRST_VERSION)
        return replace(decision, incarnation=node.admission.incarnation)

    def _check(self):
        for node in self.running:
            if lost := node.kept - set(node.entries):
                raise Broken(f"{node.id} has lost the committed entry {min(each.index for each in lost)}")
            # Groups without an identity differ in their first command.
            first = next(
                (each for each in node.entries if each.kind is EntryKind.COMMAND), node.admission.incarnation
            )
            group_id = node.core.configuration.group_id or first
            for entry in node.entries:
                is_known = entry.index <= node.core.log.commit_index
                if is_known and self.committed.setdefault((group_id, entry.index), entry) != entry:
                    raise Broken(f"{node.id} has committed a different entry at index {entry.index}")
            # A disk with nothing but the first entry and no-ops cannot know that they are committed.
            if any(each.index > 1 and each.kind is not EntryKind.NOOP for each in node.disk.entries):
                node.kept |= {
                    each for each in node.disk.entries if self.committed.get((group_id, each.index)) == each
                }


def _check_election(connected):
    """The nodes must have a leader if the newest log among them binds its own disk and a majority of the voters to
    their disks. This holds only for a group that has its identity in the first entry."""
    if not connected or any(node.leads for node in connected):
        return
    newest = max(connected, key=lambda node: (node.core.log.last_term, node.core.log.last_index))
    configuration = newest.core.configuration
    bound = [
        node.id
        for node in connected
        if node.id in configuration.voters
        and (node.id, node.admission.incarnation) in configuration.incarnations
        # A disk that a draft binds may have joined another group since.
        and founding.committed_group_id(node.core) in ("", configuration.group_id)
    ]
    if (
        is_founded(configuration.group_id)
        and newest.id in bound
        and len(bound) >= quorum_size(len(configuration.voters))
    ):
        raise Broken(f"the bound disks of {', '.join(bound)} are a majority, and elect no leader")
