"""Applies the commands that enqueue messages. Plain messages have a fast path, and the others use `arrivals`."""

from itertools import groupby
from operator import attrgetter

from mufakat_server.raft.state_machine import ApplyContext

from ..admission.capacity import Capacity
from ..model import commands
from ..model.limits import LARGE_PAYLOAD_BYTES
from ..model.messages import new_message
from ..model.results import EnqueueBatchResult, EnqueueResult
from ..storage.store import QueueStore
from . import delays
from .arrivals import NewMessages


class Sender:
    def __init__(self, store: QueueStore, capacity: Capacity) -> None:
        self._store = store
        self._capacity = capacity

    def enqueue(self, context: ApplyContext, command: commands.Enqueue) -> EnqueueResult:
        if command.group or command.dedup_id or command.headers or command.date_ms or command.tracking:
            return self._enqueue_with_more(context, command)
        error = self._capacity.check_one(command.queue, len(command.payload))
        if error is not None:
            return {**error}
        queue = self._store.queues.get(command.queue)
        if queue is None:
            self._capacity.make_room((command.queue,))
            queue = self._store.queue(command.queue)
        message = new_message(
            queue.name, context.time_ms, command.payload, command.priority, command.delay_ms, command.ttl_ms
        )
        return {"ok": True, "msg_id": str(self._store.add_one(context, queue, message))}

    def _enqueue_with_more(self, context: ApplyContext, command: commands.Enqueue) -> EnqueueResult:
        arrival = NewMessages(context, delays.with_dates(context, [command]) if command.date_ms else [command])
        error = arrival.admit(self._store, self._capacity)
        if error is not None:
            return {**error}
        batch = arrival.enqueue(self._store, context)
        result: EnqueueResult = {"ok": True, "msg_id": batch["msg_ids"][0]}
        return {**result, "duplicate": True} if "duplicates" in batch else result

    def enqueue_batch(self, context: ApplyContext, command: commands.EnqueueBatch) -> EnqueueBatchResult:
        messages = commands.messages_of(command)
        if not command.begins and any(each.queue not in self._store.queues for each in messages):
            return {"ok": False, "reason": "queue_gone"}
        if command.dates_ms:
            messages = delays.with_dates(context, messages)
        if command.more or command.tracking:
            new = NewMessages(context, messages)
            error = new.admit(self._store, self._capacity)
            return new.enqueue(self._store, context) if error is None else {**error}
        # Consecutive messages of one queue are added together.
        runs = [(name, list(run)) for name, run in groupby(messages, attrgetter("queue"))]
        wanted: dict[str, tuple[int, int]] = {}
        large_bytes = 0
        for name, run in runs:
            count, size = wanted.get(name, (0, 0))
            lengths = [len(each.payload) for each in run]
            wanted[name] = (count + len(run), size + sum(lengths))
            large_bytes += sum([each for each in lengths if each >= LARGE_PAYLOAD_BYTES])
        error = self._capacity.check(wanted, large_bytes)
        if error is not None:
            return {**error}
        self._capacity.make_room(wanted)
        ids = [str(each) for name, run in runs for each in self._store.add(context, self._store.queue(name), run)]
        context.spend(len(ids))
        return {"ok": True, "msg_ids": ids}
