"""A simulated world: nodes, their computers and client processes, all determined by one seed.

    with mufakat_world(seed=7) as world:
        async def takes_the_lock() -> None:
            async with aiohttp.ClientSession() as session:
                body = {"key": "A", "client_id": "me", "ttl": 30}
                response = await session.post(world.url("n1") + "/lock/acquire", json=body)
                assert (await response.json())["ok"]

        world.run(takes_the_lock())
        world.nodes["n2"].kill()
        world.run(takes_the_lock())

Time is virtual: a simulated minute takes a real second or less. The same seed and the same calls give the same run.
The code under test is ordinary asyncio code. It must open connections through the running loop, as aiohttp does,
and use the loop's clock.

    run, sleep, until          advance the time
    until_all_serve            advance the time until all nodes serve, for example after `heal`
    url, leader, nodes         inspect the cluster
    failures                   nodes that crashed, and unhandled errors
    nodes["n1"]                faults of a node: start, stop, kill, freeze, thaw, power_off, power_on,
                               lose_disk, suspend, resume, clock_runs_at, clock_jumps
    nodes["n1"].variables      settings of one node, used from its next start
    add_node                   creates a node; start it, and then add it with `POST /admin/members`
    nodes["n1"].disk           faults of a disk: hang, resume, is_full, fail_next_sync, delay_s
    cut, isolate, mend         partition and repair the network
    lose_large_packets         an MTU black hole, until `mend`
    break_lookups              name lookups fail or hang, until `mend_lookups`; the world needs `by_name`
    swap_addresses, renumber   move addresses; the names follow with `update_names`
    add_foreign_node           creates a node of another cluster, which can get the address of a node
    heal                       remove all faults
"""

import asyncio
import gc
import time
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from itertools import count
from random import Random
from typing import Any
from unittest.mock import patch

import structlog

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.loading import load_settings

from .clock import ComputerClock
from .loop import Process, WorldLoop
from .network import PACKET_BYTES, Host, Network
from .node import Node
from .threads import SimulatedThreads
from .transports import Sockets, close_real_sockets

CLIENT_PORT = 8000
SECRET = "a secret of the world's own nodes"
#: Default time limit of `World.run`, in virtual seconds.
RUN_SECONDS_MAX = 3_600.0
#: Maximum number of lines in `World.story`, the event log.
STORY_MAX = 10_000
#: A node reports a change of its wall clock at its next pulse, which is within this time.
DATE_US = 400_000


class WorldFailed(AssertionError):
    """An invariant was violated, or a time limit was exceeded."""


