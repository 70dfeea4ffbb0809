"""A fake cluster for tests: nodes with real HTTP servers share one in-memory log instead of running Raft."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from types import SimpleNamespace
from typing import Any

from aiohttp.test_utils import TestClient

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.driver import RESTORED_TOPIC
from mufakat_server.raft.errors import OutcomeUnknown, RaftError
from mufakat_server.raft.node import CLOSED_TOPIC
from mufakat_server.raft.pulse import Pulse
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from mufakat_server.services.protocols.http.routes import FAST_PATH
from mufakat_server.services.server.web_app import application
from tests.helpers import NodeServer, eventually
from tests.services.over_stream import Over, fake_status, over_http


class SharedLog:
    """Replaces Raft: applies each command on every node in the same order. Tests advance the cluster time."""

    def __init__(self, service: str) -> None:
        self.service = SERVICES[service]
        self.nodes: list[Replica] = []
        self.index = 0
        self.time_ms = 1000
        #: If set, every proposal raises this error, including proposals that are waiting for their result.
        self.broken: RaftError | None = None
        #: If not None, results are delayed until this event is set.
        self.way: asyncio.Event | None = None
        #: The commands that the leader has appended in its current turn.
        self.unapplied: list[bytes] = []
        #: Hook that runs once, after such commands are applied and before any reply leaves.
        self.after_apply: Callable[[], Any] | None = None

    def flush(self) -> None:
        commands, self.unapplied = self.unapplied, []
        for command in commands:
            self.append(command)
        if commands and (hook := self.after_apply):
            self.after_apply = None
            hook()

    def append(self, command: bytes) -> dict[str, Any]:
        """Applies the command on all nodes and returns the results by node id."""
        self.flush()
        self.index += 1
        return {node.id: node.carry_out(ApplyContext(self.index, self.time_ms), command) for node in self.nodes}

    def apply(self, command: Any) -> dict[str, Any]:
        return self.append(encode_command(command))

    def advance(self, after_ms: int) -> None:
        """Applies an entry that only advances the cluster time."""
        self.flush()
        self.index += 1
        self.time_ms += after_ms
        for node in self.nodes:
            context = ApplyContext(self.index, self.time_ms)
            node.machine.advance(context)
            node.announce(context)


class Core:
    """A fake Raft core, which is also its own log and leases. The first node leads for ever."""

    opening_index = term_start_index = 0
    transfer, snapshot = SimpleNamespace(to=""), SimpleNamespace(index=0)
    configuration = SimpleNamespace(members=())
    timeouts = SimpleNamespace(factor=1, awake_ms=lambda since_ms, now_ms: 0)

    def __init__(self, shared: SharedLog, leader: str) -> None:
        self._shared = shared
        self.state = SimpleNamespace(leader=leader, term=1)
        self.log = self.leases = self

    now_ms = last_time_ms = property(lambda self: self._shared.time_ms)
    durable_index = property(lambda self: self._shared.index)
    last_index = property(lambda self: self._shared.index + len(self._shared.unapplied))

    @property
    def released_index(self) -> int:
        return self._shared.index if self._shared.way is None or self._shared.way.is_set() else 0

    def announce_commit(self) -> None:
        """All nodes apply each entry together."""

    def term_at(self, index: int) -> int:
        return self.state.term

    def cluster_time_ms(self, now_ms: int) -> int:
        return self._shared.time_ms

    def propose(self, commands: list[bytes], now_ms: int, asker: str = "") -> int:
        for node in self._shared.nodes:
            if node.id == asker:
                node.let_intruder_in()
        self._shared.unapplied += commands
        return self.last_index


class Replica:
    """A fake `raft.node.RaftNode` with only the members that operations use."""

    def __init__(self, node_id: str, log: SharedLog) -> None:
        self.id = node_id
        self.machine = log.service.replicated()
        self.log = log
        self.subscribers: list[tuple[str, Callable[[Any], None]]] = []
        #: Number of calls to `read_index`.
        self.read_rounds = 0
        self.is_current = True
        self.config = SimpleNamespace(request_timeout_ms=60_000, leader_wait_ms=60_000)
        self.deadlines = SimpleNamespace(
            extension=lambda deadline_ms, wait_ms=0: None, admission=lambda _: None, is_stuck=lambda *_: False
        )
        self.core, self.leads = Core(log, (log.nodes or [self])[0].id), not log.nodes
        self.queries = SimpleNamespace(
            ask_leader=self._ask_leader, probes={}, beacons={}, is_connected=lambda peer: True,
            is_old=lambda peer: False, answer_here=lambda question: b"", send_beacon=lambda *_: False,
        )  # fmt: skip
        self.proposals = SimpleNamespace(gate=None, held=[], review_held=lambda now_ms, hold_ms_max: None)
        self.pulse, self.has_majority, self.is_disk_full = Pulse(), lambda: True, False
        self.payloads = SimpleNamespace(files=SimpleNamespace(used_bytes=0))
        self.turn_hooks: dict[Callable[[int], None], None] = {}
        self._turn: asyncio.Handle | None = None
        self._is_woken = False
        #: If set, the node is closed and rejects proposals with this error.
        self.closed: RaftError | None = None
        self.shutdown_hooks: list[Callable[[], Awaitable[None]]] = []
        #: If not None, linearizable reads block until this event is set, as on a lagging follower.
        self.behind: asyncio.Event | None = None
        #: If set, every linearizable read raises this error.
        self.unreadable: RaftError | None = None
        #: Faults for the next proposals, one per proposal. An error is raised instead of applying the command. A
        #: function receives the command and returns the error to raise.
        self.troubles: list[RaftError | Callable[[bytes], RaftError]] = []
        #: Hook that runs once, just before the next proposal is appended.
        self.before_append: Callable[[], Any] | None = None
        log.nodes.append(self)

    def wake(self, after_s: float = 0) -> None:
        if self.turn_hooks and not self._is_woken:
            if self._turn is not None:
                self._turn.cancel()
            loop, self._is_woken = asyncio.get_running_loop(), not after_s
            self._turn = loop.call_later(after_s, self._run_turn) if after_s else loop.call_soon(self._run_turn)

    def _run_turn(self) -> None:
        self._is_woken = False
        for hook in tuple(self.turn_hooks):
            hook(self.log.time_ms)
        self.log.flush()
        # Like a heartbeat.
        self.wake(0.01)

    def send(self, beacon: Any) -> bool:
        receiver = next(node for node in self.log.nodes if node.id == beacon.to)
        asyncio.get_running_loop().call_soon(receiver.queries.beacons[beacon.question], self.id, beacon.body)
        return True

    async def _ask_leader(self, question: bytes) -> bytes:
        return self.log.nodes[0].service.answer(question)

    def carry_out(self, context: ApplyContext, command: bytes) -> dict[str, Any]:
        answer = self.machine.apply(context, command)
        self.announce(context)
        return answer

    def announce(self, context: ApplyContext) -> None:
        for topic, body in context.events:
            self.tell(topic, body)
        self.wake()

    def propose(self, command: bytes, *, is_cleanup: bool = False, **_: Any) -> Awaitable[dict[str, Any]]:
        self.let_intruder_in()
        if self.closed is not None and not is_cleanup:
            raise self.closed
        if self.troubles:
            trouble = self.troubles.pop(0)
            raise trouble if isinstance(trouble, RaftError) else trouble(command)
        if self.log.broken is not None:
            raise self.log.broken
        if self.log.nodes[0].proposals.gate is not None:
            return self._after_gate(command)
        return self._answered(self.log.append(command)[self.id])

    def let_intruder_in(self) -> None:
        intruder, self.before_append = self.before_append, None
        if intruder is not None:
            intruder()

    async def _after_gate(self, command: bytes) -> dict[str, Any]:
        proposals = self.log.nodes[0].proposals
        if proposals.gate is not None and proposals.gate(command):
            await eventually(lambda: proposals.gate is None)
        return await self._answered(self.log.append(command)[self.id])

    async def _answered(self, answer: dict[str, Any]) -> dict[str, Any]:
        if self.log.way is not None:
            await self.log.way.wait()
        if self.log.broken is not None:
            raise self.log.broken
        return answer

    def lose(self, command: bytes) -> OutcomeUnknown:
        """Applies the command but loses its result. Add this method to `troubles` to inject the fault."""
        self.log.append(command)
        return OutcomeUnknown("the leader was lost")

    def tell(self, topic: str, body: Any) -> None:
        for wanted, callback in tuple(self.subscribers):
            if wanted == topic:
                callback(body)

    def close(self, why: RaftError) -> None:
        """Rejects further requests, like a node that is stopping or has a storage failure."""
        self.closed = why
        self.tell(CLOSED_TOPIC, why)

    def leave(self) -> Awaitable[Any]:
        """Runs the shutdown hooks."""
        return asyncio.gather(*(said() for said in self.shutdown_hooks))

    @contextmanager
    def behind_a_snapshot(self) -> Iterator[None]:
        """Simulates that this node receives the entries of the `with` block as a snapshot, without their events."""
        heard, self.subscribers = self.subscribers, []
        yield
        restored = self.log.service.replicated()
        restored.restore(list(self.machine.snapshot()))
        self.machine, self.subscribers = restored, heard
        for node in self.log.nodes:
            # A node installs no snapshot during a term in which it leads.
            node.core.state.term += self.leads
        self.tell(RESTORED_TOPIC, SimpleNamespace(index=self.log.index))

    async def read_index(self, deadline_ms: int = 0) -> int:
        index = self.log.index
        self.read_rounds += 1
        if self.unreadable is not None:
            raise self.unreadable
        if self.behind is not None:
            await self.behind.wait()
        return index

    def subscribe(self, topic: str, callback: Callable[[Any], None]) -> Callable[[], None]:
        self.subscribers.append((topic, callback))
        return lambda: self.subscribers.remove((topic, callback))

    @property
    def applier(self) -> Any:
        return SimpleNamespace(applied_index=self.log.index, applied_time_ms=self.log.time_ms)

    @property
    def released(self) -> Any:
        """All nodes apply an entry at once, so every entry is released."""
        return SimpleNamespace(index=self.log.index, wait=lambda index: asyncio.sleep(0))

    def cluster_time_ms(self) -> int:
        return self.log.time_ms

    def status(self) -> Any:
        return fake_status(applied_index=self.log.index, ready=True, disk_full=False)

    def connected_peers(self) -> tuple[str, ...]:
        return tuple(each.id for each in self.log.nodes if each is not self and each.closed is None)

    def now_ms(self) -> int:
        return self.log.time_ms

    def may_serve_locally(self) -> bool:
        return True

    def unpaused_ms(self) -> int:
        return self.now_ms()

    def removal_unknown_ms(self) -> int:
        return 1_800


class Cluster:
    """The nodes of one group, each with its own HTTP server."""

    def __init__(self, service: str, nodes: tuple[str, ...], over: Over = over_http) -> None:
        self.log = SharedLog(service)
        self.clients: dict[str, Any] = {}
        self.hosts: dict[str, NodeContext] = {}
        settings = {
            "MUFAKAT_GROUPS": service,
            "MUFAKAT_CLUSTER": ",".join(f"{node}=127.0.0.1:{8000 + number}" for number, node in enumerate(nodes)),
            "MUFAKAT_CLUSTER_SECRET": "only for these tests",
        }
        for node in nodes:
            replica = Replica(node, self.log)
            context = NodeContext(
                load_settings({"MUFAKAT_NODE_ID": node, **settings}), Metrics(), "boot", {service: replica}
            )
            replica.service = self.log.service.attach(context, replica)
            app = application(context, OPERATIONS)
            self.hosts[node] = context
            self.clients[node] = over(TestClient(NodeServer(app, app[FAST_PATH])))
        if replica.service.withheld is not None:
            self.replica(nodes[0]).service.withheld.begin()

    async def post(self, path: str, body: Any, node: str = "node1", status: int = 200, **options: Any) -> Any:
        async with self.clients[node].post(path, json=body, **options) as response:
            assert response.status == status, await response.text()
            return await response.json()

    async def get(self, path: str, node: str = "node1", status: int = 200) -> Any:
        async with self.clients[node].get(path) as response:
            assert response.status == status, await response.text()
            return await response.json()

    def replica(self, node: str = "node1") -> Replica:
        return next(each for each in self.log.nodes if each.id == node)

    @property
    def machine(self) -> Any:
        """The service's state machine on the first node."""
        return self.log.nodes[0].machine.inner

    def metric(self, name: str, node: str = "node1", **labels: str) -> float | None:
        return self.hosts[node].metrics.registry.get_sample_value(name, labels)


@asynccontextmanager
async def serving_cluster(service: str, nodes: tuple[str, ...], over: Over = over_http) -> AsyncIterator[Cluster]:
    cluster = Cluster(service, nodes, over)
    for client in cluster.clients.values():
        await client.start_server()
    try:
        yield cluster
    finally:
        for node in cluster.log.nodes:
            node.turn_hooks.clear()
        for client in cluster.clients.values():
            await client.close()
