"""A randomized test of a Raft group whose disks are wiped. It checks the claims of docs/operate/membership.md.

One seed controls all replicas, and their clocks run at any rate. Messages are lost, duplicated and delayed. Nodes
crash and restart. A wiped node rejoins as in `raft.admission`: a leader binds its id to the new data directory, or
removes the node and adds it again if the id was already bound.

After every step, each term has at most one leader and no committed entry has changed. At the end, all nodes must
rejoin and agree. `planted` switches off one rule, to show that the walk detects the bug.
"""

from contextlib import suppress
from random import Random

from mufakat_server.raft.core import messages
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.membership import changed, with_member_details
from mufakat_server.raft.core.messages import Message
from mufakat_server.raft.core.types import NO_NODE, Entry, HardState, NodeId
from tests.raft.core.replica import THREE, Disk, Replica

IDS = THREE.voters
ANSWERS = (messages.AppendEntriesReply, messages.RequestVoteReply, messages.InstallSnapshotReply)
IN_FLIGHT_MAX = 60
#: Number of random steps before the faults end.
STEPS = 500
HEALING_STEPS = 6_000

PLANTED = (
    "an empty node votes at once",
    "an empty node is admitted by an entry that is not committed",
)


class Broken(AssertionError):
    """The walk found two leaders in a term, two committed entries at one index, or a node that never rejoins."""


class Node(Replica):
    """A replica with a wipeable disk. After a wipe it does not run until it is admitted."""

    runs = True
    disks = 1

    @property
    def incarnation(self) -> str:
        return f"{self.id}{self.disks}"

    def wipe(self) -> None:
        self.disk = Disk()
        self.disks += 1

    @property
    def is_wiped(self) -> bool:
        return self.disks > 1 and self.disk.hard_state == HardState() and not self.disk.entries


