"""Adapter for a local Mufakat cluster that runs the code of any checkout. It uses HTTP."""

import json
import random
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from types import MappingProxyType
from typing import Any

import msgspec

from bench import http
from bench.checkout import HERE, code_path, programs
from bench.nodes import Nodes
from bench.scenarios import OURS
from bench.systems import (
    CONTENDED_LOCK,
    FEW_WRITES,
    FIRST_READ,
    HALF_WRITES,
    KEYS,
    LOCK_ACQUIRE,
    LOCK_AGAIN,
    LOCK_CYCLE,
    QUEUE_BATCH,
    QUEUE_BATCH_CYCLE,
    QUEUE_CYCLE,
    READ,
    SEND,
    WRITE,
)
from bench.systems.programs import wait_until
from bench.users import Address, Refused, Work
from mufakat_server.common.settings.config import PEER_PORT_OFFSET
from mufakat_server.services.tools.launcher.processes import is_port_free

#: Range (start, stop, step) in which to search for the first port of a cluster.
_PORTS = (18_700, 20_700, 10)

ALL_GROUPS = ("lock", "queue", "cache")
#: The Raft group that handles each operation.
GROUPS = {
    WRITE: "cache", READ: "cache", LOCK_ACQUIRE: "lock", LOCK_CYCLE: "lock", CONTENDED_LOCK: "lock",
    LOCK_AGAIN: "lock", SEND: "queue", QUEUE_CYCLE: "queue", QUEUE_BATCH: "queue", QUEUE_BATCH_CYCLE: "queue",
    FIRST_READ: "cache", FEW_WRITES: "cache", HALF_WRITES: "cache",
}  # fmt: skip

_numbers = count()


class _Receipt(msgspec.Struct):
    msg_id: str
    receipt: str


class _Receipts(msgspec.Struct):
    """The part of a response of `/queue/deq` that is the request of `/queue/ack`."""

    messages: list[_Receipt]


def check(answer: bytes) -> bytes:
    """Returns the response unchanged, or raises `Refused` if it has `"ok":false`."""
    if b'"ok":false' in answer:
        raise http.refusal(answer)
    return answer


def _ask(address: Address, path: str, body: bytes) -> Generator[bytes, bytes, bytes]:
    return check((yield from http.ask(http.post(address, path, body))))


def _write(value: bytes, address: Address) -> Work:
    yield from _ask(address, "/cache/put", b'{"key":"key-%d","val":"%b"}' % (next(_numbers) % KEYS, value))


def _read(value: bytes, address: Address) -> Work:
    answer = yield from _ask(address, "/cache/get", b'{"key":"key-%d"}' % (next(_numbers) % KEYS))
    if b'"hit":true' not in answer:
        raise Refused("the key is not there")


def _lock_acquire(value: bytes, address: Address) -> Work:
    yield from _ask(address, "/lock/acquire", b'{"key":"kept-%d","client_id":"bench"}' % next(_numbers))


def _lock_again(value: bytes, address: Address) -> Work:
    yield from _ask(address, "/lock/acquire", b'{"key":"held-%d","client_id":"bench"}' % (next(_numbers) % KEYS))


def _lock_cycle(value: bytes, address: Address) -> Work:
    lock = b'{"key":"lock-%d","client_id":"bench"}' % next(_numbers)
    yield from _ask(address, "/lock/acquire", lock)
    yield from _ask(address, "/lock/release", lock)


def _send(value: bytes, address: Address) -> Work:
    yield from _ask(address, "/queue/push", b'{"queue":"put","payload":"%b"}' % value)


def _queue_cycle(value: bytes, address: Address) -> Work:
    yield from _ask(address, "/queue/push", b'{"queue":"cycle","payload":"%b"}' % value)
    answer = yield from _ask(address, "/queue/deq", b'{"queue":"cycle"}')
    taken = json.loads(answer[answer.index(b"{") :])
    receipt = f'{{"msg_id":"{taken["msg_id"]}","receipt":"{taken["receipt"]}"}}'
    yield from _ask(address, "/queue/ack", receipt.encode())


