"""Implements the operations that return 15 minutes of metrics for one lock, one queue or one cache key prefix.

They use POST, because the first request for an item starts its recording (`common.telemetry.item_history`). They read
only this node's samples, so they work without a leader.
"""

from collections.abc import Callable, Mapping
from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.names import Name, check_name
from mufakat_server.common.telemetry.history import INTERVAL_SECONDS
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Operations, fields, post
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.bodies import keys_in
from mufakat_server.services.cache.local.parts import LocalCache, local_cache
from mufakat_server.services.lock.bodies import LockBody, key_of
from mufakat_server.services.lock.local.parts import LocalLocks, local_locks
from mufakat_server.services.queue.local.parts import LocalQueues, local_queues

from .history import last_sample_at

#: Maximum length of a prefix. It is larger than any key length that a node's settings can allow.
PREFIX_LENGTH_MAX = 16_384
#: The errors of a node that is still starting, or whose data is damaged.
_START = ("no_leader", "no_quorum", "storage_failed", "stopping")

_lock, _queue, _cache = Operations("lock"), Operations("queue"), Operations("cache")


class QueueHistoryBody(Struct, forbid_unknown_fields=True):
    queue: Name


class PrefixHistoryBody(Struct, forbid_unknown_fields=True):
    prefix: Annotated[str, Meta(max_length=PREFIX_LENGTH_MAX, description="key prefix; empty for all keys")]


class ItemSamples(Answer, kw_only=True):
    """`columns` maps each name to a list with one number per interval of `seconds` seconds, oldest first. The lists
    begin when this node began to record the item, so they are empty at first. A value is null if it is unknown. The
    newest interval ended at `ends_at`, in seconds since 1970 by this node's clock."""

    node: str
    seconds: int
    ends_at: float
    columns: Mapping[str, list[float | None]]


@_lock.answers(
    "lock.history",
    post("/lock/history"),
    names=fields("key", "name"),
    refuses=_START,
    right="reader",
    example={"key": "A"},
)
async def lock_history(call: Call, body: LockBody) -> ItemSamples:
    """Get this node's samples of one lock for the last 15 minutes.

    The first request starts the recording. The columns are `holders` and `waiting`, at the end of each interval.
    """
    return _samples(call, local_locks, key_of(body, call.context))


@_queue.answers(
    "queue.history",
    post("/queue/history"),
    names=fields("queue"),
    refuses=_START,
    right="reader",
    example={"queue": "jobs"},
)
async def queue_history(call: Call, body: QueueHistoryBody) -> ItemSamples:
    """Get this node's samples of one queue for the last 15 minutes.

    The oldest 200 queues are always recorded. For another queue, the first request starts the recording. The columns
    are `ready`, `in_flight`, `delayed`, `dead`, `enqueued_per_s`, `delivered_per_s` and `acknowledged_per_s`.
    """
    name = check_name(body.queue, "queue", call.context.settings.name_bytes_max, is_new=False)
    return _samples(call, local_queues, name)


@_cache.answers(
    "cache.history",
    post("/cache/history"),
    names=keys_in(lambda body: (body.prefix,)),
    refuses=_START,
    right="reader",
    example={"prefix": "a:"},
)
async def prefix_history(call: Call, body: PrefixHistoryBody) -> ItemSamples:
    """Get this node's samples of the keys with a prefix for the last 15 minutes.

    The first request starts the recording. The columns are `keys`, `writes_per_s`, `fills_per_s`, `deleted_per_s`,
    `expired_per_s` and `evicted_per_s`. They count the changes of all nodes. `keys` includes expired keys that are
    not removed yet.
    """
    return _samples(call, local_cache, body.prefix)


def _samples(
    call: Call, local_of: Callable[[NodeContext], LocalLocks | LocalQueues | LocalCache], name: str
) -> ItemSamples:
    context = call.context
    # This call raises if the node's data for the Raft group is damaged. Such a node has no history to return.
    call.node()
    columns = local_of(context).history.request(name)
    ends_at = last_sample_at(context)
    return ItemSamples(node=context.node_id, seconds=INTERVAL_SECONDS, ends_at=ends_at, columns=columns)


operations = (*_lock, *_queue, *_cache)
