"""Carries Celery's transient messages: broadcasts to workers, their replies, and task results.

    published to a fanout exchange ──> every current listener
    published to a reply queue ──> the program that reads it ──acknowledged──> deleted

These messages are useless once their receiver has exited. So they are stored in Mufakat's cache, where unread entries
expire. If each receiver had a real queue, that queue would stay forever.
"""

import re
from collections import deque
from collections.abc import Callable, Mapping
from secrets import token_hex
from time import time_ns
from typing import Any

import mufakat

from ... import sync
from ...caches import Change
from ...errors import MufakatError
from ..shared import pause_after
from .envelope import payload_of

#: TTL of a broadcast, and of the workers' replies to it.
BROADCAST_SECONDS = 60.0
#: TTL of a task result.
RESULT_SECONDS = 86_400.0
#: Page size for listing stored replies.
PAGE_MAX = 1_000

#: The form of the names that Celery generates for result queues (`kombu.common.oid_from`).
_RESULT_QUEUE = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[35][0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
#: The names that kombu generates for an unnamed queue, and for the replies to control commands.
_REPLY_QUEUE = re.compile(rf"amq\.gen-.*|{_RESULT_QUEUE.pattern}\.reply\..*\.pidbox")
#: A sender appends this suffix to a task's `reply_to`, so that the worker returns the result through the cache.
CACHE_REPLY_SUFFIX = ".told"


def may_be_result_queue(queue: str) -> bool:
    """Returns True if Celery may have generated this name. A user's queue can have the same form."""
    return _RESULT_QUEUE.fullmatch(queue) is not None


def is_generated(queue: str) -> bool:
    """Returns True if the name alone shows that this is a reply queue."""
    return _REPLY_QUEUE.fullmatch(queue) is not None


def publish(site: sync.Client, prefix: str, name: str, message: Mapping[str, Any], ttl: float | None = None) -> None:
    """Publishes a transient message to the exchange or reply queue `name`. `prefix` starts its cache key."""
    is_result = (may_be_result_queue(name) or is_generated(name)) and not name.endswith(".pidbox")
    ttl = ttl or (RESULT_SECONDS if is_result else BROADCAST_SECONDS)
    # Keys begin with a timestamp, so that messages are read in the order of publication.
    key = f"{time_ns():016x}{token_hex(4)}"
    site.cache(prefix=_key_prefix(prefix, name)).put(key, payload_of(message), ttl=ttl, evictable=False)


class TransientMessage:
    """A received transient message. It has the same acknowledgement methods as `mufakat.Message`."""

    def __init__(self, mailbox: Mailbox, id: str, payload: Any) -> None:
        self.queue: str = mailbox.queue
        self.id: str = id
        self.payload: Any = payload
        self.delivery: int = 1
        self._mailbox = mailbox

    async def ack(self) -> bool:
        await self._mailbox.remove(self.id)
        return True

    async def reject(self, *, reason: str | None = None) -> bool:
        return await self.ack()

    async def nack(self, *, reason: str | None = None) -> bool:
        self.delivery += 1
        return await self.give_back()

    async def give_back(self) -> bool:
        self._mailbox.put_back(self)
        return True


class Mailbox:
    """Receives the transient messages of one kombu queue.

    Args:
        exchange: the fanout exchange that the queue is bound to. None for a reply queue, which has only one reader.
    """

    def __init__(self, client: mufakat.Client, prefix: str, queue: str, exchange: str | None = None) -> None:
        self.queue = queue
        self._client = client
        self._is_reply_queue = exchange is None
        self._prefix = _key_prefix(prefix, exchange or queue)
        self._cache = client.cache(prefix=self._prefix)
        #: Keys of replies. `_found`: not read yet, oldest first. `_taken`: read, but not acknowledged yet.
        self._found: deque[str] = deque()
        self._taken: set[str] = set()
        self._on_message: Callable[[TransientMessage], None] | None = None

    async def listen(self, on_message: Callable[[TransientMessage], None]) -> None:
        """Passes all stored replies and all new messages to the callback, until the task is cancelled."""
        self._on_message = on_message
        position: str | None = None
        try:
            while True:
                try:
                    async for change in self._cache.watch(since=position):
                        for key in await self._keys_in(change):
                            if (transient := await self._read(key)) is not None:
                                on_message(transient)
                        position = change.position
                except MufakatError as error:
                    await pause_after(error, self.queue, self._client)
        finally:
            self._on_message = None

    async def take(self) -> TransientMessage | None:
        """Returns the oldest stored reply, or None."""
        if not self._found:
            self._found += await self._keys()
        while self._found:
            if (transient := await self._read(self._found.popleft())) is not None:
                return transient
        return None

    async def remove(self, key: str) -> None:
        if self._is_reply_queue:
            await self._cache.delete(key)
            self._taken.discard(key)

    def put_back(self, transient: TransientMessage) -> None:
        """Makes the message available for redelivery."""
        self._taken.discard(transient.id)
        if self._on_message is not None:
            self._on_message(transient)

    async def _keys_in(self, change: Change) -> list[str]:
        # The cache reports a `gap` when a watch starts or may have missed changes. Then list all stored replies.
        if change.cause == "gap":
            return await self._keys()
        return [change.key] if change.cause == "write" else []

    async def _keys(self) -> list[str]:
        """Returns the keys of the stored replies. Old broadcasts are never delivered to a new listener."""
        if not self._is_reply_queue:
            return []
        keys: list[str] = []
        body = {"prefix": self._prefix, "limit": PAGE_MAX}
        while True:
            page = await self._client.ask("cache.lines", body, changes=False)
            keys += [str(line["key"]).removeprefix(self._prefix) for line in page["lines"]]
            if page["next"] is None:
                return keys
            body["after"] = page["next"]

    async def _read(self, key: str) -> TransientMessage | None:
        if key in self._taken:
            return None
        # Try a cheap stale read first. Each key is written only once, so any value that it finds is current.
        body = {"key": self._prefix + key, "stale_ok": True}
        payload = (await self._client.ask("cache.get", body, changes=False))["val"] or await self._cache.get(key)
        if payload is None:
            return None
        if self._is_reply_queue:
            self._taken.add(key)
        return TransientMessage(self, key, payload)


def _key_prefix(prefix: str, name: str) -> str:
    return f"{prefix}kombu:{name}:"
