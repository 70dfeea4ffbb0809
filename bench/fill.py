"""Preloads a cluster with locks, cache keys or messages before a measurement, using concurrent stream requests."""

import math
import time
from collections.abc import Sequence
from itertools import count

from bench.scenarios import Case
from bench.systems import LOCK_CYCLE, QUEUE_CYCLE, WRITE, stream
from bench.systems.mufakat import GROUPS, Ask, lock_acquire, queue_batch
from bench.users import Address, Refused, Work, do_work

#: Preloading stops after this time, even if it is incomplete.
SECONDS_MAX = 60.0
_BATCH = 1_000

_numbers = count()


def _keys(value: bytes, ask: Ask) -> Work:
    items = b",".join(b'{"key":"kept-%d","val":"%b"}' % (next(_numbers), value) for _ in range(_BATCH))
    yield from ask("cache.mput", b'{"items":[%b]}' % items)


def _messages(value: bytes, ask: Ask) -> Work:
    """Enqueues a batch in the queue that the measurement uses, so the preloaded messages are at its head."""
    return queue_batch(value, ask, _BATCH, b"cycle")


#: For each workload: the operation that preloads, its number of objects, the number of concurrent operations, and
#: higher limits. With the default limits, the group would reject or evict some of a million objects.
_FILLINGS = {
    LOCK_CYCLE: (lock_acquire, 1, 1_000, b'"holds_max":10000000,"bytes_max":10000000000'),
    WRITE: (_keys, _BATCH, 4, b'"lines_max":10000000,"bytes_max":10000000000'),
    QUEUE_CYCLE: (_messages, _BATCH, 10, b'"bytes_max":10000000000'),
}


async def fill(addresses: Sequence[Address], case: Case, held: int) -> int:
    """Grows the cluster from `held` to about `case.state` objects. Returns the new count, or raises `Refused`."""
    operation, objects, at_once, limits = _FILLINGS[case.work]
    body = b'{"group":"%b","limits":{%b}}' % (GROUPS[case.work].encode(), limits)
    until = time.perf_counter() + SECONDS_MAX
    async with stream.connected(addresses, at_once) as users:
        seen = await do_work(users[:1], lambda _: stream.ask("admin.set_limits", body))
        if seen.failures:
            raise Refused(seen.commonest_error())
        while held < case.state and time.perf_counter() < until:
            busy = users[: math.ceil((case.state - held) / objects)]
            seen = await do_work(busy, lambda _: operation(b"v" * case.value_bytes, stream.ask))
            held += objects * seen.successes
    return held
