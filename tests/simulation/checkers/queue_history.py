"""History of the queue clients: their requests and the responses. Times are microseconds of true simulated time.

The history contains only what the clients observed. `asked_us` is the time of the first attempt that may have had
an effect, and `told_us` is the time of the response. A request without a response is recorded too, because it may
take effect at any later time.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class Sent:
    """A message that a producer sent once, or retried with one idempotency key. It may be enqueued at most once."""

    name: str
    queue: str
    #: The payload that consumers must receive.
    payload: Any
    priority: int
    delay_s: float
    ttl_s: float | None
    asked_us: int
    told_us: int | None = None
    msg_id: str | None = None
    #: The producer knows that the message was not enqueued.
    not_done: bool = False
    group: str = ""


@dataclass(slots=True)
class Delivery:
    """A delivery that a consumer received."""

    name: str
    msg_id: str
    queue: str
    receipt: int
    #: Delivery count of the message, including this delivery.
    number: int
    visibility_s: float
    asked_us: int
    told_us: int


@dataclass(slots=True)
class Popped:
    """A message that a consumer received from a pop."""

    name: str
    msg_id: str
    queue: str
    number: int
    asked_us: int
    told_us: int


@dataclass(slots=True)
class Ending:
    """An `ack`, `nack`, `reject` or `extend` request for a delivery."""

    kind: str
    msg_id: str
    receipt: int
    asked_us: int
    told_us: int | None = None
    #: None if the consumer received no response.
    ok: bool | None = None
    #: State of the message according to the response to a nack. `cancelled` marks an extend that has renewed the
    #: timeout, but reported `message_cancelled`.
    state: str = ""
    #: Only for an extend.
    visibility_s: float = 0.0
    #: Only for a nack.
    delay_s: float = 0.0
    #: True for a snooze or a hold, which uses no attempt.
    is_snooze: bool = False


@dataclass(slots=True)
class ReplayedDelivery:
    """A delivery in the response to a repeated request."""

    msg_id: str
    receipt: int
    #: Time of the attempt that received this response.
    asked_us: int


@dataclass(slots=True)
class EmptyReceive:
    """A deq or pop that found no message."""

    queue: str
    asked_us: int
    told_us: int


@dataclass(slots=True)
class UnknownReceive:
    """A deq or pop with an unknown outcome. It may take effect at any time, or never."""

    kind: str
    queue: str
    asked_us: int


@dataclass(slots=True)
class Redrive:
    queue: str
    asked_us: int
    told_us: int | None = None


@dataclass(slots=True)
class Cancel:
    """A request to cancel a message."""

    msg_id: str
    asked_us: int
    told_us: int | None = None
    #: The result: `cancelled`, `in_flight` or `not_found`. Empty if no response arrived.
    state: str = ""


@dataclass(slots=True)
class Peeked:
    """A message that a peek returned."""

    name: str
    msg_id: str
    asked_us: int


@dataclass(slots=True)
class Record:
    #: By message name.
    sent: dict[str, Sent] = field(default_factory=dict)
    deliveries: list[Delivery] = field(default_factory=list)
    pops: list[Popped] = field(default_factory=list)
    endings: list[Ending] = field(default_factory=list)
    told_again: list[ReplayedDelivery] = field(default_factory=list)
    looks: list[EmptyReceive] = field(default_factory=list)
    untold: list[UnknownReceive] = field(default_factory=list)
    #: The deqs that got a response after a retry. That response omits the deliveries that have ended.
    retried: list[UnknownReceive] = field(default_factory=list)
    redrives: list[Redrive] = field(default_factory=list)
    cancels: list[Cancel] = field(default_factory=list)
    peeked: list[Peeked] = field(default_factory=list)
    #: For each queue: the time at which its configuration was confirmed, and its `max_deliveries`.
    configured: dict[str, tuple[int, int]] = field(default_factory=dict)
    #: True if the queues were emptied at the end of the run. `stats` has their final statistics.
    is_drained: bool = False
    stats: dict[str, dict[str, Any]] = field(default_factory=dict)
