"""Adapter for three RabbitMQ nodes with a quorum queue. It uses AMQP 0-9-1.

Each user fetches one message at a time (`basic.get`), as with the other systems. RabbitMQ does not confirm a
consumer's acknowledgement, so a `basic.qos` follows each acknowledgement. Its reply shows that the node received
both.
"""

import json
import os
import secrets
import subprocess
import tempfile
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from itertools import count
from pathlib import Path
from struct import Struct
from types import MappingProxyType

from pamqp.base import Frame
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Confirm, Connection, Queue
from pamqp.frame import marshal
from pamqp.header import ContentHeader, ProtocolHeader

from bench.scenarios import RABBITMQ
from bench.systems import QUEUE_BATCH, QUEUE_CYCLE
from bench.systems.programs import FIRST_PORT, from_debian, running, wait_until
from bench.users import Address, Refused, Work, do

BATCH = 100

#: Frame header: type, channel and payload length. One frame-end byte follows the payload.
HEAD = Struct(">BHI")
#: Start of a method payload with a delivery tag: class and method id, delivery tag, flags.
DELIVERY = Struct(">IQB")
GET, FENCE = marshal(Basic.Get(queue="bench"), 1), marshal(Basic.Qos(), 1)


def answer_length(received: bytes) -> int:
    if len(received) < HEAD.size:
        return 0
    end = HEAD.size + HEAD.unpack_from(received)[2] + 1
    return end if len(received) >= end else 0


def ask(request: bytes, expected: type[Frame]) -> Generator[bytes, bytes, bytes]:
    """Sends a request and returns the next frame. Raises `Refused` unless the frame has the `expected` method."""
    answer = yield request
    if int.from_bytes(answer[HEAD.size : HEAD.size + 4]) != expected.index:
        raise Refused(f"not {expected.name}: {answer!r}")
    return answer


def greet() -> Work:
    """Opens a channel with publisher confirms. Returns a counter for the channel's publish sequence numbers."""
    yield from ask(marshal(ProtocolHeader(), 0), Connection.Start)
    yield from ask(marshal(Connection.StartOk(response="\0guest\0guest"), 0), Connection.Tune)
    tuned = marshal(Connection.TuneOk(channel_max=1, frame_max=131_072, heartbeat=0), 0)
    yield from ask(tuned + marshal(Connection.Open(), 0), Connection.OpenOk)
    yield from ask(marshal(Channel.Open(), 1), Channel.OpenOk)
    yield from ask(marshal(Confirm.Select(), 1), Confirm.SelectOk)
    return count(1)


@cache
def published(value: bytes) -> bytes:
    """Returns the frames that publish a persistent message."""
    header = ContentHeader(body_size=len(value), properties=Basic.Properties(delivery_mode=2))
    frames = (Basic.Publish(routing_key="bench"), header, ContentBody(value))
    return b"".join(marshal(frame, 1) for frame in frames)


def confirmed(messages: bytes, numbers: Sequence[int]) -> Generator[bytes, bytes]:
    """Publishes messages and waits until all are confirmed. One confirm may cover several messages."""
    waiting = set(numbers)
    while waiting:
        answer = yield from ask(messages, Basic.Ack)
        messages = b""
        _, tag, several = DELIVERY.unpack_from(answer, HEAD.size)
        waiting = {number for number in waiting if number > tag} if several else waiting - {tag}


def put(value: bytes, numbers: Iterator[int]) -> Work:
    return confirmed(published(value), [next(numbers)])


def batch(value: bytes, numbers: Iterator[int]) -> Work:
    return confirmed(published(value) * BATCH, [next(numbers) for _ in range(BATCH)])


def cycle(value: bytes, numbers: Iterator[int]) -> Work:
    yield from put(value, numbers)
    got = yield from ask(GET, Basic.GetOk)
    yield b""  # content header
    yield b""  # content body
    _, tag, _ = DELIVERY.unpack_from(got, HEAD.size)
    yield from ask(marshal(Basic.Ack(tag), 1) + FENCE, Basic.QosOk)