def _queue_batch(value: bytes, address: Address) -> Work:
    messages = b",".join([b'{"payload":"%b"}' % value] * 100)
    yield from _ask(address, "/queue/enq_batch", b'{"queue":"batch","messages":[%b]}' % messages)


def _queue_batch_cycle(value: bytes, address: Address) -> Work:
    yield from _queue_batch(value, address)
    answer = yield from _ask(address, "/queue/deq", b'{"queue":"batch","max":100}')
    taken = msgspec.json.decode(answer[answer.index(b"{") :], type=_Receipts)
    yield from _ask(address, "/queue/ack", msgspec.json.encode(taken))


class Mufakat:
    """Implements `Adapter` with the code of `checkout`."""

    name = OURS
    answer_length = staticmethod(http.answer_length)
    greet = None
    works = MappingProxyType({
        WRITE: _write, READ: _read, LOCK_ACQUIRE: _lock_acquire, LOCK_AGAIN: _lock_again, LOCK_CYCLE: _lock_cycle,
        SEND: _send, QUEUE_CYCLE: _queue_cycle, QUEUE_BATCH: _queue_batch, QUEUE_BATCH_CYCLE: _queue_batch_cycle,
    })  # fmt: skip

    def __init__(self, checkout: Path = HERE) -> None:
        self._checkout = checkout

    @contextmanager
    def running(self, nodes: int) -> Iterator[tuple[Address, ...]]:
        with self.started(nodes, ALL_GROUPS) as cluster:
            yield cluster.addresses

    @contextmanager
    def running_as_redis(self, nodes: int) -> Iterator[tuple[Address, ...]]:
        """Like `running`, but opens the Redis ports and yields their addresses."""
        addresses = free_addresses(2 * nodes)[nodes:]
        with self.started(nodes, ALL_GROUPS, [port for _, port in addresses]):
            yield addresses

    @contextmanager
    def started(self, nodes: int, groups: Sequence[str], redis_ports: Sequence[int] = ()) -> Iterator[Nodes]:
        addresses, mufakat = free_addresses(nodes), programs(self._checkout) / "mufakat"
        environ = {"PYTHONPATH": code_path(self._checkout), "MUFAKAT_GROUPS": ",".join(groups)}
        with (
            TemporaryDirectory(prefix="mufakat-bench-") as home,
            Nodes(Path(home), addresses, mufakat=mufakat, redis_ports=redis_ports, **environ).running() as cluster,
        ):
            wait_until(partial(_is_raised, addresses[0]), "the version of the logs")
            yield cluster


def _groups_at(address: Address) -> Any:
    return json.loads(http.fetch(address, "/status"))["groups"]


def _is_raised(address: Address) -> bool:
    """Returns True if every group uses the newest log version of its release. This happens soon after readiness."""
    return all(each.get("version") == each.get("known") for each in _groups_at(address).values())


def snapshot_index(address: Address, work: str) -> int:
    """Returns the log index of this node's latest snapshot of the group that handles `work`."""
    return int(_groups_at(address)[GROUPS[work]]["snapshot_index"])


def free_addresses(nodes: int) -> tuple[Address, ...]:
    """Returns unused addresses, so that a node of another cluster is not mistaken for a node of this cluster."""
    # With a random order, two programs that search at the same time seldom find the same ports.
    for first in random.sample(range(*_PORTS), len(range(*_PORTS))):
        ports = range(first, first + nodes)
        if all(is_port_free("127.0.0.1", port + shift) for port in ports for shift in (0, PEER_PORT_OFFSET)):
            return tuple(("127.0.0.1", port) for port in ports)
    raise OSError("No free ports were found.")


def leader_first(addresses: Sequence[Address], work: str) -> tuple[Address, ...]:
    """Returns the addresses rotated so that the leader of the group that handles `work` is first."""
    leader = ""

    def has_leader() -> bool:
        nonlocal leader
        leader = json.loads(http.fetch(addresses[0], "/health"))["groups"][GROUPS[work]]["leader"]
        return bool(leader)

    # The previous load may have caused an election.
    wait_until(has_leader, "a leader")
    first = int(leader.removeprefix("node")) - 1
    return (*addresses[first:], *addresses[:first])
