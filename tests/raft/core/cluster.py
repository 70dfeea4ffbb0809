"""A cluster of replicas that a test or scenario controls step by step. A message stays in flight until it is
delivered or dropped. Every node has its own clock. Each change adds one line to a trace."""

from collections.abc import Callable, Iterable
from typing import Any

from mufakat_server.raft.core.messages import InstallSnapshot, Message
from mufakat_server.raft.core.types import Configuration, NodeId, Role, Term
from tests.raft.core.replica import THREE, Disk, Replica
from tests.raft.core.trace_format import format_message, format_role

#: `settle` fails after this many rounds.
ROUNDS_MAX = 500
#: The tick interval and the message latency in `run`.
STEP_MS = 10

Chosen = Callable[[Message], bool]


def anything(_: Message) -> bool:
    return True


class Cluster:
    """Holds the nodes by id, the messages in flight, and the trace since the last `take_trace`."""

    def __init__(self, configuration: Configuration = THREE, **config: Any) -> None:
        self.nodes: dict[NodeId, Replica] = {}
        self.configuration = configuration
        self._config = config
        self.flying: list[Message] = []
        self.down: set[NodeId] = set()
        #: One-way links that drop all messages.
        self.cuts: set[tuple[NodeId, NodeId]] = set()
        self._trace: list[str] = []
        #: The last traced state of each node.
        self._seen: dict[NodeId, dict[str, Any]] = {}
        for id in configuration.members:
            self.add(id, configuration)

    def add(self, id: NodeId, configuration: Configuration, disk: Disk | None = None) -> None:
        """Adds a node, replacing any node with the same id."""
        seed = sum(map(ord, id))
        self.nodes[id] = Replica(id, configuration, disk=disk, seed=seed, **self._config)
        self._seen[id] = _look(self.nodes[id], {})

    def take_trace(self) -> list[str]:
        taken, self._trace = self._trace, []
        return taken

    def tell(self, line: str) -> None:
        self._trace.append(line)

    # Actions on a node

    def at(self, id: NodeId, action: Callable[..., object], *arguments: Any) -> None:
        """Runs the action on the node, traces the changes, and puts the node's messages in flight."""
        node = self.nodes[id]
        assert id not in self.down, f"{id} is down"
        action(node, *arguments)
        self._trace_changes(id)
        for state in node.read_states:
            told = f"may be served at {state.index}" if state.index else "is refused"
            self.tell(f"{id}: read {state.context} {told}")
        node.read_states = []
        self.flying.extend(m for m in node.sent() if (m.sender, m.to) not in self.cuts)

    def propose(self, id: NodeId, *commands: bytes) -> None:
        """Proposes the commands at the leader and delivers all resulting messages."""
        self.at(id, Replica.propose, *commands)
        self.settle()

    def _trace_changes(self, id: NodeId) -> None:
        before, after = self._seen[id], _look(self.nodes[id], self._seen[id])
        if before is after:
            return
        self._seen[id] = after
        if before["role"] != after["role"]:
            self.tell(f"{id}: {after['role']}")
        old, new = before["log"], after["log"]
        if before["first"] == after["first"] and old != new:
            same = next((i for i, (x, y) in enumerate(zip(old, new, strict=False)) if x != y), None)
            same = min(len(old), len(new)) if same is None else same
            cut = f"cuts {len(old) - same}, " if len(old) > same else ""
            added = " ".join(f"{index}/{term}" for index, term in new[same:])
            self.tell(f"{id}: {cut}appends {added}" if added else f"{id}: {cut}appends nothing")
        elif before["first"] != after["first"]:
            self.tell(f"{id}: log begins at {after['first']}, ends at {after['last']}")
        if before["voters"] != after["voters"]:
            self.tell(f"{id}: {after['voters']}")
        if before["commit"] != after["commit"]:
            self.tell(f"{id}: commits up to {after['commit']}")

    # The network

    def deliver(self, chosen: Chosen = anything, count: int | None = None) -> bool:
        """Delivers the chosen messages that are in flight now, but not their replies. Returns False if there were
        none."""
        moving = [message for message in self.flying if chosen(message)][:count]
        for message in moving:
            self.flying.remove(message)
            self._arrive(message)
        return bool(moving)

    def settle(self, chosen: Chosen = anything) -> None:
        """Delivers messages until no chosen message is in flight."""
        for _ in range(ROUNDS_MAX):
            if not self.deliver(chosen):
                return
        raise AssertionError("the cluster keeps sending messages")

    def drop(self, chosen: Chosen, count: int | None = None) -> None:
        for message in [message for message in self.flying if chosen(message)][:count]:
            self.flying.remove(message)
            self.tell(f"lost {format_message(message)}")
            self._report_snapshot(message, delivered=False)

    def duplicate(self, chosen: Chosen) -> None:
        self.flying.extend([message for message in self.flying if chosen(message)])

    def _arrive(self, message: Message) -> None:
        to = message.to
        if to in self.down or to not in self.nodes or (message.sender, to) in self.cuts:
            self._report_snapshot(message, delivered=False)
            return
        self.tell(format_message(message))
        self.at(to, lambda node: node.receive(message))
        self._report_snapshot(message, delivered=True)

    def _report_snapshot(self, message: Message, *, delivered: bool) -> None:
        """Reports the result of a snapshot transfer to the sender's core, as a driver must."""
        if isinstance(message, InstallSnapshot) and message.sender not in self.down:
            sender = self.nodes[message.sender]
            sender.core.snapshot_sent(message.to, delivered=delivered, now_ms=sender.now_ms)
            self.at(message.sender, Replica.drain)

    # Time

    def run(self, milliseconds: int) -> None:
        """Advances all clocks equally. A message takes one step. The trace records state changes, but no messages."""
        for _ in range(milliseconds // STEP_MS):
            moving, self.flying = self.flying, []
            kept = self.take_trace()
            for message in moving:
                self._arrive(message)
            for id in self.up:
                node = self.nodes[id]
                node.now_ms += STEP_MS
                if node.core.next_deadline_ms() <= node.now_ms:
                    self.at(id, lambda node: node.pass_ms(0))
            changes = [line for line in self.take_trace() if " -> " not in line]
            self._trace = kept + changes

    @property
    def up(self) -> Iterable[NodeId]:
        return [id for id in sorted(self.nodes) if id not in self.down]

    def crash(self, id: NodeId) -> None:
        self.down.add(id)

    def restart(self, id: NodeId) -> None:
        self.down.discard(id)
        self.nodes[id].disk_holds = False
        self.nodes[id].restart()
        restarted = _look(self.nodes[id], {})
        self._seen[id] = {**self._seen[id], "key": None, "role": "", "commit": restarted["commit"]}
        self._trace_changes(id)

    # Inspection

    @property
    def leaders(self) -> list[tuple[NodeId, Term]]:
        return [(id, self.nodes[id].term) for id in self.up if self.nodes[id].leads]

    def show(self, id: NodeId) -> list[str]:
        """Returns one line for the node and, if it is the leader, one line for each peer."""
        node = self.nodes[id]
        log = node.core.log
        terms = " ".join(map(str, node.log_terms)) or "empty"
        lines = [
            f"{id}: {format_role(node)}; log from {log.first_index}: {terms}; "
            f"committed {log.commit_index}, durable {log.durable_index}"
        ]
        if node.role is Role.LEADER:
            for peer, progress in sorted(node.core.progress.items()):
                waits = f", {progress.inflight_messages} in flight" if progress.inflight_messages else ""
                if progress.probe_sent:
                    waits = ", paused"
                lines.append(
                    f"  {peer}: {progress.state.value}, match {progress.match_index}, "
                    f"next {progress.next_index}{waits}"
                )
        return lines


def elected(configuration: Configuration = THREE, **config: Any) -> Cluster:
    """Returns a group that has just elected `a` in term 1 and committed its no-op."""
    cluster = Cluster(configuration, **config)
    cluster.at("a", Replica.time_out)
    cluster.settle()
    assert cluster.nodes["a"].leads
    return cluster


def _look(node: Replica, before: dict[str, Any]) -> dict[str, Any]:
    """Returns the traced state of the node, or the object `before` if nothing has changed."""
    log, state = node.core.log, node.core.state
    configuration = node.core.configuration
    ends = (log.first_index, log.last_index, log.last_term, log.commit_index)
    key = (state.role, state.leader, state.hard_state, ends, configuration)
    if before.get("key") == key:
        return before
    learners = f", learners {' '.join(configuration.learners)}" if configuration.learners else ""
    return {
        "key": key,
        "role": format_role(node),
        "first": log.first_index,
        "last": log.last_index,
        "log": [(index, log.term_at(index)) for index in range(log.first_index, log.last_index + 1)],
        "commit": log.commit_index,
        "voters": f"voters {' '.join(configuration.voters) or 'nobody'}{learners}",
    }