class RabbitMQ:
    """Implements `Adapter`."""

    name = RABBITMQ
    greet = staticmethod(greet)
    answer_length = staticmethod(answer_length)
    works = MappingProxyType({QUEUE_CYCLE: cycle, QUEUE_BATCH: batch})

    @contextmanager
    def running(self, nodes: int) -> Iterator[Sequence[Address]]:
        # Bypass Debian's `rabbitmq-server` wrapper, which would switch to another user.
        programs = from_debian("rabbitmq-server", "rabbitmq-server") and Path("/usr/lib/rabbitmq/bin")
        ports = range(FIRST_PORT + 1, FIRST_PORT + 1 + 2 * nodes, 2)
        with ExitStack() as stack:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rabbitmq-")))
            environ = _environ(home, ports)
            # Start Erlang's port mapper here. Otherwise the nodes start an epmd that outlives them.
            epmd = (from_debian("epmd", "rabbitmq-server"), "-address", "127.0.0.1", "-port", str(FIRST_PORT))
            stack.enter_context(running(epmd, home / "epmd.log"))
            for port in ports:
                own = {
                    "RABBITMQ_NODENAME": f"rabbit{port}@localhost",
                    "RABBITMQ_NODE_PORT": str(port),
                    "RABBITMQ_DIST_PORT": str(port + 1),
                }
                stack.enter_context(running((programs / "rabbitmq-server",), home / f"{port}.log", environ | own))
            addresses = [("127.0.0.1", port) for port in ports]
            wait_until(lambda: all(do(greet(), address, answer_length) for address in addresses), "RabbitMQ")
            self._programs, self._environ, self._first_node = programs, environ, f"rabbit{ports[0]}@localhost"
            self._control("await_online_nodes", str(nodes))
            do(_declare(), addresses[0], answer_length)
            yield addresses

    def check_quorum_queues(self, names: Sequence[str], members: int) -> None:
        """Raises `Refused` unless the running cluster has these quorum queues, and the first node is their leader."""
        queues = json.loads(self._control("list_queues", "name", "type", "leader", "online", "--formatter", "json"))
        found = {each["name"]: (each["type"], each["leader"], len(each["online"])) for each in queues}
        for name in names:
            if found.get(name) != ("quorum", self._first_node, members):
                wanted = f"a quorum queue with {members} members, led by {self._first_node}"
                raise Refused(f"{name} is not {wanted}: {found.get(name)}")

    def _control(self, *arguments: str) -> bytes:
        command = (self._programs / "rabbitmqctl", "--node", self._first_node, *arguments)
        return subprocess.run(command, env=self._environ, check=True, capture_output=True).stdout


def _environ(home: Path, ports: Sequence[int]) -> dict[str, str]:
    """Writes the config files and returns the environment for a localhost-only cluster with its data in `home`."""
    cookie = home / ".erlang.cookie"
    cookie.write_text(secrets.token_hex())
    cookie.chmod(0o400)
    formation = "cluster_formation.peer_discovery_backend = classic_config\n"
    members = [f"cluster_formation.classic_config.nodes.{port} = rabbit{port}@localhost\n" for port in ports]
    (home / "rabbitmq.conf").write_text(formation + "".join(members))
    (home / "plugins").write_text("[].\n")
    return {
        "PATH": os.environ["PATH"],
        # Makes the start script `exec` the node.
        "RUNNING_UNDER_SYSTEMD": "true",
        "HOME": str(home),
        "ERL_EPMD_PORT": str(FIRST_PORT),
        "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
        "RABBITMQ_MNESIA_BASE": str(home / "data"),
        "RABBITMQ_LOG_BASE": str(home / "log"),
    }


def _declare() -> Work:
    yield from greet()
    queue = Queue.Declare(queue="bench", durable=True, arguments={"x-queue-type": "quorum"})
    yield from ask(marshal(queue, 1), Queue.DeclareOk)
