"""Checks the requests of access tokens that may use only names with certain prefixes, such as `billing/`.

A *rule* extracts the names from the request of one operation. A token with prefixes cannot call an operation that
has no rule here. That makes a new operation safe by default.
"""

from collections.abc import Callable, Iterable
from typing import Any

from mufakat_server.services.base.api.access import check_names, name_refused, out_of_bounds
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Operation
from mufakat_server.services.cache.databases import stored_prefixes
from mufakat_server.services.queue.bodies import QUEUE_DEFAULT, message_id_of
from mufakat_server.services.queue.ownership import check_messages, check_move

#: A rule: returns the names in the body of a request, with None for each omitted field.
Read = Callable[[Any], Iterable[str | None]]


def _nothing(body: Any) -> Iterable[str]:
    return ()


def _lock(body: Any) -> Iterable[str | None]:
    return body.key, body.name


def _queue(body: Any) -> Iterable[str]:
    return (body.queue,)


def _key(body: Any) -> Iterable[str | None]:
    return (body.key,)


def _tags(body: Any) -> Iterable[str]:
    return (tag for item in body.items for tag in item.tags)


def _delivery(body: Any) -> Iterable[tuple[str | None, str | None]]:
    return ((body.msg_id, body.receipt),)


def _deliveries(body: Any) -> Iterable[tuple[str, str | None]]:
    return ((each, None) if isinstance(each, str) else (each.msg_id, each.receipt) for each in body.messages or ())


def _rules(read: Read, names: str) -> dict[str, Read]:
    return dict.fromkeys(names.split(), read)


#: The locks, queues, schedules and tags that an operation names.
_NAMES: dict[str, Read] = {
    # These responses have counts for the whole node or group, but no names.
    **_rules(_nothing, "node.health node.livez node.readyz node.status node.elections node.history"),
    **_rules(_nothing, "node.backups cache.eviction"),
    # The list operations filter their results by the token's prefixes. `queue.cancel_move` has its own check below.
    **_rules(_nothing, "lock.list queue.list queue.schedules cache.lines queue.cancel_move"),
    **_rules(_nothing, "cache.largest cache.slowlog node.log"),
    **_rules(_lock, "lock.acquire lock.release lock.renew lock.force_release lock.validate lock.status lock.graph"),
    **_rules(_lock, "lock.history lock.watch"),
    "lock.acquire_many": lambda body: (name for each in body.locks for name in _lock(each)),
    **_rules(_queue, "queue.enq queue.push queue.deq queue.consume queue.pop queue.stats queue.moves"),
    **_rules(_queue, "queue.redrive queue.purge queue.delete queue.sweeps queue.history"),
    "queue.enq_batch": lambda body: (body.queue if each.queue is None else each.queue for each in body.messages),
    "queue.ack": lambda body: (QUEUE_DEFAULT if each.queue is None else each.queue for each in body.then or ()),
    "queue.config": lambda body: (body.queue, body.dead_letter_queue or None),
    "queue.peek": lambda body: _queue(body) if body.msg_id is None else (),
    "queue.move": lambda body: (body.queue, body.to),
    "queue.schedule": lambda body: (body.name, body.queue),
    "queue.unschedule": lambda body: (body.name,),
    "cache.put": lambda body: body.tags,
    **_rules(_tags, "cache.mput cache.commit"),
    "cache.invalidate": lambda body: (body.tag,),
}

#: The cache keys that an operation names.
_KEYS: dict[str, Read] = {
    **_rules(_key, "cache.put cache.get cache.read cache.renew cache.delete cache.incr cache.line cache.elements"),
    "cache.mget": lambda body: body.keys,
    "cache.mput": lambda body: (item.key for item in body.items),
    "cache.commit": lambda body: (*(item.key for item in body.items), *body.delete, *body.if_versions),
    "cache.watch": lambda body: (body.key, body.prefix),
    "cache.history": lambda body: (body.prefix,),
}

#: The messages that an operation names, as ids with optional receipts.
_MESSAGES: dict[str, Callable[[Any], Iterable[tuple[str | None, str | None]]]] = {
    **dict.fromkeys(("queue.nack", "queue.extend", "queue.reject"), _delivery),
    "queue.ack": lambda body: (*_delivery(body), *_deliveries(body)),
    "queue.ack_batch": _deliveries,
    "queue.cancel": lambda body: ((msg_id, None) for msg_id in body.msg_ids),
    "queue.peek": lambda body: ((body.msg_id, None),),
}


async def check_request(operation: Operation, call: Call[Any], body: Any) -> None:
    """Raises a 403 `ApiError` if the request uses a name outside the prefixes of its token."""
    token, name = call.token, operation.name
    if token is None or not token.is_limited:
        return
    if name not in _NAMES and name not in _KEYS and name not in _MESSAGES:
        raise out_of_bounds(token, f"`{name}`, which concerns the whole cluster")
    check_names(token, _NAMES.get(name, _nothing)(body))
    for key in _KEYS.get(name, _nothing)(body):
        if key is not None and not key.startswith(stored_prefixes(token.prefixes)):
            raise name_refused(token, key)
    if name in _MESSAGES:
        await check_messages(call, [(message_id_of(id), receipt) for id, receipt in _MESSAGES[name](body) if id])
    elif name == "queue.cancel_move":
        await check_move(call, message_id_of(body.move_id))
