"""Corrects a reply that grants or extends a lock (see `lock_grants`), if the lock has expired in the meantime.

A partitioned or paused node learns late that its write was applied. By then a lock from `SET key token NX PX` may
have expired, and another client may hold it. A reply of `OK` would make both clients act as the holder.

The correction is the command's own reply for a failure where it has one. An error would make client libraries
raise an exception, and discard the other results of the pipeline or transaction.
"""

from collections.abc import Iterable
from typing import Any

from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.requests.deadlines import ENDLESS
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.cache.replica import CacheReplica
from mufakat_server.services.cache.replicated.tables.kept_replies import Replied

from ..resp.replies import OK, Encoded, RedisError, encode
from .messages import Expiring

#: A reply is late if it takes at least this long. Shorter delays are normal, even if they exceed the time to live.
LATE_MS = 250

_EXPIRED = RedisError("ERR the command was executed, but its key expired before this reply")
_OK, _ONE = b"+OK\r\n", b":1\r\n"


async def catch_up(node: Replica) -> bool:
    """Updates the replica and the estimate of the cluster time after a pause. Returns False if that fails."""
    try:
        await node.read_index(ENDLESS)
    except RaftError:
        return False
    return True


def is_lost(node: CacheReplica, replied: Replied, each: Expiring, waited_ms: int, is_current: bool) -> bool:
    """Returns True if the reply must not report success. `waited_ms` is the local time since its request was sent."""
    if each.ttl_ms > (node.cluster_time_ms() - replied.time_ms if is_current else waited_ms):
        return False
    line = node.machine.inner.store.line(each.name) if is_current else None
    is_replaced = not is_current or (line is not None and line.version > replied.index)
    return (each.is_lock or is_replaced) if waited_ms >= LATE_MS else (each.is_lock and is_replaced)


def correct(outcomes: list[Any], lost: Iterable[Expiring], protocol: int, *, is_late: bool) -> None:
    """Replaces the replies of the lost locks in `outcomes`, a result of `outcomes_of`."""
    replies = {(each.position, each.start): each for each in sorted(lost, key=lambda each: each.is_lock)}
    # A replacement moves the later replies of a transaction, so the last one is replaced first.
    for (position, _), each in sorted(replies.items(), reverse=True):
        if not each.stop:
            failure = _failure(each, _OK if outcomes[position] is OK else outcomes[position])
            if is_late or failure is not _EXPIRED:
                outcomes[position] = failure
            continue
        if not isinstance(outcomes[0], Encoded):
            outcomes[0] = Encoded([bytes(outcomes[0])])
        _correct_within(outcomes, each, protocol, is_late)


def _failure(each: Expiring, reply: Any) -> Any:
    if reply == _OK and (each.is_plain or each.is_lock):
        # Nil makes lock libraries retry.
        return None
    # Other scripts get an error, because a client that retries could repeat their other effects.
    return 0 if reply == _ONE and each.is_plain else _EXPIRED


def _correct_within(outcomes: list[Encoded], each: Expiring, protocol: int, is_late: bool) -> None:
    """Replaces the bytes from `each.start` to `each.stop` of a transaction's reply. They may span several pieces."""
    overlaps, offset = [], 0
    for pieces in outcomes:
        for number, piece in enumerate(pieces):
            if offset < each.stop and each.start < offset + len(piece):
                overlaps.append((pieces, number, max(0, each.start - offset), each.stop - offset))
            offset += len(piece)
    failure = _failure(each, b"".join(pieces[number][start:stop] for pieces, number, start, stop in overlaps))
    if is_late or failure is not _EXPIRED:
        replacement = encode(failure, protocol)
        for pieces, number, start, stop in overlaps:
            pieces[number], replacement = pieces[number][:start] + replacement + pieces[number][stop:], b""