class World:
    """A simulated cluster with its network and its clients.

    Args:
        nodes: the initial number of nodes. They are named `n1`, `n2` and so on, and each has its own computer.
        groups: the Raft groups that each node hosts.
        settings: environment variables for all nodes.
        by_name: if True, the settings list the nodes by host name instead of by address. A node's host has its name.
    """

    #: Prefixes of the nodes' names and addresses: the first node is "n1" at 10.0.0.1.
    NAME = "n"
    NETWORK = "10.0.0."

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 3,
        groups: tuple[str, ...] = ("lock", "queue", "cache"),
        settings: Mapping[str, str] | None = None,
        by_name: bool = False,
    ) -> None:
        self.seed = seed
        self.cover: Counter[str] = Counter()
        self.story: deque[tuple[int, str]] = deque(maxlen=STORY_MAX)
        self.loop = WorldLoop(Random(f"loop {seed}"))  # type: ignore[abstract]  # unused methods are omitted
        self.network = Network(self.loop, Random(f"network {seed}"))
        self.network.count = self.count
        self._sockets = self.loop.network = Sockets(self.network)
        self.threads = SimulatedThreads(self.loop)
        self.nodes: dict[str, Node] = {}
        #: The nodes of other clusters, by the names of their hosts.
        self.foreign_nodes: dict[str, Node] = {}
        self.groups = groups
        #: A change takes effect at the next start of each node.
        self.by_name = by_name
        self._settings = dict(settings or {})
        self._clients = 0
        self._spare_addresses = (f"10.2.{number >> 8}.{number & 255}" for number in count(1))
        #: The blocked directions, as (sender, receiver). The names "nodes" and "clients" include hosts added later.
        self.cuts: list[tuple[str, str]] = []
        self._ended: list[str] = []
        #: Called with (node, process, failure) when a node exits without being killed.
        self.on_exit: Callable[[Node, Process, BaseException | None], None] = self._record_exit
        for _ in range(nodes):
            self._new_node()
        self._founders = tuple(self.nodes)

    # Public interface

    def url(self, node: str) -> str:
        """Returns the URL at which clients reach a node."""
        return f"http://{self.address(node)}"

    def address(self, node: str) -> str:
        """Returns the `host:port` at which clients reach a node."""
        return f"{node if self.by_name else self.nodes[node].host.address}:{CLIENT_PORT}"

    def add_node(self) -> Node:
        """Adds a computer with a node that is configured to join the groups. Does not start the node."""
        node = self._new_node()
        node.variables["MUFAKAT_JOIN"] = "true"
        return node

    def add_foreign_node(self, node_id: str) -> Node:
        """Adds a computer with the only node of another cluster. Does not start the node.

        The node has the same secret and ports, as after copying a deployment. It is not among `nodes`.
        """
        name = f"foreign{len(self.foreign_nodes) + 1}"

        def settings() -> Settings:
            own = {"MUFAKAT_CLUSTER": f"{node_id}={node.host.address}:{CLIENT_PORT}", "MUFAKAT_CLUSTER_ID": name}
            return self._settings_with(node, {"MUFAKAT_NODE_ID": node_id, **self._settings, **own})

        node = self._new_computer(name, next(self._spare_addresses), settings, self._record_exit)
        self.foreign_nodes[name] = node
        return node

    def start(self) -> None:
        for node in self.nodes.values():
            node.start()

    def run[Result](self, work: Coroutine[Any, Any, Result], *, within_s: float = RUN_SECONDS_MAX) -> Result:
        """Runs a coroutine in a new client process and returns its result. Raises `WorldFailed` after `within_s`."""
        task = self.new_client().start(work, "run")
        if not self.loop.run_while(lambda: not task.done(), round(within_s * 1_000_000)):
            raise WorldFailed(f"not done within {within_s} s of simulated time")
        return task.result()

    def sleep(self, seconds: float) -> None:
        """Advances the time."""
        self.loop.run_for(round(seconds * 1_000_000))

    def set_date(self, unix_s: float) -> None:
        """Sets all wall clocks. Returns when they show `unix_s`, and the nodes have told each other of the change."""
        for node in self.nodes.values():
            node.wall_beginning_us = round(unix_s * 1_000_000) - DATE_US - node.clock.boottime_us(self.loop.now_us)
        self.loop.run_for(DATE_US)

    def until(self, holds: Callable[[], bool], within_s: float, what: str) -> None:
        """Advances the time in steps of 5 ms until `holds()` is true. Raises `WorldFailed` after `within_s`."""
        until_us = self.loop.now_us + round(within_s * 1_000_000)
        while not holds():
            if self.loop.now_us >= until_us:
                raise WorldFailed(f"not within {within_s} s: {what}")
            self.loop.run_for(5_000)

    def until_all_serve(self, within_s: float = 60.0) -> None:
        """Waits until every node serves and every group has a leader. Raises `WorldFailed` after `within_s`."""
        self.until(self.all_serve, within_s, "every node serves, and every group has a leader")

    def all_serve(self) -> bool:
        for node in self.nodes.values():
            context = node.context
            if context is None or set(context.nodes) != set(self.groups) or context.starting:
                return False
            for replica in context.nodes.values():
                if not replica.leader or not replica.status().admitted:
                    return False
        return all(self.leader(group) for group in self.groups)

    @property
    def failures(self) -> list[str]:
        """The failures that were not raised to the test: nodes that crashed, and unhandled errors in tasks."""
        unhandled = [
            f"{name}: unhandled error: {context.get('message')}: {context.get('exception')!r}"
            for name, context in self.loop.unhandled
        ]
        return [*self._ended, *unhandled]

    def leader(self, group: str) -> Node | None:
        """Returns the running, unfrozen leader of a group, or None. If two nodes lead, the later term wins."""
        leading = []
        for node in self.nodes.values():
            replica = node.context.nodes.get(group) if node.context is not None else None
            if replica is not None and replica.leads and not node.is_frozen:
                leading.append((replica.term, node))
        return max(leading, key=lambda each: each[0])[1] if leading else None

    def cut(self, one: str, other: str, *, both_ways: bool = True) -> None:
        """Blocks the traffic from `one` to `other`, by default in both directions.

        Each side is the name of a node, "clients" or "nodes".
        """
        self.cuts += [(one, other), (other, one)] if both_ways else [(one, other)]
        self._cut_links()

    def _cut_links(self) -> None:
        for one, other in self.cuts:
            for sender in self.hosts(one):
                for to in self.hosts(other):
                    if sender is not to and not self.network.link(sender, to).is_cut:
                        self.network.cut(sender, to)

    def isolate(self, node: str) -> None:
        """Cuts a node off from all other nodes. Clients still reach it."""
        self.cut(node, "nodes")

    def mend(self) -> None:
        """Removes all cuts and black holes."""
        self.cuts.clear()
        self.network.mend_all()

    def lose_large_packets(
        self, one: str, other: str, *, both_ways: bool = True, bytes_max: int = PACKET_BYTES
    ) -> None:
        """Loses the segments of over `bytes_max` bytes between existing hosts. The sides are those of `cut`."""
        for sender in self.hosts(one):
            for to in self.hosts(other):
                if sender is not to:
                    self.network.limit_packets(sender, to, bytes_max)
        if both_ways:
            self.lose_large_packets(other, one, both_ways=False, bytes_max=bytes_max)

    def break_lookups(self, where: str, *, wait_s: float = 0.0, do_fail: bool = True) -> None:
        """Makes each new name lookup of existing hosts wait, and then fail or succeed. `where` is as in `hosts`."""
        for host in self.hosts(where):
            host.lookup_s, host.do_lookups_fail = wait_s, do_fail

    def mend_lookups(self) -> None:
        """Makes new lookups work. A lookup that already waits keeps its duration and its result."""
        for host in self.network.hosts.values():
            host.lookup_s, host.do_lookups_fail = 0.0, False

    def swap_addresses(self, one: Node, other: Node) -> None:
        """Kills two nodes, and gives each the address of the other. Does not start them, or update their names."""
        self._move({one: other.host.address, other: one.host.address})

    def renumber(self, node: Node) -> None:
        """Kills a node, and gives it an unused address. Does not start the node, or update its name."""
        self._move({node: next(self._spare_addresses)})

    def _move(self, addresses: Mapping[Node, str]) -> None:
        for node in addresses:
            node.kill()
        self.network.move({node.host: address for node, address in addresses.items()})

    def update_names(self) -> None:
        """Makes the name of each host lead to its current address."""
        for host in self.network.hosts.values():
            self.network.update_record(host)

    def hosts(self, name: str) -> list[Host]:
        """Returns the hosts that `name` stands for. It is the name of a node, "nodes" or "clients"."""
        if name == "nodes":
            return [node.host for node in self.nodes.values()]
        if name != "clients":
            return [self.nodes[name].host]
        return [host for host in self.network.hosts.values() if host.name.startswith("client")]

    def heal(self) -> None:
        """Repairs all links, names, disks and clocks, and starts every node that is not running.

        Use `until_all_serve` to wait for the nodes. A node that lost its disk must first be added to its groups
        again.
        """
        for link in self.network.links():
            link.loss_permille = link.split_permille = link.bytes_per_s = 0
            link.delay_us = (100, 500)
        self.mend()
        self.mend_lookups()
        self.update_names()
        for node in self.nodes.values():
            node.heal()

    # Interface for the randomized fault injection tests

    def new_client(self, name: str = "") -> Process:
        """Returns a new process on its own computer, with an accurate clock."""
        self._clients += 1
        number = self._clients
        process = self.loop.new_process(name or f"c{number}", ComputerClock())
        self.network.place(process, self.network.new_host(f"client{number}", f"10.1.{number >> 8}.{number & 255}"))
        self._cut_links()
        return process

    def count(self, name: str) -> None:
        self.cover[name] += 1

    def tell(self, text: str) -> None:
        """Appends a line to `story`, the event log."""
        self.story.append((self.loop.now_us, text))

    def on_log(self, process: str, level: str, event: str, fields: Mapping[str, Any]) -> None:
        self.count(f"log: {event}")
        if level not in ("debug", "info"):
            self.tell(f"{process} logs: {event} " + " ".join(f"{name}={value}" for name, value in fields.items()))

    def close(self) -> None:
        self.loop.close()
        close_real_sockets(self._sockets)

    def _record_exit(self, node: Node, process: Process, failure: BaseException | None) -> None:
        text = f"{node.name} ended" + (f": {failure!r}" if failure else "")
        self.tell(text)
        if failure is not None:
            self._ended.append(text)

    def _new_node(self) -> Node:
        number = len(self.nodes) + 1
        name = f"{self.NAME}{number}"
        node = self.nodes[name] = self._new_computer(
            name, f"{self.NETWORK}{number}", partial(self.settings_of, name), lambda *ended: self.on_exit(*ended)
        )
        self._cut_links()
        return node

    def _new_computer(
        self,
        name: str,
        address: str,
        settings: Callable[[], Settings],
        on_exit: Callable[[Node, Process, BaseException | None], None],
    ) -> Node:
        return Node(
            self.seed,
            name,
            address,
            loop=self.loop,
            network=self.network,
            threads=self.threads,
            settings=settings,
            count=self.count,
            on_exit=on_exit,
        )

    def settings_of(self, name: str) -> Settings:
        """Returns the settings with which a node starts."""
        # As in a real deployment, MUFAKAT_CLUSTER lists only the initial nodes and this node.
        named = dict.fromkeys((*self._founders, name))
        cluster = ",".join(f"{each}={self.address(each)}" for each in named)
        own = {"MUFAKAT_NODE_ID": name, "MUFAKAT_CLUSTER": cluster}
        return self._settings_with(self.nodes[name], own | self._settings)

    def _settings_with(self, node: Node, variables: Mapping[str, str]) -> Settings:
        return load_settings(
            {
                "MUFAKAT_CLUSTER_SECRET": SECRET,
                "MUFAKAT_GROUPS": ",".join(self.groups),
                "MUFAKAT_LISTEN_HOST": node.host.address,
                "MUFAKAT_DATA_DIR": f"/data/{node.name}",
                **variables,
                **node.variables,
            }
        )


