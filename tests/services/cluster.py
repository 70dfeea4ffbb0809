"""A fake cluster for tests: nodes with real HTTP servers share one in-memory log instead of running Raft."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager
from functools import cache
from typing import Any

from aiohttp.test_utils import TestClient

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.capabilities import FullReplica, LeaderLog, ServicePeers
from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.types import Configuration, Role, SnapshotMeta
from mufakat_server.raft.errors import NoLeader, OutcomeUnknown, RaftError
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC
from mufakat_server.raft.replica import RequestTimeouts
from mufakat_server.raft.reporting.status import NodeStatus
from mufakat_server.raft.runtime.pulse import Pulse
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.raft.storage.disk_limits import DiskUsage
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from mufakat_server.services.protocols.http.routes import FAST_PATH
from mufakat_server.services.server.web_app import application
from tests.helpers import NodeServer, eventually
from tests.services.over_stream import Over, over_http


class SharedLog(LeaderLog):
    """Replaces Raft: applies each command on every node in the same order. Tests advance the cluster time. The
    first node leads for ever."""

    def __init__(self, service: str) -> None:
        self.group, self.service = service, SERVICES[service]
        self.nodes: list[Replica] = []
        self.index = 0
        self.term = 1
        self.time_ms = 1000
        self.gate: Callable[[bytes], bool] | None = None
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
            self.commit(command)
        if commands and (hook := self.after_apply):
            self.after_apply = None
            hook()

    def commit(self, command: bytes) -> dict[str, Any]:
        """Applies the command on all nodes and returns the results by node id."""
        self.flush()
        self.index += 1
        return {node.id: node.carry_out(ApplyContext(self.index, self.time_ms), command) for node in self.nodes}

    def apply(self, command: Any) -> dict[str, Any]:
        return self.commit(encode_command(command))

    def advance(self, after_ms: int) -> None:
        """Applies an entry that only advances the cluster time."""
        self.flush()
        self.index += 1
        self.time_ms += after_ms
        for node in self.nodes:
            context = ApplyContext(self.index, self.time_ms)
            node.machine.advance(context)
            node.announce(context)

    # `LeaderLog`

    def last_index(self):
        return self.index + len(self.unapplied)

    def command_at(self, index):
        return self.unapplied[index - self.index - 1]

    def last_time_ms(self):
        return self.time_ms

    next_time_ms = last_time_ms

    def period(self):
        return self.term, 0

    def is_open(self):
        return True

    has_applied_opening = is_open

    def append_and_open(self, command):
        if command is not None:
            self.commit(command)

    def append(self, command, asker):
        for node in self.nodes:
            if node.id == asker:
                node.let_intruder_in()
        self.unapplied.append(command)
        return self.last_index()

    def advance_time(self):
        self.advance(0)

    def announce_commit(self):
        """All nodes apply each entry together."""

    def set_gate(self, must_wait):
        self.gate = must_wait

    def is_review_due(self):
        return False

    def review_held(self):
        """A held proposal watches the gate itself."""


class NoTimeouts(RequestTimeouts):
    def extension(self, deadline_ms, *, wait_ms=0):
        return None

    def admission(self, deadline_ms):
        return None

    def is_stuck(self, since_ms, timeout_ms, now_ms):
        return False

    has_timed_out = is_stuck

    def stretched_ms(self, timeout_ms):
        return timeout_ms

    def awake_ms(self, since_ms, now_ms=None):
        return 0


class LocalPeers(ServicePeers):
    """Delivers the messages of requests, and drops the periodic beacons."""

    def __init__(self, node_id: str, log: SharedLog) -> None:
        self._id, self._log = node_id, log
        self._probes, self._beacons = {}, {}

    def _at(self, peer):
        return next(node.peers for node in self._log.nodes if node.id == peer)

    def is_connected(self, peer):
        return True

    async def ask_leader(self, question):
        return self._log.nodes[0].service.answer(question)

    async def probe(self, peer, question):
        return self._at(peer)._probes[question]()

    def send_beacon(self, peer, question, body):
        return False

    def send_in_turn(self, peer, question, body):
        asyncio.get_running_loop().call_soon(self._at(peer)._beacons[question], self._id, body)
        return True

    def give_up(self, peer):
        """Does nothing, because no message is lost."""

    def answer_probes(self, question, handler):
        self._probes[question] = handler

    def receive_beacons(self, question, handler):
        self._beacons[question] = handler


class Replica(FullReplica):
    """A replica on a `SharedLog`."""

    machine = peers = leader_log = leader = leads = closed = is_current = None
    deadlines, configuration = NoTimeouts(), Configuration(())
    term = property(lambda self: self.log.term)
    #: False if the local disk has none of the entries yet.
    is_durable = True

    def __init__(self, node_id: str, log: SharedLog) -> None:
        self.id, self.group = node_id, log.group
        self.machine = log.service.replicated()
        self.log = self.leader_log = log
        self.subscribers: list[tuple[str, Callable[[Any], None]]] = []
        #: Number of calls to `read_index`.
        self.read_rounds = 0
        self.is_current = True
        self.config = NodeConfig(
            group=log.group, core=CoreConfig(id=node_id), voters=(), request_timeout_ms=60_000, leader_wait_ms=60_000
        )
        self.leader, self.leads = (log.nodes or [self])[0].id, not log.nodes
        self.peers, self.pulse = LocalPeers(node_id, log), Pulse()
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

    def add_turn_hook(self, hook):
        self.turn_hooks[hook] = None

    def remove_turn_hook(self, hook):
        self.turn_hooks.pop(hook, None)

    def on_stop(self, hook):
        self.shutdown_hooks.append(hook)

    def on_pulse(self, listener):
        self.pulse.listeners.append(listener)
        return lambda: self.pulse.listeners.remove(listener)

    def hurry_pulse(self, due_ms):
        """Only tests run a pulse."""

    def wait_until(self, holds):
        return self.pulse.wait_until(holds)

    def carry_out(self, context: ApplyContext, command: bytes) -> dict[str, Any]:
        answer = self.machine.apply(context, command)
        self.announce(context)
        return answer

    def announce(self, context: ApplyContext) -> None:
        for topic, body in context.events:
            self.tell(topic, body)
        self.wake()

    def propose(self, command, *, is_cleanup=False, on_undelivered=None, shares=False, deadline_ms=0):
        self.let_intruder_in()
        if self.closed is not None and not is_cleanup:
            raise self.closed
        if self.troubles:
            trouble = self.troubles.pop(0)
            raise trouble if isinstance(trouble, RaftError) else trouble(command)
        if self.log.broken is not None:
            raise self.log.broken
        if self.log.gate is not None:
            return self._after_gate(command)
        return self._answered(self.log.commit(command)[self.id])

    def let_intruder_in(self) -> None:
        intruder, self.before_append = self.before_append, None
        if intruder is not None:
            intruder()

    async def _after_gate(self, command: bytes) -> dict[str, Any]:
        if self.log.gate is not None and self.log.gate(command):
            await eventually(lambda: self.log.gate is None)
        return await self._answered(self.log.commit(command)[self.id])

    async def _answered(self, answer: dict[str, Any]) -> dict[str, Any]:
        if self.log.way is not None:
            await self.log.way.wait()
        if self.log.broken is not None:
            raise self.log.broken
        return answer

    def lose(self, command: bytes) -> OutcomeUnknown:
        """Applies the command but loses its result. Add this method to `troubles` to inject the fault."""
        self.log.commit(command)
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
        # A node installs no snapshot during a term in which it leads.
        self.log.term += self.leads
        self.tell(RESTORED_TOPIC, SnapshotMeta(self.log.index))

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

    def applied_index(self):
        return self.log.index

    def released_index(self):
        return self.log.index if self.log.way is None or self.log.way.is_set() else 0

    async def wait_released(self, index):
        await (asyncio.sleep(0) if index <= self.released_index() else self.log.way.wait())

    def cluster_time_ms(self) -> int:
        return self.log.time_ms

    applied_time_ms = cluster_time_ms

    def has_majority(self):
        return True

    has_applied_term = has_majority

    def silence_ms(self, member):
        return 0 if self.leads else None

    def why_no_leader(self):
        return NoLeader("no leader is known yet")

    def why_no_writes(self):
        return self.closed

    def request_snapshot(self, *, drop_log=False):
        """There is no disk, so all payloads stay in the state."""

    def limit_log(self, bytes_max):
        """There are no snapshots."""

    def disk_usage(self):
        return DiskUsage()

    def limit_disk(self, limits):
        """There is no disk."""

    def leave_leadership(self, avoided):
        """There is no other voter."""

    def is_rebuilding(self):
        return False

    def stored_payload_bytes(self):
        return 0

    async def read_payloads(self, listed):
        return {}

    def status(self) -> NodeStatus:
        index = self.log.index
        return NodeStatus(
            id=self.id,
            group=self.group,
            role=Role.LEADER if self.leads else Role.FOLLOWER,
            term=self.term,
            vote="",
            leader=self.leader,
            first_index=1,
            last_index=index,
            durable_index=index if self.is_durable else 0,
            commit_index=index,
            applied_index=index,
            voters=(),
            learners=(),
            elections=0,
            leader_changes=0,
            rejected_messages=0,
            cluster_time_ms=self.log.time_ms,
            not_ready=None,
            connected=(),
            proposals=0,
            reads=0,
            stalls=0,
            uptime_ms=0,
            log_bytes=0,
            snapshot_index=0,
        )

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


@cache
def _settings_of(node: str, service: str, nodes: tuple[str, ...]) -> Settings:
    environ = {
        "MUFAKAT_NODE_ID": node,
        "MUFAKAT_GROUPS": service,
        "MUFAKAT_CLUSTER": ",".join(f"{each}=127.0.0.1:{8000 + number}" for number, each in enumerate(nodes)),
        "MUFAKAT_CLUSTER_SECRET": "only for these tests",
    }
    return load_settings(environ)


class Cluster:
    """The nodes of one group, each with its own HTTP server. Their log starts with `version`."""

    def __init__(self, service: str, nodes: tuple[str, ...], over: Over = over_http, version: int = FLOOR) -> None:
        self.log = SharedLog(service)
        #: The HTTP clients of the nodes whose server has started.
        self.clients: dict[str, Any] = {}
        self._over, self._starting = over, asyncio.Lock()
        self.hosts: dict[str, NodeContext] = {}
        for node in nodes:
            replica = Replica(node, self.log)
            replica.machine.apply(ApplyContext(0, self.log.time_ms), encode_command(RaiseVersion(version)))
            context = NodeContext(_settings_of(node, service, nodes), Metrics(), "boot", {service: replica})
            replica.service = self.log.service.attach(context, replica)
            self.hosts[node] = context
        if replica.service.withheld is not None:
            self.replica(nodes[0]).service.withheld.begin()

    async def client(self, node: str) -> Any:
        """Returns the node's HTTP client. The first call starts its server."""
        async with self._starting:
            if node not in self.clients:
                app = application(self.hosts[node], OPERATIONS)
                self.clients[node] = self._over(TestClient(NodeServer(app, app[FAST_PATH])))
                await self.clients[node].start_server()
        return self.clients[node]

    async def aclose(self) -> None:
        for node in self.log.nodes:
            node.turn_hooks.clear()
        for client in self.clients.values():
            await client.close()

    async def post(self, path: str, body: Any, node: str = "node1", status: int = 200, **options: Any) -> Any:
        async with (await self.client(node)).post(path, json=body, **options) as response:
            assert response.status == status, await response.text()
            return await response.json()

    async def get(self, path: str, node: str = "node1", status: int = 200) -> Any:
        async with (await self.client(node)).get(path) as response:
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
async def serving_cluster(
    service: str, nodes: tuple[str, ...], over: Over = over_http, version: int = FLOOR
) -> AsyncIterator[Cluster]:
    """Yields a cluster whose HTTP servers have all started."""
    async with aclosing(Cluster(service, nodes, over, version)) as cluster:
        for node in nodes:
            await cluster.client(node)
        yield cluster
