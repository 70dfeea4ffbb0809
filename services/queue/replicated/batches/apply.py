"""Applies the commands that open, close and cancel a batch. `advancing` then does the work that follows from them."""

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.limits import text_bytes

from ..admission.capacity import Capacity, Refusal
from ..life_cycle import members
from ..model.details import NO_DETAILS, Details
from ..model.jobs import Job
from ..model.limits import BATCH_DEPTH_MAX, BATCH_OVERHEAD_BYTES, LARGE_PAYLOAD_BYTES
from ..model.messages import WAITING, Message
from ..storage.batches import Batch, place_bytes
from ..storage.store import QueueStore
from . import advancing
from .commands import BatchResult, CancelBatch, CloseBatch, Final, OpenBatch


def open_batch(store: QueueStore, capacity: Capacity, context: ApplyContext, command: OpenBatch) -> BatchResult:
    table, finals = store.batches, [Final(*each) for each in command.finals]
    if (batch := table.named(command.name)) is not None:
        return {"ok": True, "msg_ids": _final_ids(batch), "duplicate": True}
    if error := _check_parent(store, command) or _check_space(capacity, command, finals):
        return {**error}
    capacity.make_room({each.queue: None for each in finals})
    parent = table.named(command.parent)
    batch = table.open(command.name, 0 if parent is None else parent.id, len(finals), context.time_ms)
    for final in finals:
        queue = store.queue(final.queue)
        details = _details_of(final, batch.id, table.add_final(batch, final.when, store.next_id, queue.name))
        message = Message(
            queue.name, final.payload, final.priority, context.time_ms, 0, WAITING, 0, 0, 0, None, details
        )
        store.add_one(context, queue, message)
    table.on_changed(batch, context.time_ms)
    context.spend(len(finals))
    return {"ok": True, "msg_ids": _final_ids(batch)}


def _final_ids(batch: Batch) -> list[str]:
    return [*map(str, batch.ids[: batch.final_count])]


def _details_of(final: Final, batch_id: int, place: int) -> Details:
    job = Job(final.keep_ms, batch_id, place, waits=True, ttl_ms=final.ttl_ms)
    return NO_DETAILS.changed(group=final.group, headers=final.headers, job=job)


def _check_parent(store: QueueStore, command: OpenBatch) -> Refusal | None:
    if not command.parent:
        return None
    if (parent := store.batches.named(command.parent)) is None:
        return members.unknown_batch(command.parent)
    if len([*store.batches.lineage(parent.id)]) >= BATCH_DEPTH_MAX:
        detail = f"Batches can be nested to a depth of {BATCH_DEPTH_MAX}. Use an ancestor of `{parent.name}` instead."
        return {"ok": False, "reason": "bad_request", "detail": detail}
    return members.check_addition(store, parent, command.by_id, command.by_receipt)


def _check_space(capacity: Capacity, command: OpenBatch, finals: list[Final]) -> Refusal | None:
    wanted: dict[str, tuple[int, int]] = {}
    for final in finals:
        count, size = wanted.get(final.queue, (0, 0))
        wanted[final.queue] = count + 1, size + len(final.payload) + _details_of(final, 1, 0).counted_bytes
    large_bytes = sum([len(each.payload) for each in finals if len(each.payload) >= LARGE_PAYLOAD_BYTES])
    size = BATCH_OVERHEAD_BYTES + text_bytes(command.name) + sum([place_bytes(each.when) for each in finals])
    return capacity.check_batches(size + place_bytes(command.name)) or capacity.check(wanted, large_bytes)


def close_batch(store: QueueStore, context: ApplyContext, command: CloseBatch) -> BatchResult:
    if (batch := store.batches.named(command.name)) is None:
        return {**members.unknown_batch(command.name)}
    if not batch.is_closed and not batch.is_cancelled:
        batch = store.batches.writable(batch.id)
        # An open batch can have a verdict only because it was idle.
        batch.is_closed, batch.verdict, batch.ended_ms = True, "", 0
        store.batches.on_changed(batch, context.time_ms)
    return {"ok": True}


def cancel_batch(store: QueueStore, context: ApplyContext, command: CancelBatch) -> BatchResult:
    if (batch := store.batches.named(command.name)) is None:
        return {**members.unknown_batch(command.name)}
    prefixes = tuple(command.prefixes)
    if "" not in prefixes and not all(name.startswith(prefixes) for name in batch.queues):
        detail = f"The batch `{batch.name}` has jobs in a queue outside the prefixes of your token."
        return {"ok": False, "reason": "forbidden", "detail": detail}
    advancing.begin_cancel(store, context, batch.id)
    return {"ok": True}
