"""What the queues answer. Payloads are any JSON, passed through as text."""

from typing import Any, Literal

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from mufakat_server.services.api.answers import Answer, NotDone

State = Literal["ready", "in_flight", "delayed", "dead"]


class Enqueued(Answer, kw_only=True):
    """A decimal text. `duplicate`: nothing was put in, and this is the message that has the `dedup_id` already.
    `warning`: `not_before` is in the past."""

    msg_id: str
    duplicate: bool | UnsetType = UNSET
    warning: str | UnsetType = UNSET


class EnqueuedMany(Answer, kw_only=True):
    """In the order of the request. `duplicates` are those of them that were there, because of their `dedup_id`.
    `warning`: a `not_before` is in the past."""

    msg_ids: list[str]
    duplicates: list[str] | UnsetType = UNSET
    warning: str | UnsetType = UNSET


class Message(Struct):
    msg_id: str
    payload: Raw
    #: Names this delivery.
    receipt: str
    #: How often it has been delivered, this time included.
    delivery: int
    queue: str
    headers: Raw | UnsetType = UNSET
    #: Earlier deliveries ended without an answer: run it alone.
    suspect: bool | UnsetType = UNSET


class Delivered(Answer, kw_only=True):
    """One message; `receipt` names this delivery, which is the `delivery`-th of the message."""

    msg_id: str
    payload: Raw
    receipt: str
    delivery: int
    queue: str
    headers: Raw | UnsetType = UNSET
    suspect: bool | UnsetType = UNSET


class DeliveredMany(Answer, kw_only=True):
    """With `max` over 1: each as one message."""

    messages: list[Message]


class Empty(NotDone, kw_only=True):
    """Nothing there."""

    reason: Literal["empty"] = "empty"


class NothingDelivered(Empty, kw_only=True):
    """Nothing there: `msg_id` and `payload` are null, or with `max` over 1 `messages` is empty."""

    msg_id: str | UnsetType | None = UNSET
    payload: Raw | UnsetType | None = UNSET
    messages: list[Message] | UnsetType = UNSET


class Popped(Answer, kw_only=True):
    """The payload, and whose it was."""

    item: Raw
    msg_id: str
    delivery: int
    queue: str


class Acknowledged(Answer, kw_only=True):
    """It is gone for good. `msg_ids`, `duplicates`, `warning`: of what `then` put in."""

    msg_ids: list[str] | UnsetType = UNSET
    duplicates: list[str] | UnsetType = UNSET
    warning: str | UnsetType = UNSET


class NotCurrent(NotDone, kw_only=True):
    """A receipt of an earlier delivery: `stale_receipt`; unknown or done: `not_in_flight`."""

    reason: Literal["stale_receipt", "not_in_flight"]


class Result(Struct):
    msg_id: str
    ok: bool
    reason: Literal["stale_receipt", "not_in_flight"] | UnsetType = UNSET


class AcknowledgedMany(Answer, kw_only=True):
    """In the order of the request."""

    results: list[Result]


class NotAllCurrent(NotDone, kw_only=True):
    """Some of the messages could not be acknowledged, the first of them for this `reason`; `results` has each."""

    reason: Literal["stale_receipt", "not_in_flight"]
    results: list[Result]


class GivenBack(Answer, kw_only=True):
    """Where it is now; `expired`: nowhere, since it is past its time to live, or `cancelled`."""

    state: Literal["ready", "in_flight", "delayed", "dead", "expired", "cancelled"]


class Extended(Answer, kw_only=True):
    expires_in_s: float


class NotExtended(NotDone, kw_only=True):
    """As of an ack; `message_cancelled`: nobody is to work on it any more."""

    reason: Literal["stale_receipt", "not_in_flight", "message_cancelled"]


class Rejected(Answer, kw_only=True):
    """It is a dead letter, or gone if it was cancelled."""


class Outcome(Struct):
    msg_id: str
    state: Literal["cancelled", "in_flight", "not_found"]


class Cancelled(Answer, kw_only=True):
    """In the order of the request. `in_flight`: a consumer has it, and is told with its next `extend`; `not_found`:
    it is done, or a dead letter, or never was."""

    results: list[Outcome]


