"""Loads the payloads that this node keeps on disk, for deliveries and peeks (`raft/payloads/DESIGN.md`).

The results of the state machine contain a `PayloadRef` for each such payload. No reference may reach a client.
The loader also tells how large the next deliveries will be, so that a request can first wait for the memory.
"""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from math import ceil
from operator import itemgetter

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.shielding import shield
from mufakat_server.common.system.runtime import Background
from mufakat_server.raft.payload_refs import Listed, PayloadRef, bytes_of
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.response_budget import SMALL_BYTES_MAX

from ..replica import QueueReplica
from ..replicated.delivery.views import upcoming
from ..replicated.indexes.queue import Queue
from ..replicated.model.limits import DELIVERY_BYTES_MAX
from ..replicated.model.queue_sets import QueueSet, Source
from ..replicated.model.results import DeliveryResult

#: Besides the messages that a request needs, it reads up to this many later messages and bytes of their queue.
AHEAD_MAX = 256
AHEAD_BYTES_MAX = 1 << 20
#: A set with more ready queues does not read ahead. One read after the delivery is cheaper than one for each queue.
AHEAD_QUEUES_MAX = 8
#: Maximum length of the payloads that were read ahead, for all queues. The oldest are dropped first.
CACHE_BYTES_MAX = 16 << 20
#: The interval of `forget_removed`.
FORGET_MS = 30_000
#: The queues of this many reads count as having consumers at the moment.
RECENT_READS = 256
#: An estimate of the bytes that a message adds to a response, besides its payload and headers.
ENVELOPE_BYTES = 512


