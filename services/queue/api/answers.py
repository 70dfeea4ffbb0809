"""Response structs of the queue operations. A payload is any JSON value and is passed through as text."""

from collections.abc import Sequence
from typing import Literal

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from mufakat_server.services.base.api.answers import Answer, NotDone

from ..local.retention import Removals
from ..replicated.inspection.descriptions import PeekedMessage, QueueState, StateName
from ..replicated.model.results import DeliveryResult, DequeueResult


class Enqueued(Answer, kw_only=True):
    """`msg_id` is a decimal number as a string. If `duplicate` is true, a message with the same `dedup_id` or
    `member` was sent: nothing was enqueued, and `msg_id` is the id of that message. `warning` is set if `not_before`
    is over a minute in the past."""

    msg_id: str
    duplicate: bool | UnsetType = UNSET
    warning: str | UnsetType = UNSET


class EnqueuedMany(Answer, kw_only=True):
    """`msg_ids` is in request order. `duplicates` lists the earlier messages that matched a `dedup_id`. `warning`
    is set if a `not_before` is over a minute in the past."""

    msg_ids: list[str]
    duplicates: list[str] | UnsetType = UNSET
    warning: str | UnsetType = UNSET


class Message(Struct):
    msg_id: str
    payload: Raw
    #: Identifies this delivery.
    receipt: str
    #: Number of deliveries of the message, including this delivery.
    delivery: int
    queue: str
    #: Seconds to acknowledge or extend this delivery. Missing until all nodes support it.
    visibility: float | UnsetType = UNSET
    headers: Raw | UnsetType = UNSET
    #: Earlier deliveries ended in a timeout or a disconnect. The message may crash consumers, so process it alone.
    suspect: bool | UnsetType = UNSET
    #: Seconds since the send. Like the next two fields, it is missing until all nodes support it.
    age_s: float | UnsetType = UNSET
    group: str | UnsetType = UNSET
    #: If this delivery fails, the queue's `max_deliveries` makes the message a dead letter.
    last_attempt: bool | UnsetType = UNSET
    #: The seconds for which the job and its `result` will be remembered.
    keep: float | UnsetType = UNSET
    #: The batch of the message, and its key unless it is a final message.
    batch: str | UnsetType = UNSET
    member: str | UnsetType = UNSET
    #: In a dead-letter queue: the queue in which the job has failed, and the reason.
    source: str | UnsetType = UNSET
    failure: str | UnsetType = UNSET


class Delivered(Answer, kw_only=True):
    """One message. `receipt` identifies this delivery, and `delivery` is the delivery count, starting at 1.
    `visibility` is the time to acknowledge or extend it, in seconds. `age_s` is the time since the send.
    `last_attempt` is true if a failure makes the message a dead letter. These fields and `group` are missing until
    all nodes support them. `keep` is present if the job and its result will be remembered. `batch` names its batch,
    and `member` its key there. In a dead-letter queue, `source` and `failure` say where and why it has failed."""

    msg_id: str
    payload: Raw
    receipt: str
    delivery: int
    queue: str
    visibility: float | UnsetType = UNSET
    headers: Raw | UnsetType = UNSET
    suspect: bool | UnsetType = UNSET
    age_s: float | UnsetType = UNSET
    group: str | UnsetType = UNSET
    last_attempt: bool | UnsetType = UNSET
    keep: float | UnsetType = UNSET
    batch: str | UnsetType = UNSET
    member: str | UnsetType = UNSET
    source: str | UnsetType = UNSET
    failure: str | UnsetType = UNSET


class DeliveredMany(Answer, kw_only=True):
    """The delivered messages, if `max` is greater than 1."""

    messages: list[Message]


class Empty(NotDone, kw_only=True):
    """No message is ready."""

    reason: Literal["empty"] = "empty"


class NothingDelivered(Empty, kw_only=True):
    """No message is ready. If the request's `max` is greater than 1, the response has an empty `messages`.
    Otherwise it has `msg_id` and `payload`, which are both null."""

    msg_id: str | UnsetType | None = UNSET
    payload: Raw | UnsetType | None = UNSET
    messages: list[Message] | UnsetType = UNSET


class Popped(Answer, kw_only=True):
    """`item` is the payload of the message."""

    item: Raw
    msg_id: str
    delivery: int
    queue: str


class Acknowledged(Answer, kw_only=True):
    """The message was removed. If the request enqueued new messages through its `then` field, `msg_ids`, `duplicates`
    and `warning` describe them."""

    msg_ids: list[str] | UnsetType = UNSET
    duplicates: list[str] | UnsetType = UNSET
    warning: str | UnsetType = UNSET


class NotCurrent(NotDone, kw_only=True):
    """`stale_receipt`: the receipt belongs to an earlier delivery. `not_in_flight`: the message is unknown or
    not in flight."""

    reason: Literal["stale_receipt", "not_in_flight"]


