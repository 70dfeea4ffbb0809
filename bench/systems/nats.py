"""Adapter for three NATS servers with a replicated JetStream stream. It uses the NATS text protocol.

Each connection subscribes to its own inbox subject and receives its replies there.
"""

import json
import tempfile
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from types import MappingProxyType
from typing import Any

from bench.systems import QUEUE_BATCH, QUEUE_CYCLE, QUEUE_PUT
from bench.systems.programs import FIRST_PORT, from_wheels, running, wait_until
from bench.users import Address, Refused, Work, do

BATCH = 100

#: Work queue retention removes a message when it is acknowledged.
STREAM = {"name": "bench", "subjects": ["bench"], "retention": "workqueue", "storage": "file"}
CONSUMER = {"durable_name": "workers", "ack_policy": "explicit", "max_ack_pending": -1, "max_waiting": 10_000}

_inboxes = count()


def answer_length(received: bytes) -> int:
    """Returns the length of the first line or `MSG subject id [reply-to] length` with its payload; 0 if incomplete.
    """
    end = received.find(b"\r\n") + 2
    if end < 2 or not received.startswith(b"MSG "):
        return end if end >= 2 else 0
    end += int(received[received.rindex(b" ", 0, end) : end]) + 2
    return end if len(received) >= end else 0


def greet() -> Work:
    """Performs the handshake and returns the inbox of the connection."""
    inbox = b"_INBOX.%d" % next(_inboxes)
    yield b""
    answer = yield b'CONNECT {"verbose":false,"pedantic":false}\r\nSUB %b 1\r\nPING\r\n' % inbox
    if answer != b"PONG\r\n":
        raise Refused(answer.decode())
    return inbox


def publish(subject: bytes, inbox: bytes, payload: bytes) -> bytes:
    """Returns a `PUB` command with `inbox` as the reply subject."""
    return b"PUB %b %b %d\r\n%b\r\n" % (subject, inbox, len(payload), payload)


def ask(request: bytes) -> Generator[bytes, bytes, bytes]:
    """Sends a request and returns the next message. Replies to any `PING` from the server while it waits."""
    answer = yield request
    while answer == b"PING\r\n":
        answer = yield b"PONG\r\n"
    if not answer.startswith(b"MSG ") or b'"error":' in answer:
        raise Refused(answer.decode())
    return answer


def put(value_bytes: int) -> Callable[[bytes], Work]:
    """Publishes a message and waits for the acknowledgement."""
    payload = bytes(value_bytes)

    def work(inbox: bytes) -> Work:
        yield from ask(publish(b"bench", inbox, payload))

    return work


def batch(value_bytes: int) -> Callable[[bytes], Work]:
    """Publishes `BATCH` pipelined messages and waits for all acknowledgements."""
    payload = bytes(value_bytes)

    def work(inbox: bytes) -> Work:
        yield from ask(publish(b"bench", inbox, payload) * BATCH)
        for _ in range(BATCH - 1):
            yield from ask(b"")

    return work


def cycle(value_bytes: int) -> Callable[[bytes], Work]:
    """Publishes a message, fetches a message, acknowledges it and waits for the confirmation."""
    payload = bytes(value_bytes)

    def work(inbox: bytes) -> Work:
        yield from ask(publish(b"bench", inbox, payload))
        message = yield from ask(publish(b"$JS.API.CONSUMER.MSG.NEXT.bench.workers", inbox, b"1"))
        # The fields are MSG, subject, id, ack subject and length. An error reply has no ack subject.
        head = message.partition(b"\r\n")[0].split(b" ")
        if len(head) < 5:
            raise Refused("no message was delivered")
        yield from ask(publish(head[3], inbox, b"+ACK"))

    return work


class Nats:
    """Implements `System`."""

    name = "NATS 2.15"
    durability = "It is on the disks of a majority of the servers, for which `sync_interval` has to be `always`."
    greet = staticmethod(greet)
    answer_length = staticmethod(answer_length)
    works = MappingProxyType({QUEUE_PUT: put, QUEUE_CYCLE: cycle, QUEUE_BATCH: batch})

    @contextmanager
    def running(self, nodes: int) -> Iterator[Sequence[Address]]:
        program = from_wheels("nats-server")
        ports = range(FIRST_PORT, FIRST_PORT + 2 * nodes, 2)
        routes = ", ".join(f'"nats://127.0.0.1:{port + 1}"' for port in ports)
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nats-")))
            for port in ports:
                settings = folder / f"{port}.conf"
                cluster = f'cluster {{ name: bench, listen: "127.0.0.1:{port + 1}", routes: [{routes}] }}'
                settings.write_text(
                    f'server_name: "{port}"\nlisten: "127.0.0.1:{port}"\n{cluster if nodes > 1 else ""}\n'
                    f'jetstream {{ store_dir: "{folder / str(port)}", sync_interval: always }}\n'
                )
                stack.enter_context(running((program, "--config", settings), folder / f"{port}.log"))
            addresses = [("127.0.0.1", port) for port in ports]
            stream = {**STREAM, "num_replicas": nodes}
            wait_until(lambda: "config" in _call(addresses[0], "STREAM.CREATE.bench", stream), "NATS")
            _call(addresses[0], "CONSUMER.DURABLE.CREATE.bench.workers", {"stream_name": "bench", "config": CONSUMER})
            wait_until(lambda: _is_whole(addresses[0], nodes), "the stream of NATS")
            leader = _call(addresses[0], "STREAM.INFO.bench", {})["cluster"]["leader"]
            yield sorted(addresses, key=lambda address: str(address[1]) != leader)


def _call(address: Address, operation: str, body: dict[str, object]) -> Any:
    def work() -> Work:
        inbox = yield from greet()
        answer = yield from ask(publish(f"$JS.API.{operation}".encode(), inbox, json.dumps(body).encode()))
        return json.loads(answer.split(b"\r\n", 1)[1])

    return do(work(), address, answer_length)


def _is_whole(address: Address, nodes: int) -> bool:
    """Returns True if all replicas of the stream are up to date."""
    cluster = _call(address, "STREAM.INFO.bench", {})["cluster"]
    return [replica["current"] for replica in cluster.get("replicas", ())] == [True] * (nodes - 1)
