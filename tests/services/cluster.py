"""Nodes of one group over HTTP, behind one log that lives in memory."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from types import SimpleNamespace
from typing import Any

from aiohttp.test_utils import TestClient

from mufakat_server.common.config import load_settings
from mufakat_server.common.metrics import Metrics
from mufakat_server.raft.driver import RESTORED_TOPIC
from mufakat_server.raft.errors import OutcomeUnknown, RaftError
from mufakat_server.raft.node import CLOSED_TOPIC
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.http.routes import DIRECT_WAY
from mufakat_server.services.node.context import Host
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from mufakat_server.services.replicated.envelope import encode_command
from mufakat_server.services.web_app import application
from tests.helpers import NodeServer
from tests.services.over_stream import Over, as_it_is, status_of_one


class SharedLog:
    """What Raft gives: one order of commands, applied at every node, and a time that tests move."""

    def __init__(self, service: str) -> None:
        self.service = SERVICES[service]
        self.nodes: list[Replica] = []
        self.index = 0
        self.time_ms = 1000
        #: What every proposal meets, before or on the way back.
        self.broken: RaftError | None = None
        #: Until it is set, answers are on their way.
        self.way: asyncio.Event | None = None

    def append(self, command: bytes) -> dict[str, Any]:
        """Apply at all nodes; each node's answer by node id."""
        self.index += 1
        return {node.id: node.carry_out(ApplyContext(self.index, self.time_ms), command) for node in self.nodes}

    def apply(self, command: Any) -> dict[str, Any]:
        return self.append(encode_command(command))

    def advance(self, after_ms: int) -> None:
        """An entry that brings nothing but time."""
        self.index += 1
        self.time_ms += after_ms
        for node in self.nodes:
            context = ApplyContext(self.index, self.time_ms)
            node.machine.advance(context)
            node.announce(context)