class PayloadLoader:
    def __init__(self, node: QueueReplica, background: Background) -> None:
        self._node = node
        self._background = background
        #: The payloads that were read ahead, by message id, oldest first.
        self._cache: dict[int, bytes] = {}
        self._cache_bytes = 0
        #: The queues of the latest reads.
        self._recent: deque[str] = deque(maxlen=RECENT_READS)
        #: The number of different queues in `_recent`. They must share the cache, or each would evict the payloads of
        #: the others before their delivery.
        self._queue_count = 1
        #: The running read of each queue. Concurrent consumers share it.
        self._reading: dict[str, asyncio.Task[list[int]]] = {}
        #: The number of each queue's next messages that the running dequeues of this node will take.
        self._claimed: dict[str, int] = {}
        self._pops = 0
        self._pops_ended = asyncio.Event()
        node.on_stop(self._wait_for_pops)

    @contextmanager
    def delaying_stop(self) -> Iterator[None]:
        """Keeps the disk of a stopping node open for a pop, whose message would be lost without its payload."""
        self._pops += 1
        self._pops_ended.clear()
        try:
            yield
        finally:
            self._pops -= 1
            if not self._pops:
                self._pops_ended.set()

    async def _wait_for_pops(self) -> None:
        if self._pops:
            await self._pops_ended.wait()

    def expect(self, source: Source, count: int) -> tuple[str, int, int]:
        """Estimates a dequeue of `count` messages. Returns its queue, the messages to `claim`, and its bytes."""
        machine, name = self._node.machine, source if isinstance(source, str) else ""
        if not machine.has_state:
            return name, 0, 0
        store = machine.inner.store
        if count == 1 and not store.large_bytes:
            return name, 0, 0
        if isinstance(source, str):
            return self._expect_of(store.queues[source], count) if source in store.queues else (name, 0, 0)
        queues = store.dispatcher.next_queues(source, 1 if source.is_strict else AHEAD_QUEUES_MAX)
        return max((self._expect_of(each, count) for each in queues), key=itemgetter(2), default=(name, 0, 0))

    def _expect_of(self, queue: Queue, count: int) -> tuple[str, int, int]:
        if queue.bytes <= SMALL_BYTES_MAX // 2:
            # `bytes` includes over half of `ENVELOPE_BYTES` for each message.
            return queue.name, 0, 2 * queue.bytes
        store, found, size = self._node.machine.inner.store, 0, 0
        if not store.large_bytes:
            # All payloads are short, so the mean is good enough, and much cheaper.
            size = min(count, queue.ready) * (queue.bytes // len(queue) + ENVELOPE_BYTES)
            return queue.name, 0, min(size, DELIVERY_BYTES_MAX)
        # A request can get several messages of a group, of which only the first counts as deliverable.
        if store.dispatcher.deliverable(queue.name):
            skipped = min(self._claimed.get(queue.name, 0), AHEAD_MAX)
            for message_id in deque(
                islice(store.messages.existing(upcoming(store.dispatcher, queue)), skipped + count), count
            ):
                found, size = found + 1, size + store.messages[message_id].content_bytes
                if size >= DELIVERY_BYTES_MAX:
                    break
        return queue.name, found, size + found * ENVELOPE_BYTES

    def claim(self, queue: str, count: int) -> None:
        """Makes `expect` skip `count` more messages of the queue. A negative count ends the claim."""
        if claimed := self._claimed.pop(queue, 0) + count:
            self._claimed[queue] = claimed

    async def read_ahead(self, queue: str, count: int, *, is_check: bool = False) -> list[int]:
        """Loads the payloads of the next `count` ready messages. Returns the ids of those that no node supplies.

        Other requests may take these messages first, so `load` may still have to read. With `is_check`, the caller
        takes only the first message. The others stay in the cache, so they get only the queue's share of it.
        """
        needed = self._uncached(queue, count, DELIVERY_BYTES_MAX // (self._queue_count if is_check else 1))
        if not needed:
            return []
        task = self._reading.get(queue)
        if task is None:
            self._recent.append(queue)
            self._queue_count = len(set(self._recent))
            ahead_bytes = min(AHEAD_BYTES_MAX, CACHE_BYTES_MAX // (2 * self._queue_count))
            bytes_max = bytes_of(needed) + ahead_bytes
            listed = {*needed, *self._uncached(queue, count + AHEAD_MAX, bytes_max)}
            task = self._reading[queue] = self._background.start("read payloads", self._fill(sorted(listed)))
            task.add_done_callback(partial(self._on_read, queue))
        unreadable = await shield(task)
        return [message_id for message_id, _ in needed if message_id in unreadable]

    async def read_ahead_of_set(self, members: QueueSet, count: int) -> None:
        """Like `read_ahead`, for the next `count` messages of a set of queues."""
        queues = self._node.machine.inner.store.dispatcher.next_queues(
            members, 1 if members.is_strict else AHEAD_QUEUES_MAX + 1
        )
        if len(queues) <= AHEAD_QUEUES_MAX:
            for queue in queues[:count]:
                await self.read_ahead(queue.name, ceil(count / len(queues)))

    async def load(self, listed: Sequence[Listed]) -> dict[int, bytes]:
        """Returns payloads by message id. Omits those that no node supplies. Raises Stopping."""
        found = {key: self._uncache(key) for key, _ in listed if key in self._cache}
        if len(found) < len(listed):
            found |= await self._node.read_payloads([each for each in listed if each[0] not in found])
        return found

    async def complete(self, messages: Sequence[DeliveryResult]) -> list[int]:
        """Replaces the references in the messages with the payloads. Returns the ids for which that failed."""
        stored = {int(each["msg_id"]): each for each in messages if type(each["payload"]) is PayloadRef}
        found = await self.load([(key, int(each["payload"])) for key, each in stored.items()])
        for key, payload in found.items():
            stored[key]["payload"] = payload
        return [key for key in stored if key not in found]

    def forget_removed(self) -> None:
        """Drops the payloads that were read ahead, but whose messages were purged or consumed at other nodes."""
        if self._node.machine.has_state:
            for key in self._cache.keys() - self._node.machine.inner.store.messages.existing(self._cache):
                self._uncache(key)

    def _uncached(self, name: str, count: int, bytes_max: int) -> list[Listed]:
        """Returns the payloads that must be read for the next ready messages, up to `count` and `bytes_max`."""
        messages, listed, size = self._node.machine.inner.store.messages, [], 0
        for message_id in islice(messages.existing(self._upcoming(name)), count):
            message = messages[message_id]
            if isinstance(message.payload, PayloadRef) and message_id not in self._cache:
                listed.append((message_id, int(message.payload)))
            size += len(message.payload)
            if size >= bytes_max:
                break
        return listed

    def _upcoming(self, name: str) -> Iterator[int]:
        """Yields the ids of the ready messages in about the order of their delivery, and some of removed messages."""
        store = self._node.machine.inner.store
        queue = store.queues.get(name)
        return iter(()) if queue is None or queue.settings.paused else upcoming(store.dispatcher, queue)

    async def _fill(self, listed: list[Listed]) -> list[int]:
        found = await self._node.read_payloads(listed)
        for key, payload in found.items():
            if key not in self._cache:
                self._cache[key] = payload
                self._cache_bytes += len(payload)
        while self._cache_bytes > CACHE_BYTES_MAX:
            self._uncache(next(iter(self._cache)))
        return [key for key, _ in listed if key not in found]

    def _on_read(self, queue: str, task: asyncio.Task[list[int]]) -> None:
        del self._reading[queue]
        # Retrieve the error, because all requests that waited for the task may have been cancelled.
        if not task.cancelled():
            task.exception()

    def _uncache(self, key: int) -> bytes:
        payload = self._cache.pop(key)
        self._cache_bytes -= len(payload)
        return payload


def unreadable_error(message_id: int, outcome: str) -> ApiError:
    return refused(
        "storage_failed",
        f"The payload of message {message_id} is damaged on this node, and no other node has supplied it. {outcome} "
        "Start all nodes and run `mufakat doctor`. To give the message up, remove it with /queue/cancel. Requeue a "
        "dead letter with /queue/redrive first.",
        damaged_payload=True,
    )
