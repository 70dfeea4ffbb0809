"""Adapter for a local Mufakat cluster that runs the code of any checkout.

Each operation is written once and takes the transport as a parameter, so it works over HTTP and over the stream
(`bench.systems.stream`).
"""

import json
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from types import MappingProxyType
from urllib.request import urlopen

from bench import http
from bench.checkout import HERE, code_path, programs
from bench.nodes import Nodes
from bench.scenarios import OURS
from bench.systems import KEYS, LOCK_ACQUIRE, LOCK_CYCLE, QUEUE_BATCH, QUEUE_CYCLE, QUEUE_PUT, READ, WRITE
from bench.systems.programs import wait_until
from bench.users import Address, Refused, Work
from mufakat_server.common.settings.config import PEER_PORT_OFFSET
from mufakat_server.services.tools.launcher.processes import is_port_free

#: Range (start, stop, step) in which to search for the first port of a cluster.
_PORTS = (18_700, 20_700, 10)

#: Sends an operation name and a body. Returns the response, which ends with a JSON object.
Ask = Callable[[str, bytes], Generator[bytes, bytes, bytes]]
#: Creates an operation from a value and a transport.
Piece = Callable[[bytes, Ask], Work]

_numbers = count()


def write(value: bytes, ask: Ask) -> Work:
    yield from ask("cache.put", b'{"key":"key-%d","val":"%b"}' % (next(_numbers) % KEYS, value))


def read(value: bytes, ask: Ask) -> Work:
    answer = yield from ask("cache.get", b'{"key":"key-%d"}' % (next(_numbers) % KEYS))
    if b'"hit":true' not in answer:
        raise Refused("the key is not there")


def lock_acquire(value: bytes, ask: Ask) -> Work:
    yield from ask("lock.acquire", b'{"key":"kept-%d","client_id":"bench"}' % next(_numbers))


def lock_cycle(value: bytes, ask: Ask) -> Work:
    lock = b'{"key":"lock-%d","client_id":"bench"}' % next(_numbers)
    yield from ask("lock.acquire", lock)
    yield from ask("lock.release", lock)


def queue_put(value: bytes, ask: Ask) -> Work:
    yield from ask("queue.push", b'{"queue":"put","payload":"%b"}' % value)


def queue_cycle(value: bytes, ask: Ask) -> Work:
    yield from ask("queue.push", b'{"queue":"cycle","payload":"%b"}' % value)
    answer = yield from ask("queue.deq", b'{"queue":"cycle"}')
    taken = json.loads(answer[answer.index(b"{") :])
    yield from ask("queue.ack", f'{{"msg_id":"{taken["msg_id"]}","receipt":"{taken["receipt"]}"}}'.encode())


def queue_batch(value: bytes, ask: Ask, messages: int = 100, queue: bytes = b"batch") -> Work:
    each = b'{"payload":"%b"}' % value
    yield from ask("queue.enq_batch", b'{"queue":"%b","messages":[%b]}' % (queue, b",".join([each] * messages)))


PIECES: Mapping[str, Piece] = {
    WRITE: write,
    READ: read,
    LOCK_ACQUIRE: lock_acquire,
    LOCK_CYCLE: lock_cycle,
    QUEUE_PUT: queue_put,
    QUEUE_CYCLE: queue_cycle,
    QUEUE_BATCH: queue_batch,
}
#: The Raft group that handles each operation.
GROUPS = {
    WRITE: "cache", READ: "cache", LOCK_ACQUIRE: "lock", LOCK_CYCLE: "lock",
    QUEUE_PUT: "queue", QUEUE_CYCLE: "queue", QUEUE_BATCH: "queue",
}  # fmt: skip


def check(answer: bytes) -> bytes:
    """Returns the response unchanged, or raises `Refused` if it has `"ok":false`."""
    if b'"ok":false' in answer:
        raise http.refusal(answer)
    return answer


def _ask_by_http(address: Address, operation: str, body: bytes) -> Generator[bytes, bytes, bytes]:
    return check((yield from http.ask(http.post(address, f"/{operation.replace('.', '/')}", body))))


def _by_http(piece: Piece, value: bytes, address: Address) -> Work:
    return piece(value, partial(_ask_by_http, address))


class Mufakat:
    """Implements `System` with the code of `checkout`."""

    name = OURS
    answer_length = staticmethod(http.answer_length)
    greet = None
    works = MappingProxyType({name: partial(_by_http, piece) for name, piece in PIECES.items()})

    def __init__(self, checkout: Path = HERE) -> None:
        self._checkout = checkout

    @contextmanager
    def running(self, nodes: int) -> Iterator[tuple[Address, ...]]:
        addresses, mufakat = free_addresses(nodes), programs(self._checkout) / "mufakat"
        with (
            TemporaryDirectory(prefix="mufakat-bench-") as home,
            Nodes(Path(home), addresses, mufakat=mufakat, PYTHONPATH=code_path(self._checkout)).running(),
        ):
            wait_until(partial(_is_raised, addresses[0]), "the version of the logs")
            yield addresses


def _is_raised(address: Address) -> bool:
    """Returns True if every group uses the newest log version of its release. This happens shortly after readiness.
    """
    with urlopen("http://{}:{}/status".format(*address)) as answer:
        groups = json.load(answer)["groups"].values()
    return all(each.get("version") == each.get("known") for each in groups)


def free_addresses(nodes: int) -> tuple[Address, ...]:
    """Returns unused addresses, so that a node of another cluster is not mistaken for a node of this cluster."""
    for first in range(*_PORTS):
        ports = range(first, first + nodes)
        if all(is_port_free("127.0.0.1", port + shift) for port in ports for shift in (0, PEER_PORT_OFFSET)):
            return tuple(("127.0.0.1", port) for port in ports)
    raise OSError("No free ports were found.")


def leader_first(addresses: Sequence[Address], work: str) -> tuple[Address, ...]:
    """Returns the addresses rotated so that the leader of the group that handles `work` is first."""
    leader = ""

    def has_leader() -> bool:
        nonlocal leader
        with urlopen("http://{}:{}/health".format(*addresses[0])) as answer:
            leader = json.load(answer)["groups"][GROUPS[work]]["leader"]
        return bool(leader)

    # The previous load may have caused an election.
    wait_until(has_leader, "a leader")
    first = int(leader.removeprefix("node")) - 1
    return (*addresses[first:], *addresses[:first])