class NotContinued(NotDone, kw_only=True):
    """The message was cancelled. It is now removed, and the messages in `then` were not enqueued."""

    reason: Literal["message_cancelled"]


class Result(Struct):
    msg_id: str
    ok: bool
    reason: Literal["stale_receipt", "not_in_flight"] | UnsetType = UNSET


class AcknowledgedMany(Answer, kw_only=True):
    """`results` is in request order."""

    results: list[Result]


class NotAllCurrent(NotDone, kw_only=True):
    """Some messages were not acknowledged. `reason` is that of the first failure; `results` lists every message."""

    reason: Literal["stale_receipt", "not_in_flight"]
    results: list[Result]


class GivenBack(Answer, kw_only=True):
    """`state` is the new state of the message. An `expired` or `cancelled` message was removed."""

    state: Literal["ready", "in_flight", "delayed", "dead", "expired", "cancelled"]


class Extended(Answer, kw_only=True):
    expires_in_s: float


class NotExtended(NotDone, kw_only=True):
    """`stale_receipt` and `not_in_flight` mean the same as for an ack. `message_cancelled` means that the consumer
    should stop working on the message."""

    reason: Literal["stale_receipt", "not_in_flight", "message_cancelled"]


class Rejected(Answer, kw_only=True):
    """The message is now a dead letter. A cancelled message is removed instead."""


class Outcome(Struct):
    msg_id: str
    state: Literal["cancelled", "in_flight", "dead", "not_found"]


class Cancelled(Answer, kw_only=True):
    """`results` is in request order. `cancelled`: the message was removed. `in_flight`: a consumer has the message,
    its next `extend` fails, and no redelivery follows. `dead`: it is a dead letter, and stays. `not_found`: it is not
    in the `queue`. Without `queue`, a dead letter is also `not_found`."""

    results: list[Outcome]


class Configured(Answer, kw_only=True):
    """The settings are in effect, unless `dry_run` was set. `removes` is present if they affect existing messages."""

    removes: Removals | UnsetType = UNSET


class Stats(QueueState, kw_only=True):
    """An unknown queue is reported as empty. `oldest_age_s` is the waiting time of the oldest ready message,
    without delays, or null if no message is ready. `limited_by` names the limit that holds that message back.
    `dead_fullness` is the used share of the space for dead letters. Above 1, the queue refuses sends. `mark` is for
    the `as_of` of a later request, and `settings_version` for the `if_version` of `queue.config`.
    `records_by_state` counts the `records`, except those of dead letters. It is missing instead of empty."""

    ok: bool = True
    exists: bool
    mark: str
    settings_version: str
    records_by_state: dict[str, int] | UnsetType = UNSET


class Totals(Struct):
    queues: int = 0
    ready: int = 0
    in_flight: int = 0
    delayed: int = 0
    dead: int = 0
    dead_elsewhere: int = 0


class Listed(Answer, kw_only=True):
    """Pass `next` as `after` to get the next page; it is null on the last page. `totals` covers all pages."""

    queues: list[QueueState]
    next: str | None
    totals: Totals | UnsetType = UNSET


class ActivityRow(Struct):
    queue: str
    ready: int
    in_flight: int
    enqueued_total: int
    delivered_total: int


class ActivityPage(Answer, kw_only=True):
    """Pass `next` as `after` to get the next page; it is null on the last page."""

    queues: list[ActivityRow]
    next: str | None


class Peeked(Answer, kw_only=True):
    """Ready messages are listed in delivery order, those of one `group` oldest first, and all others by id. Pass
    `next` as `after` to get the next page; it is null on the last page. If the request has a filter, a page may be
    empty although more pages follow. `state` is null if the request names an unknown `msg_id`."""

    queue: str
    state: StateName | None
    messages: list[PeekedMessage]
    next: str | None


def messages_of(deliveries: list[DeliveryResult]) -> list[Message]:
    return msgspec.convert(_with_raw_payloads(deliveries), list[Message])


def deliveries_of(result: DequeueResult, *, many: bool) -> Delivered | DeliveredMany | NothingDelivered:
    messages, replayed = result.get("messages", []), result.get("replayed", UNSET)
    if many:
        if not messages:
            return NothingDelivered(messages=[], replayed=replayed)
        return DeliveredMany(messages=messages_of(messages), replayed=replayed)
    if not messages:
        return NothingDelivered(msg_id=None, payload=None, replayed=replayed)
    delivered = msgspec.convert(_with_raw_payloads(messages[:1])[0], Delivered)
    delivered.replayed = replayed
    return delivered


def _with_raw_payloads(messages: Sequence[DeliveryResult]) -> list[dict[str, object]]:
    """Returns copies of the messages. Payload and headers are wrapped in `Raw`, so they are not encoded again."""
    copies = []
    for message in messages:
        assert type(message["payload"]) is bytes, "the caller loads the payloads"
        copy = {**message, "payload": Raw(message["payload"])}
        if "headers" in message:
            copy["headers"] = Raw(message["headers"])
        copies.append(copy)
    return copies