class Configured(Answer, kw_only=True):
    """It holds from now on."""


class Moved(Answer, kw_only=True):
    """So many dead letters are back in the queue, and so many are left."""

    moved: int
    dead: int


class Purged(Answer, kw_only=True):
    """So many messages were dropped."""

    purged: int


class Deleted(Answer, kw_only=True):
    """`deleted` is false where there was no such queue."""

    deleted: bool
    purged: int


class InFlight(NotDone, kw_only=True):
    """Messages are with consumers, and `force` was not given."""

    reason: Literal["in_flight"]
    in_flight: int


class Settings(Struct):
    """In the words and units of `/queue/config`."""

    visibility: float
    max_deliveries: int
    max_messages: int
    max_bytes: int
    message_ttl: float | None
    paused: bool
    max_dead: int
    max_dead_bytes: int
    dead_ttl: float | None
    retry_delay: float
    retry_factor: float
    retry_delay_max: float
    dedup_window: float
    dead_letter_queue: str | None
    labels: dict[str, str]


class QueueState(Struct, kw_only=True):
    """Counts by state, bytes, counters since the queue came into being, settings."""

    queue: str
    ready: int
    #: Those among them that wait for another one of their group.
    held_up: int
    in_flight: int
    delayed: int
    dead: int
    #: Of the ready ones.
    oldest_age_s: float | None
    bytes: int
    dead_bytes: int
    enqueued_total: int
    delivered_total: int
    redelivered_total: int
    acknowledged_total: int
    expired_total: int
    dead_lettered_total: int
    dead_dropped_total: int
    purged_total: int
    #: Gone to another queue.
    moved_total: int
    settings: Settings


class Stats(QueueState, kw_only=True):
    """A queue that nobody ever used is empty. `oldest_age_s`: how long ago the oldest ready message was put in, null
    where none is ready."""

    ok: bool = True
    exists: bool


class Totals(Struct):
    queues: int = 0
    ready: int = 0
    in_flight: int = 0
    delayed: int = 0
    dead: int = 0


class Listed(Answer, kw_only=True):
    """`next` is the `after` of the next page, null at the end. `totals`, if asked for, are of all pages."""

    queues: list[QueueState]
    next: str | None
    totals: Totals | UnsetType = UNSET


class Failed(Struct):
    """How the last delivery ended that was not acknowledged."""

    ago_s: float
    consumer: str | None
    node: str | None
    #: As the consumer gave it.
    reason: str | None


class PeekedMessage(Struct):
    msg_id: str
    payload: Raw
    priority: int
    deliveries: int
    age_s: float
    due_in_s: float | None
    expires_in_s: float | None
    #: Who has it, and the node through which it was delivered.
    consumer: str | None
    node: str | None
    group: str | UnsetType = UNSET
    dedup_id: str | UnsetType = UNSET
    headers: Raw | UnsetType = UNSET
    #: The queue in which it was a dead letter.
    source: str | UnsetType = UNSET
    failed: Failed | UnsetType = UNSET


class Peeked(Answer, kw_only=True):
    """Ready ones in the order of delivery, the others by id. `next` is the `after` of the next page, null at the end;
    a search may have one though it found nothing yet. `state` is null where there is no message `msg_id`."""

    queue: str
    state: State | None
    messages: list[PeekedMessage]
    next: str | None


def with_raw_payloads(messages: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The same with what is JSON text as such."""
    told = [{**message, "payload": Raw(message["payload"])} for message in messages]
    for message in told:
        if "headers" in message:
            message["headers"] = Raw(message["headers"])
    return told


def deliveries_of(
    messages: list[dict[str, Any]], *, many: bool, **more: Any
) -> Delivered | DeliveredMany | NothingDelivered:
    """The answer to a deq that was given these."""
    if many:
        if not messages:
            return NothingDelivered(messages=[], **more)
        return DeliveredMany(messages=msgspec.convert(with_raw_payloads(messages), list[Message]), **more)
    if not messages:
        return NothingDelivered(msg_id=None, payload=None, **more)
    return msgspec.convert({**with_raw_payloads(messages[:1])[0], **more}, Delivered)