class Replica:
    """As much of `raft.node.RaftNode` as operations use."""

    def __init__(self, node_id: str, log: SharedLog) -> None:
        self.id = node_id
        self.machine = log.service.replicated()
        self.log = log
        self.subscribers: list[tuple[str, Callable[[Any], None]]] = []
        #: How many linearizable reads asked for one.
        self.read_rounds = 0
        self.lease_valid = True
        self.withheld: Any = None
        #: The first node leads.
        self.inquiries = SimpleNamespace(ask=self._ask_leader)
        #: Why nothing is accepted any more.
        self.closed: RaftError | None = None
        self.before_leaving: list[Callable[[], Awaitable[None]]] = []
        self.is_ready = True
        #: The nodes that it is connected to.
        self.connected: set[str] = set()
        #: Until it is set, this node has not applied what a read is to see.
        self.behind: asyncio.Event | None = None
        #: What every read of the log meets.
        self.unreadable: RaftError | None = None
        #: Raised by the next proposals, one each, which are not carried out; or what does something first and returns
        #: the error.
        self.troubles: list[RaftError | Callable[[bytes], RaftError]] = []
        #: Called once, in the middle of the next proposal, before its entry is appended.
        self.before_append: Callable[[], Any] | None = None
        log.nodes.append(self)

    async def _ask_leader(self, question: bytes) -> bytes:
        return self.log.nodes[0].inquiries.answer(question)

    def carry_out(self, context: ApplyContext, command: bytes) -> dict[str, Any]:
        answer = self.machine.apply(context, command)
        self.announce(context)
        return answer

    def announce(self, context: ApplyContext) -> None:
        for topic, body in context.events:
            self.tell(topic, body)

    def propose(self, command: bytes, *, parting: bool = False, **_: Any) -> Awaitable[dict[str, Any]]:
        intruder, self.before_append = self.before_append, None
        if intruder is not None:
            intruder()
        if self.closed is not None and not parting:
            raise self.closed
        if self.troubles:
            trouble = self.troubles.pop(0)
            raise trouble if isinstance(trouble, RaftError) else trouble(command)
        if self.log.broken is not None:
            raise self.log.broken
        return self._answered(self.log.append(command)[self.id])

    async def _answered(self, answer: dict[str, Any]) -> dict[str, Any]:
        if self.log.way is not None:
            await self.log.way.wait()
        if self.log.broken is not None:
            raise self.log.broken
        return answer

    def lose(self, command: bytes) -> OutcomeUnknown:
        """A trouble: the command is carried out, and its answer is lost."""
        self.log.append(command)
        return OutcomeUnknown("the leader was lost")

    def tell(self, topic: str, body: Any) -> None:
        for wanted, callback in tuple(self.subscribers):
            if wanted == topic:
                callback(body)

    def close(self, why: RaftError) -> None:
        """Take no more requests, as a node that stops, or whose storage failed."""
        self.closed = why
        self.tell(CLOSED_TOPIC, why)

    def leave(self) -> Awaitable[Any]:
        """Say what is left to be said."""
        return asyncio.gather(*(said() for said in self.before_leaving))

    @contextmanager
    def behind_a_snapshot(self) -> Iterator[None]:
        """This node receives the entries applied in the block as a snapshot, so its listeners get no events."""
        heard, self.subscribers = self.subscribers, []
        yield
        restored = self.log.service.replicated()
        restored.restore(list(self.machine.snapshot()))
        self.machine, self.subscribers = restored, heard
        self.tell(RESTORED_TOPIC, SimpleNamespace(index=self.log.index))

    async def read_index(self) -> None:
        self.read_rounds += 1
        if self.unreadable is not None:
            raise self.unreadable
        if self.behind is not None:
            await self.behind.wait()

    def subscribe(self, topic: str, callback: Callable[[Any], None]) -> Callable[[], None]:
        self.subscribers.append((topic, callback))
        return lambda: self.subscribers.remove((topic, callback))

    @property
    def applier(self) -> Any:
        return SimpleNamespace(applied_index=self.log.index)

    def cluster_time_ms(self) -> int:
        return self.log.time_ms

    def status(self) -> Any:
        return status_of_one(
            applied_index=self.log.index, ready=self.is_ready, disk_full=False, connected=tuple(self.connected)
        )

    def now_ms(self) -> int:
        return self.log.time_ms

    def may_serve_locally(self) -> bool:
        return self.lease_valid

    def removal_unknown_ms(self) -> int:
        return 1_800


class Cluster:
    """Nodes of one group, each with its own HTTP server."""

    def __init__(self, service: str, nodes: tuple[str, ...], over: Over = as_it_is) -> None:
        self.log = SharedLog(service)
        self.clients: dict[str, Any] = {}
        self.hosts: dict[str, Host] = {}
        settings = {
            "MUFAKAT_GROUPS": service,
            "MUFAKAT_CLUSTER": ",".join(f"{node}=127.0.0.1:{8000 + number}" for number, node in enumerate(nodes)),
            "MUFAKAT_CLUSTER_SECRET": "only for these tests",
        }
        for node in nodes:
            replica = Replica(node, self.log)
            here = Host(load_settings({"MUFAKAT_NODE_ID": node, **settings}), Metrics(), "boot", {service: replica})
            self.log.service.attach(here, replica)
            app = application(here, OPERATIONS)
            self.hosts[node] = here
            self.clients[node] = over(TestClient(NodeServer(app, app[DIRECT_WAY])))
        if replica.withheld is not None:
            self.replica(nodes[0]).withheld.begin()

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
        """What the first node replicates."""
        return self.log.nodes[0].machine.inner

    def metric(self, name: str, node: str = "node1", **labels: str) -> float | None:
        return self.hosts[node].metrics.registry.get_sample_value(name, labels)


@asynccontextmanager
async def serving_cluster(service: str, nodes: tuple[str, ...], over: Over = as_it_is) -> AsyncIterator[Cluster]:
    cluster = Cluster(service, nodes, over)
    for client in cluster.clients.values():
        await client.start_server()
    try:
        yield cluster
    finally:
        for client in cluster.clients.values():
            await client.close()
