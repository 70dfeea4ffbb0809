"""The request struct of `/queue/config`, and its conversion to a command."""

from collections.abc import Container
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Name, check_name

from ..replicated.model.commands import Configure, ConfigureGroup
from ..replicated.model.limits import (
    BURST_MAX,
    BYTES_PER_QUEUE_MAX,
    CONCURRENCY_MAX,
    DEDUP_WINDOW_MS_MAX,
    DELIVERIES_MAX_MAX,
    MESSAGES_PER_QUEUE_MAX,
    PER_SECOND_MAX,
    PER_SECOND_MIN,
    RETRY_FACTOR_MAX,
)
from ..replicated.model.settings import PLAIN
from .bodies import QUEUE_DEFAULT, Delay, Ttl, Visibility, check_queue, milliseconds
from .preconditions import Version

Concurrency = Annotated[int, Meta(ge=0, le=CONCURRENCY_MAX)]
PerSecond = Annotated[float, Meta(ge=0, le=PER_SECOND_MAX)]
Burst = Annotated[int, Meta(ge=0, le=BURST_MAX)]

#: The value that unsets a setting. Null cannot do that, because it means no change.
Default = Literal["default"]

#: The settings that accept `Default`, with their names in `QueueSettings`.
_OPTIONAL = {
    "max_bytes": "max_bytes", "max_dead": "max_dead", "max_dead_bytes": "max_dead_bytes", "dead_ttl": "dead_ttl_ms",
    "retry_delay": "retry_ms", "retry_delay_max": "retry_ms_max", "group_concurrency": "group_concurrency",
}  # fmt: skip
#: The settings that a request with `group` may have.
_OF_A_GROUP = ("concurrency", "per_second", "burst", "paused")


class ConfigBody(Struct, forbid_unknown_fields=True):
    """Omitted settings do not change. The value `"default"` unsets a setting that accepts it. A `message_ttl` or
    `dead_ttl` of 0 removes the time to live. With `group`, only `concurrency`, `per_second`, `burst` and `paused` are
    allowed, and they apply to that message group."""

    queue: Name = QUEUE_DEFAULT
    visibility: Visibility | None = None
    max_deliveries: Annotated[int, Meta(ge=0, le=DELIVERIES_MAX_MAX)] | None = None
    max_messages: Annotated[int, Meta(ge=1, le=MESSAGES_PER_QUEUE_MAX)] | None = None
    max_bytes: Annotated[int, Meta(ge=1, le=BYTES_PER_QUEUE_MAX)] | Default | None = None
    message_ttl: Delay | None = None
    paused: bool | None = None
    max_dead: Annotated[int, Meta(ge=0, le=MESSAGES_PER_QUEUE_MAX)] | Default | None = None
    max_dead_bytes: Annotated[int, Meta(ge=0, le=BYTES_PER_QUEUE_MAX)] | Default | None = None
    dead_ttl: Delay | Default | None = None
    retry_delay: Annotated[
        Delay | Default | None, Meta(description="delay before the first redelivery; 0: no backoff")
    ] = None
    retry_factor: (
        Annotated[float, Meta(ge=1, le=RETRY_FACTOR_MAX, description="growth of the delay with each delivery")] | None
    ) = None
    retry_delay_max: Annotated[Ttl | Default | None, Meta(description="longest delay before a redelivery")] = None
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
    concurrency: Annotated[Concurrency | None, Meta(description="most messages in flight; 0: no limit")] = None
    per_second: Annotated[PerSecond | None, Meta(description="most deliveries per second; 0: no limit")] = None
    burst: Annotated[
        Burst | None, Meta(description="deliveries at once after a pause; 0: those of 0.1 s, and at least 1")
    ] = None
    group_concurrency: Annotated[
        Concurrency | Default | None,
        Meta(description="messages of a group in flight; with 1, also one that waits for a retry; 0: no limit"),
    ] = None
    group_per_second: Annotated[PerSecond | None, Meta(description="`per_second` of each message group")] = None
    group_burst: Annotated[Burst | None, Meta(description="`burst` of each message group")] = None
    keep: Annotated[
        Delay | None, Meta(description="seconds for which a job is remembered after its end; 0: not at all")
    ] = None
    group: Annotated[Name | None, Meta(description="set an exception for this message group")] = None
    reset: Annotated[bool | None, Meta(description="with `group`: remove its exception and its hold")] = None
    dry_run: Annotated[bool, Meta(description="change nothing, and only report `removes`")] = False
    if_version: Annotated[
        Version | UnsetType, Meta(description="the `settings_version` that the queue or the `group` must have")
    ] = UNSET


