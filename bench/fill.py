"""Preloads a cluster with locks, cache keys or messages before a measurement, using concurrent stream requests."""

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count

from bench.systems import LOCK_CYCLE, QUEUE_CYCLE, WRITE, stream
from bench.systems.mufakat import GROUPS, Ask, Piece, queue_batch
from bench.users import Address, Load, Seen, User, Work, do_work

#: Preloading stops after this time, even if it is incomplete.
SECONDS_MAX = 60.0
_BATCH = 1_000

_numbers = count()


def _lock(ask: Ask, value_bytes: int) -> Work:
    yield from ask("lock.acquire", b'{"key":"held-%d","client_id":"holder"}' % next(_numbers))


def _keys(ask: Ask, value_bytes: int) -> Work:
    value = b"v" * value_bytes
    items = b",".join(b'{"key":"kept-%d","val":"%b"}' % (next(_numbers), value) for _ in range(_BATCH))
    yield from ask("cache.mput", b'{"items":[%b]}' % items)


def _messages(ask: Ask, value_bytes: int) -> Work:
    """Enqueues a batch in the queue that the measurement uses, so the preloaded messages are at its head."""
    return queue_batch(ask, value_bytes, _BATCH, b"cycle")


@dataclass(frozen=True, slots=True)
class _Filling:
    piece: Piece
    objects: int
    at_once: int
    #: Higher limits for the group. With the defaults, it would reject or evict some of a million objects.
    limits: bytes


_FILLINGS = {
    LOCK_CYCLE: _Filling(_lock, 1, 1_000, b'"holds_max":10000000,"bytes_max":10000000000'),
    WRITE: _Filling(_keys, _BATCH, 4, b'"lines_max":10000000,"bytes_max":10000000000'),
    QUEUE_CYCLE: _Filling(_messages, _BATCH, 10, b'"bytes_max":10000000000'),
}


async def fill(addresses: Sequence[Address], work: str, value_bytes: int, *, held: int, wanted: int) -> int:
    """Grows the cluster from `held` to about `wanted` objects of the type that `work` uses. Returns the new count.

    Raises: Refused: The limits could not be raised.
    """
    filling = _FILLINGS[work]
    limits = b'{"group":"%b","limits":{%b}}' % (GROUPS[work].encode(), filling.limits)
    until = time.perf_counter() + SECONDS_MAX
    async with stream.connected(addresses, filling.at_once) as users:
        seen = await _once(users[:1], lambda ask, _: ask("admin.set_limits", limits), value_bytes)
        if seen.refusals:
            raise seen.refusals[0]
        while held < wanted and time.perf_counter() < until:
            busy = users[: math.ceil((wanted - held) / filling.objects)]
            held += filling.objects * len((await _once(busy, filling.piece, value_bytes)).latencies)
    return held


async def _once(users: Sequence[User], piece: Piece, value_bytes: int) -> Seen:
    """Lets each user run `piece` once."""
    return await do_work(users, stream.by_stream(piece, value_bytes), Load(len(users), seconds=0))