class Walk:
    def __init__(self, seed: int, planted: str = "") -> None:
        assert not planted or planted in PLANTED
        self.random = Random(seed)
        self.planted = planted
        self.nodes = {id: Node(id, seed=f"{seed} {id}", now_ms=0, append_entries_max=2) for id in IDS}
        #: Messages in flight, each with the incarnation (data directory) of its sender.
        self.flights: list[tuple[Message, str]] = []
        #: Isolated nodes. Messages from and to these nodes are delayed.
        self.cut: set[NodeId] = set()
        self.leaders: dict[int, NodeId] = {}
        self.committed: list[Entry] = []
        #: If true, a disk is only wiped when all other nodes have recovered. Only then must all nodes rejoin.
        self.careful = self.random.random() < 0.5
        #: Probability that a running node skips its request to be bound. Most bugs need unbound ids.
        self.unbound = self.random.choice((0.5, 0.95, 1.0))
        self.wipes = self.commands = 0

    def run(self, steps: int = STEPS) -> None:
        moves = (self.deliver,) * 12 + (self.tick,) * 4
        moves += (self.propose, self.propose, self.crash, self.wipe, self.ask, self.ask, self.separate)
        for _ in range(steps):
            self.random.choice(moves)()
        self.heal()

    def heal(self) -> None:
        """Ends all faults and runs until the nodes agree."""
        self.cut.clear()
        for _ in range(HEALING_STEPS):
            self.random.choice((self.deliver,) * 8 + (self.tick, self.ask))()
            if self.agree():
                return
        if self.careful:
            raise Broken("not all nodes rejoined")

    def is_whole(self, node: Node) -> bool:
        """Returns True if the node is a running voter and its log reaches the last committed entry."""
        return node.runs and node.core.is_voter and node.core.log.last_index >= len(self.committed)

    def agree(self) -> bool:
        """Returns True if all nodes are running voters with the same commit index."""
        return all(
            self.is_whole(node) and node.core.log.last_index == node.core.log.commit_index == len(self.committed)
            for node in self.nodes.values()
        )

    # Random steps

    def tick(self) -> None:
        node = self.any_node()
        milliseconds = self.random.choice((1, 20, 100, 450))
        if node.runs:
            node.pass_ms(milliseconds)
            self.look(node)

    def deliver(self) -> None:
        if not self.flights:
            return
        at = self.random.randrange(len(self.flights))
        message, incarnation = self.flights[at]
        if self.cut & {message.sender, message.to}:
            return
        chance = self.random.random()
        # One message in five stays in flight and can arrive again. One in ten is lost.
        if chance >= 0.2:
            del self.flights[at]
        node = self.nodes[message.to]
        if chance <= 0.9 and node.runs and self.is_wanted(node, message, incarnation):
            node.receive(message)
            self.look(node)

    def propose(self) -> None:
        node = self.any_node()
        if node.runs and node.leads:
            with suppress(ProposalRefused):
                node.propose(b"%d" % self.commands)
                self.commands += 1
            self.look(node)

    def crash(self) -> None:
        """Sometimes crashes and restarts a node. Messages that the node has sent may still arrive."""
        if self.random.random() < 0.3:
            self.start(self.any_node())

    def wipe(self) -> None:
        if self.random.random() > 0.2:
            return
        node = self.any_node()
        others = [other for other in self.nodes.values() if other is not node]
        if not all(other.runs for other in others) or (self.careful and not all(map(self.is_whole, others))):
            return
        node.wipe()
        self.wipes += 1
        self.start(node)
        # The first leader that the wiped node finds may already be deposed.
        self.separate()
        self.ask(node)

    def separate(self) -> None:
        """Isolates a node (a leader, if there is one) or ends the isolation."""
        leaders = [id for id, node in self.nodes.items() if node.runs and node.leads]
        if self.cut and self.random.random() < 0.5:
            self.cut.clear()
        elif self.random.random() < 0.5:
            self.cut = {self.random.choice(leaders or IDS)}

    def ask(self, asker: Node | None = None) -> None:
        """An empty node asks a leader for admission. A running node sometimes asks for its id to be bound."""
        empty = [node for node in self.nodes.values() if not node.runs]
        asker = asker or (empty or [self.any_node()])[0]
        asked = self.any_node()
        if asker.runs and self.random.random() < self.unbound:
            return
        if not asked.runs or not asked.leads:
            return
        current, known = asked.core.configuration, asked.core.configurations.at(asked.core.log.commit_index)
        if self.planted == "an empty node is admitted by an entry that is not committed":
            known = current
        bound = current.incarnation_of(asker.id)
        with suppress(ProposalRefused):
            if asker.id not in current.members:
                asked.configure(changed(current, add=asker.id))
            elif not bound:
                asked.configure(with_member_details(current, asker.id, incarnation=asker.incarnation))
            elif bound != asker.incarnation:
                asked.configure(changed(current, remove=asker.id))
            elif not asker.runs and known.incarnation_of(asker.id) == asker.incarnation:
                asker.runs = True
                asker.core.admit(asked.term, asked.id, asker.now_ms)
                self.look(asker.drain())
        self.look(asked)

    # Helpers

    def start(self, node: Node) -> None:
        node.start()
        # Empty nodes start without admission only when the group is created.
        node.runs = not node.is_wiped or self.planted == "an empty node votes at once"

    def any_node(self) -> Node:
        return self.nodes[self.random.choice(IDS)]

    def is_wanted(self, node: Node, message: Message, incarnation: str) -> bool:
        """Applies the message filter of `raft.admission.trust`."""
        configuration = node.core.configuration
        counts = configuration.incarnation_of(message.sender) in ("", incarnation)
        if isinstance(message, ANSWERS):
            return counts
        heard = message.sender in configuration.members and counts
        return heard or node.core.state.leader in (NO_NODE, message.sender)

    def look(self, node: Node) -> None:
        """Puts the node's messages in flight and checks the invariants."""
        self.flights.extend((message, node.incarnation) for message in node.sent())
        while len(self.flights) > IN_FLIGHT_MAX:
            self.flights.pop(self.random.randrange(len(self.flights)))
        if node.leads:
            other = self.leaders.setdefault(node.term, node.id)
            if other != node.id:
                raise Broken(f"{other} and {node.id} both lead in term {node.term}")
        for index in range(1, node.core.log.commit_index + 1):
            entry = node.core.log.entry(index)
            if index > len(self.committed):
                self.committed.append(entry)
            elif self.committed[index - 1] != entry:
                raise Broken(f"{node.id} committed {entry}, and {self.committed[index - 1]} was committed before")
