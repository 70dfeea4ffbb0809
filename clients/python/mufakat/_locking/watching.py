"""Implements `Lock.watch`."""

from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass

from .._connection.calls import Calls
from .._connection.subscription import Subscription

#: Maximum number of events that a watcher buffers.
WATCHED_MAX = 100


@dataclass(frozen=True, slots=True)
class LockHolder:
    """One holder of a lock, reported by `Lock.watch`.

    Attributes:
        owner: the name under which the cluster knows the holder.
        mode: `exclusive` or `shared`.
        token: the fencing token.
        value: the `value` with which the lock was acquired, or "".
    """

    owner: str
    mode: str
    token: int
    value: str


async def watch_holders(calls: Callable[[], Calls], key: str) -> AsyncGenerator[list[LockHolder]]:
    """`calls` is called in the event loop that iterates, which may differ from the creator's."""
    body = {"key": key}
    subscription = Subscription(calls(), "lock.watch", lambda: body, lambda: WATCHED_MAX)
    try:
        while True:
            event = await subscription.next()
            subscription.allow(1)
            body["since"] = event["position"]
            rows = event["data"]["holders"]
            yield [LockHolder(each["owner"], each["mode"], each["token"], each["value"]) for each in rows]
    finally:
        subscription.close()
