"""Decides whether a batch accepts a new member."""

from ..model.jobs import Tracking
from ..model.messages import IN_FLIGHT
from ..model.results import ErrorResult
from ..storage.batches import Batch
from ..storage.store import QueueStore


def unknown_batch(name: str) -> ErrorResult:
    detail = f"There is no batch `{name}`. Open it with /queue/batch/open. A batch is forgotten a day after its end."
    return {"ok": False, "reason": "no_such_batch", "detail": detail}


def known_member(store: QueueStore, tracking: Tracking) -> int | None:
    """Returns the id of the message that has the key of this send in its batch, or None."""
    batch = store.batches.named(tracking.batch)
    place = None if batch is None else batch.places.get(tracking.member)
    return None if batch is None or place is None else batch.ids[place]


def check_addition(store: QueueStore, batch: Batch, by_id: int, by_receipt: str | None) -> ErrorResult | None:
    """Checks that the batch accepts a member from this delivery. A receipt of None matches any delivery."""
    if store.batches.is_cancelled(batch):
        detail = f"The batch `{batch.name}` was cancelled, and accepts no new member."
        return {"ok": False, "reason": "batch_cancelled", "detail": detail}
    if not batch.is_closed or _is_running_in(store, batch, by_id, by_receipt):
        return None
    detail = (
        f"The batch `{batch.name}` is closed. Only one of its running members can add a member: give its `msg_id` "
        "and its current `receipt` in `added_by`."
    )
    return {"ok": False, "reason": "batch_closed", "detail": detail}


def _is_running_in(store: QueueStore, batch: Batch, message_id: int, receipt: str | None) -> bool:
    """Returns True if the delivery keeps the batch from ending. Each job of a descendant does that too."""
    message = store.messages.get(message_id)
    if message is None or message.state != IN_FLIGHT or receipt not in (None, str(message.receipt)):
        return False
    job = message.job
    if job is None or not job.batch or message.is_cancelled or message.is_forwarded:
        return False
    own = store.batches[job.batch]
    ancestors = store.batches.lineage(own.parent if job.place < own.final_count else own.id)
    return not store.is_leftover(message_id, message) and any(each.id == batch.id for each in ancestors)
