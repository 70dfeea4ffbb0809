"""Corrects the reply to a command whose key expired before the node could reply.

A partitioned or paused node learns late that its write was applied. By then a lock from `SET key token NX PX` may
have expired, and another client may hold it. A reply of `OK` would make both clients act as the holder.
"""

from typing import Any

from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.requests.deadlines import ENDLESS
from mufakat_server.services.cache.replicated.tables.kept_replies import Replied

from ..resp.replies import OK, RedisError
from .messages import Expiring

#: A reply is late if it takes at least this long. Shorter delays are normal, even if they exceed the time to live.
LATE_MS = 250

_EXPIRED = RedisError("ERR the command was executed, but its key expired before this reply")


async def catch_up(node: RaftNode) -> bool:
    """Updates the replica and the estimate of the cluster time after a pause. Returns False if that fails."""
    try:
        await node.read_index(ENDLESS)
    except RaftError:
        return False
    return True


def correct(node: RaftNode, replied: Replied, each: Expiring, outcome: Any, waited_ms: int, is_current: bool) -> Any:
    """Returns the reply to the command that has written `each`. `waited_ms` is the local time since it was sent."""
    if each.ttl_ms > (node.cluster_time_ms() - replied.time_ms if is_current else waited_ms):
        return outcome
    line, is_late = node.machine.inner.line(each.name), waited_ms >= LATE_MS
    is_replaced = not is_current or (line is not None and line.version > replied.index)
    if outcome is OK and each.is_pinned and (is_replaced or is_late):
        # This server pins keys that are written like locks (`SET NX PX`). Nil makes lock libraries retry.
        return None
    # Not nil, because the client would then retry, and a script could repeat its other effects.
    return _EXPIRED if is_replaced and is_late else outcome