@contextmanager
def captured_logs(world: World) -> Iterator[None]:
    """Redirects the log messages of nodes to the world. Messages of client processes are not affected."""
    before = structlog.get_config()

    def tell(logger: Any, method: str, fields: structlog.typing.EventDict) -> structlog.typing.EventDict:
        name = world.loop.process.name
        if name not in world.nodes and name not in world.foreign_nodes:
            return fields
        world.on_log(name, method, str(fields.pop("event")), fields)
        raise structlog.DropEvent

    structlog.configure(processors=[tell, *before["processors"]])
    try:
        yield
    finally:
        structlog.configure(**before)


@contextmanager
def virtual_keepalive(world: World) -> Iterator[None]:
    """Makes aiohttp's idle connections expire in virtual time. Otherwise a run would depend on the host's speed."""

    def monotonic() -> float:
        return world.loop.time() if asyncio._get_running_loop() is world.loop else time.monotonic()

    with patch("aiohttp.connector.monotonic", monotonic):
        yield


@contextmanager
def open_world(world: World) -> Iterator[World]:
    """Starts the world, yields it when all nodes serve and all groups have a leader, and closes it on exit."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        with captured_logs(world), virtual_keepalive(world):
            world.start()
            world.until_all_serve()
            yield world
    finally:
        world.close()
        if enabled:
            gc.enable()


def mufakat_world(seed: int = 0, **options: Any) -> AbstractContextManager[World]:
    """Returns a context manager for a running `World`, in which all nodes serve and all groups have a leader."""
    return open_world(World(seed, **options))
