"""Runs the documented configurations while only the clients' path to their master loses all packets.

The other nodes still reach that node, so all Sentinels keep naming it.
"""

import asyncio
import socket
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from itertools import count

import pytest
from redis import Redis

from bench.node import wait_all_ready
from tests.chaos.clients.campaign import BEGIN_SECONDS_MAX, wait_for_answers
from tests.chaos.clients.proxies import proxy_of
from tests.chaos.clients.redis_clients import clients_of
from tests.cluster.tools import NODES, free_node_port, free_port, start_node, wait_until
from tests.packet_loss import accept_packets, bytes_on_the_way, drop_packets, needs_linux
from tests.redis_clients.django_site import make_site

pytestmark = [pytest.mark.cluster, pytest.mark.nightly, needs_linux]


class Route:
    """Forwards the clients' connections to the Redis port of one node."""

    def __init__(self, http_port: int) -> None:
        self.http_port = http_port
        self.target = free_port()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._sockets = {self._listener}
        #: The time of the last `INCR`. Unlike a health check, it shows that a client uses this route.
        self.incremented_s = 0.0

    async def start(self) -> asyncio.Server:
        return await asyncio.start_server(self._forward, sock=self._listener)

    def apply(self, change) -> None:
        for each in (self._listener, *self._sockets):
            with suppress(OSError):
                change(each)

    async def _forward(self, reader, writer) -> None:
        async def copy(source, sink):
            with suppress(OSError):
                while data := await source.read(1 << 16):
                    if b"incr" in data:
                        self.incremented_s = time.monotonic()
                    sink.write(data)
            sink.close()

        self._sockets.add(writer.get_extra_info("socket"))
        try:
            node_reader, node_writer = await asyncio.open_connection("127.0.0.1", self.target)
            await asyncio.gather(copy(reader, node_writer), copy(node_reader, writer))
        except OSError, asyncio.CancelledError:
            writer.close()


@contextmanager
def forwarding(routes):
    stop = threading.Event()

    async def serve():
        servers = [await each.start() for each in routes]
        await asyncio.to_thread(stop.wait)
        for each in servers:
            each.close()

    thread = threading.Thread(target=lambda: asyncio.run(serve()))
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@pytest.fixture
def routes(tmp_path):
    """The routes to three running nodes, which advertise them."""
    ports = dict(zip(NODES, count(free_node_port() - 1), strict=False))
    routes = {node: Route(port) for node, port in ports.items()}
    settings = {
        "cluster": ",".join(f"{node}=127.0.0.1:{port}" for node, port in ports.items()),
        "redis_site": ",".join(f"{node}=127.0.0.1:{each.port}" for node, each in routes.items()),
        "cluster_secret": "a-secret-for-the-nodes-of-this-test",
        "bootstrap": "all",
        "groups": "cache",
    }
    with ExitStack() as stack:
        stack.enter_context(forwarding(routes.values()))
        nodes = []
        for node, route in routes.items():
            own = {"node_id": node, "data_dir": tmp_path / node, "redis_port": route.target}
            nodes.append(start_node(ports[node], log=tmp_path / f"{node}.log", **settings, **own))
            stack.callback(nodes[-1].kill)
        wait_all_ready(nodes)
        wait_until(lambda: len(serving(routes["node1"])) == 2)
        yield [*routes.values()]


def serving(route):
    return [each for each in Redis(port=route.target).sentinel_slaves("mufakat") if not each["is_sdown"]]


@pytest.mark.parametrize("names", [["redis-py"], ["go-redis"], ["Jedis", "Lettuce"]], ids=["python", "go", "java"])
def test_library_continues_on_a_node_that_it_reaches(names, routes, tmp_path):
    """Each path fails in turn, so one of them leads to the master."""
    with clients_of([each.port for each in routes], tmp_path, names) as clients:
        wait_for_answers(clients, BEGIN_SECONDS_MAX)

        for route in routes:
            route.apply(drop_packets)
            # A client that tried the unreachable node for each command would be too slow for this.
            since_s = time.monotonic()
            wait_until(lambda since_s=since_s: fewest_answers(clients, since_s) >= 40, timeout_seconds=30)
            route.apply(accept_packets)

        assert [each.audit()[0] for each in clients] == [0] * len(names)


def test_ioredis_continues_through_haproxy_on_its_own_host(routes, tmp_path):
    """The path of the client's connection fails, three times. The proxy must not deliver its last commands later."""
    http, redis = [each.http_port for each in routes], [each.port for each in routes]
    with (
        proxy_of("HAProxy", http, redis, tmp_path / "proxy") as proxy,
        clients_of([proxy.redis_port], tmp_path, ["ioredis-proxy"]) as clients,
    ):
        wait_for_answers(clients, BEGIN_SECONDS_MAX)

        for _ in routes:
            route = max(routes, key=lambda each: each.incremented_s)
            route.apply(drop_packets)
            since_s = time.monotonic()
            wait_until(lambda since_s=since_s: fewest_answers(clients, since_s) >= 40, timeout_seconds=30)
            assert route.incremented_s < max(each.incremented_s for each in routes)
            wait_until(lambda route=route: not bytes_on_the_way(route.port, with_handshakes=False), timeout_seconds=5)
            route.apply(accept_packets)

        assert (clients[0].audit()[0], clients[0].output.errors(0)) == (0, [])


def fewest_answers(clients, since_s):
    workers = (lines for each in clients for lines in each.output.workers)
    return min(sum(line.is_ok and line.time_s > since_s for line in lines) for lines in workers)


def test_django_and_celery_continue_on_a_node_that_they_reach(routes, tmp_path):
    """The program polls its results, because `get` would wait on its old subscription."""
    ports = [str(each.port) for each in routes]
    program = make_site(tmp_path / "program", "sentinel", [each.port for each in routes])
    master = routes[ports.index(str(Redis(port=routes[0].target).sentinel_master("mufakat")["port"]))]

    read = program.work(ports, lambda: master.apply(drop_packets), {"POLL_RESULTS": "1"})

    assert read == [[*range(20)]] * 2
