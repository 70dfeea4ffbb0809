"""The request struct of `/queue/config`, and its conversion to a command."""

from collections.abc import Container
from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Name, check_name

from .bodies import QUEUE_DEFAULT, Delay, Ttl, Visibility, check_queue, milliseconds
from .replicated.commands import Configure
from .replicated.limits import (
    BYTES_PER_QUEUE_MAX,
    DEDUP_WINDOW_MS_MAX,
    DELIVERIES_MAX_MAX,
    MESSAGES_PER_QUEUE_MAX,
    RETRY_FACTOR_MAX,
)


class ConfigBody(Struct, forbid_unknown_fields=True):
    """Omitted settings do not change. A `message_ttl` or `dead_ttl` of 0 removes the time to live."""

    queue: Name = QUEUE_DEFAULT
    visibility: Visibility | None = None
    max_deliveries: Annotated[int, Meta(ge=0, le=DELIVERIES_MAX_MAX)] | None = None
    max_messages: Annotated[int, Meta(ge=1, le=MESSAGES_PER_QUEUE_MAX)] | None = None
    max_bytes: Annotated[int, Meta(ge=1, le=BYTES_PER_QUEUE_MAX)] | None = None
    message_ttl: Delay | None = None
    paused: bool | None = None
    max_dead: Annotated[int, Meta(ge=0, le=MESSAGES_PER_QUEUE_MAX)] | None = None
    max_dead_bytes: Annotated[int, Meta(ge=0, le=BYTES_PER_QUEUE_MAX)] | None = None
    dead_ttl: Delay | None = None
    retry_delay: Annotated[Delay | None, Meta(description="delay before the first redelivery")] = None
    retry_factor: (
        Annotated[float, Meta(ge=1, le=RETRY_FACTOR_MAX, description="growth of the delay with each delivery")] | None
    ) = None
    retry_delay_max: Annotated[Ttl | None, Meta(description="longest delay before a redelivery")] = None
    dedup_window: (
        Annotated[
            float, Meta(gt=0, le=DEDUP_WINDOW_MS_MAX / 1000, description="how long `window` reserves a `dedup_id`")
        ]
        | None
    ) = None
    dead_letter_queue: Annotated[str | None, Meta(description="queue for dead letters; empty to unset")] = None
    labels: (
        Annotated[dict[Name, str | None], Meta(description="user-defined metadata; null removes a label")] | None
    ) = None
    dry_run: Annotated[bool, Meta(description="change nothing, and only report `removes`")] = False


def configure_of(body: ConfigBody, queues: Container[str], name_bytes_max: int) -> Configure:
    """Builds the command. `queues` contains the existing queue names. Raises ApiError 400 for an invalid field."""
    check_queue(body.queue, queues, name_bytes_max)
    if body.dead_letter_queue:
        check_queue(body.dead_letter_queue, queues, name_bytes_max, "dead_letter_queue")
        if body.dead_letter_queue == body.queue:
            raise bad_request("The field `dead_letter_queue` must name another queue, or be empty to unset it.")
    for name in body.labels or ():
        check_name(name, f"labels.{name[:60]}", name_bytes_max)
    return Configure(
        body.queue,
        visibility_ms=milliseconds(body.visibility) or None,
        max_deliveries=body.max_deliveries,
        max_messages=body.max_messages,
        max_bytes=body.max_bytes,
        message_ttl_ms=None if body.message_ttl is None else milliseconds(body.message_ttl),
        paused=body.paused,
        max_dead=body.max_dead,
        max_dead_bytes=body.max_dead_bytes,
        dead_ttl_ms=None if body.dead_ttl is None else milliseconds(body.dead_ttl),
        retry_ms=None if body.retry_delay is None else milliseconds(body.retry_delay),
        retry_factor=body.retry_factor,
        retry_ms_max=milliseconds(body.retry_delay_max) or None,
        dedup_window_ms=milliseconds(body.dedup_window) or None,
        dead_letter_queue=body.dead_letter_queue,
        labels=tuple(body.labels.items()) if body.labels else None,
    )