def configure_of(body: ConfigBody, queues: Container[str], name_bytes_max: int) -> Configure | ConfigureGroup:
    """Builds the command. `queues` contains the existing queue names. Raises ApiError 400 for an invalid field."""
    check_queue(body.queue, queues, name_bytes_max)
    _check_limits(body)
    if body.group is not None:
        return _configure_group_of(body, check_name(body.group, "group", name_bytes_max))
    if body.reset:
        raise bad_request("The field `reset` needs a `group`, whose exception it removes.")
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
        max_bytes=_number(body.max_bytes),
        message_ttl_ms=_milliseconds(body.message_ttl),
        paused=body.paused,
        max_dead=_number(body.max_dead),
        max_dead_bytes=_number(body.max_dead_bytes),
        dead_ttl_ms=_milliseconds(body.dead_ttl),
        retry_ms=_milliseconds(body.retry_delay),
        retry_factor=body.retry_factor,
        retry_ms_max=_milliseconds(body.retry_delay_max),
        dedup_window_ms=milliseconds(body.dedup_window) or None,
        dead_letter_queue=body.dead_letter_queue,
        labels=tuple(body.labels.items()) if body.labels else None,
        concurrency=body.concurrency,
        per_second=body.per_second,
        burst=body.burst,
        # An older log version cannot unset it, so the command also has the default's value.
        group_concurrency=PLAIN.group_concurrency if body.group_concurrency == "default" else body.group_concurrency,
        group_per_second=body.group_per_second,
        group_burst=body.group_burst,
        unset=tuple(stored for name, stored in _OPTIONAL.items() if getattr(body, name) == "default"),
        if_version=body.if_version or "",
        keep_ms=_milliseconds(body.keep),
    )


def _number[NumberT: float](value: NumberT | Default | None) -> NumberT | None:
    return None if isinstance(value, str) else value


def _milliseconds(seconds: float | Default | None) -> int | None:
    return None if seconds is None or isinstance(seconds, str) else milliseconds(seconds)


def _check_limits(body: ConfigBody) -> None:
    for name, rate in (("per_second", body.per_second), ("group_per_second", body.group_per_second)):
        if rate and rate < PER_SECOND_MIN:
            raise bad_request(f"The field `{name}` must be at least {PER_SECOND_MIN:f}, or 0 for no limit.")
    of_group = body.group_concurrency if body.group is None else body.concurrency
    if body.queue.endswith(".fifo") and of_group not in (None, 1, "default"):
        raise bad_request(
            "A `.fifo` queue keeps the order of each message group, so a group's concurrency must be 1."
        )


def _configure_group_of(body: ConfigBody, group: str) -> ConfigureGroup:
    allowed = ("queue", "group", "reset", "dry_run", "if_version", *(() if body.reset else _OF_A_GROUP))
    for name in body.__struct_fields__:
        if name not in allowed and getattr(body, name) is not None:
            other = "reset" if name in _OF_A_GROUP else "group"
            raise bad_request(
                f"The field `{name}` cannot be combined with `{other}`. For one message group, give either `reset`, "
                "or any of `concurrency`, `per_second`, `burst` and `paused`."
            )
    limits = body.concurrency, body.per_second, body.burst
    return ConfigureGroup(body.queue, group, *limits, body.paused, bool(body.reset), body.if_version or "")
