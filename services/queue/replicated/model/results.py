"""The results of the commands in `commands`.

Results are stored under idempotency keys, and so they are part of snapshots. Never rename a field, and keep the order
in which a handler writes the fields. Ids and receipts are decimal strings. Payloads and headers are JSON text.
A payload that this node keeps on disk is a reference until `local.loading` replaces it.
"""

from typing import Literal, NotRequired

from typing_extensions import TypedDict

from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.services.base.replicated.command import CommandResult

#: The setting that a full queue has reached.
Limit = Literal["max_messages", "max_bytes"]
#: The state of a message after a delivery has ended without an ack. The last two mean that it was removed.
RequeuedState = Literal["ready", "delayed", "dead", "expired", "cancelled"]
CancelledState = Literal["cancelled", "in_flight", "dead", "not_found"]


class ErrorResult(TypedDict, closed=True):
    """The result of a failed check that several commands share. A handler returns it as `{**error}`, which gives it
    the handler's result type. The type checker allows this only for a closed type."""

    ok: Literal[False]
    reason: str
    detail: NotRequired[str]


class SpaceError(TypedDict, closed=True):
    """An `ErrorResult` about the space for new messages."""

    ok: Literal[False]
    reason: str
    detail: NotRequired[str]
    #: The limit for all messages of which the queue has used its share.
    share_of: NotRequired[str]


class SendResult(CommandResult, total=False):
    """The result of any command that enqueues messages."""

    #: Set if a date is in the past. The node adds it (`local.dates`), so it is never stored.
    warning: str
    #: See `SpaceError`.
    share_of: str


class EnqueueResult(SendResult, total=False):
    msg_id: str
    #: True if nothing was enqueued, because the message `msg_id` has the same `dedup_id`, or the same key in a batch.
    duplicate: bool


class EnqueueBatchResult(SendResult, total=False):
    #: In the order of the command. A duplicate gets the id of the earlier message, which is also in `duplicates`.
    msg_ids: list[str]
    duplicates: list[str]


class DeliveryResult(TypedDict):
    """One delivered message. A stored result has an empty `payload`, and nothing else of `with_content`."""

    msg_id: str
    payload: bytes | PayloadRef
    receipt: str
    #: Number of deliveries of the message, including this delivery.
    delivery: int
    queue: str
    #: The visibility timeout of this delivery, in seconds. Missing before `BACKOFF_SINCE`.
    visibility: NotRequired[float]
    #: These three are missing before `DELIVERY_FACTS_SINCE`. The last two are present only if they apply.
    age_s: NotRequired[float]
    last_attempt: NotRequired[bool]
    group: NotRequired[str]
    headers: NotRequired[bytes]
    #: True if the message may have crashed its consumers.
    suspect: NotRequired[bool]
    #: The seconds for which the job and its result will be remembered.
    keep: NotRequired[float]
    #: The name of its batch, and its key unless it is a final message.
    batch: NotRequired[str]
    member: NotRequired[str]
    #: For a forwarded dead letter: the queue in which it has failed, and why.
    source: NotRequired[str]
    failure: NotRequired[str]


class DequeueResult(CommandResult, total=False):
    """The result of a `Dequeue`, a `Receive` or a `Pop`. They share one type, because they share the long polling."""

    #: Not for a `Pop`. A result with this field has no `ok`.
    messages: list[DeliveryResult]
    #: Only for a `Receive`: the start and the end of the visibility timeout, in cluster time.
    received_ms: int
    due_ms: int
    #: Only for a `Pop`: the payload, and three fields of `DeliveryResult`.
    item: bytes | PayloadRef
    msg_id: str
    delivery: int
    queue: str


class AckItemResult(CommandResult):
    msg_id: str


class AckBatchResult(CommandResult, total=False):
    #: In the order of the command. If an item has failed, the batch has the `reason` of the first such item.
    results: list[AckItemResult]


class NackResult(CommandResult, total=False):
    state: RequeuedState


class ExtendResult(CommandResult, total=False):
    expires_in_s: float


class CancelItemResult(TypedDict):
    msg_id: str
    state: CancelledState


class CancelResult(CommandResult, total=False):
    results: list[CancelItemResult]


class SweepResult(CommandResult, total=False):
    """The result of one step of a sweep: a `Purge`, `Delete`, `Redrive` or `ChangeDelay`."""

    #: True if another step is needed. That step takes its `before_id` and `after_id` from this result.
    more: bool
    before_id: int
    after_id: int
    #: The number of messages of this step. Each command has one of these fields (`sweeps.commands.COUNTED`).
    purged: int
    moved: int
    changed: int
    #: For a `Delete`: false if the queue did not exist, and the number of deliveries that have prevented the delete.
    deleted: bool
    in_flight: int
    #: For a `Redrive`: the setting that has ended it early.
    limit: Limit
    #: Set by a `StartSweep` if the sweep continues. `count` is the number of messages that it has found.
    sweep_id: str
    count: int


def quota(detail: str) -> ErrorResult:
    return {"ok": False, "reason": "quota", "detail": detail}
