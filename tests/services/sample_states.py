"""Sample commands for each service, and the state machines that result from them."""

import asyncio
from collections.abc import Iterable
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.cache.replicated.commands import Fill, Incr, Put
from mufakat_server.services.lock.replicated.commands import Acquire, Release
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.operations.maintenance import hash_of
from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue, EnqueueBatch

#: A command history. Each item is (cluster time, command, idempotency key).
Life = list[tuple[int, Any, str | None]]


def waiting(waiter: str, node: str) -> Acquire:
    return Acquire("a", "two", wait_ms=90_000, waiter=waiter, node=node, boot="x")


#: The commands before and after the snapshot, per group. The later commands retry keys and pass deadlines.
SAMPLE_COMMANDS: dict[str, tuple[Life, Life]] = {
    "lock": (
        [
            (1_000, Acquire("a", "one", ttl_ms=60_000, node="node1"), "key-1"),
            (1_200, waiting("w1", "node1"), "key-2"),
            (1_300, Acquire("a", "five", wait_ms=10, waiter="w2", node="node2", boot="y"), "key-3"),
        ],
        [
            (2_000, waiting("w9", "node3"), "key-2"),
            (2_100, Release("a", "one"), None),
            (70_000, Acquire("a", "one", ttl_ms=60_000, node="node3"), "key-1"),
        ],
    ),
    "queue": (
        [
            (1_000, Enqueue("q", b'"first"'), "key-1"),
            (1_000, EnqueueBatch(tuple(("q", b'"%d"' % n, n % 3, 0, 0) for n in range(600))), None),
            (1_300, Dequeue("q", 40, 4_000), "key-2"),
        ],
        [
            (2_000, Dequeue("q", 40, 4_000), "key-2"),
            (9_000, Dequeue("q", 700), None),
            (9_100, Enqueue("q", b'"again"'), "key-1"),
        ],
    ),
    "cache": (
        [
            (1_000, Put("a", b"1", "node1", ttl_ms=5_000), "key-1"),
            (1_200, Fill("a", "node3"), None),
            (1_300, Incr("count", 5, "node1"), "key-2"),
        ],
        [
            (2_000, Incr("count", 5, "node1"), "key-2"),
            (2_100, Put("a", b"2", "node2", if_version=1), None),
            (9_000, Fill("a", "node1"), None),
        ],
    ),
}


def live(machine: ReplicatedMachine, group_id: Life, *, first_index: int) -> list[tuple[Any, list]]:
    """Applies the commands and returns the result and the events of each."""
    told = []
    for number, (time_ms, command, key) in enumerate(group_id):
        context = ApplyContext(first_index + number, time_ms)
        mark = None if key is None else fingerprint(command)
        data = encode_command(command, idempotency_key=key, fingerprint=mark)
        told.append((machine.apply(context, data), [event for event in context.events if event[0] != "cache.line"]))
    return told


def restored(group: str, chunks: Iterable[bytes]) -> ReplicatedMachine:
    machine = SERVICES[group].replicated()
    machine.restore(chunks)
    return machine


def digest(machine: ReplicatedMachine) -> str:
    return asyncio.run(hash_of(machine.snapshot()))
