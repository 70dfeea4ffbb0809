"""Defines the requests that start, list and cancel a *move*: a background transfer of messages between queues."""

from collections.abc import Container
from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Name, NewName, check_name

from ..bodies import check_queue
from .commands import Move

PER_SECOND_MAX = 100_000


class MoveBody(Struct, forbid_unknown_fields=True):
    queue: Name
    to: Annotated[
        NewName | None, Meta(description="target queue; by default, each dead letter returns to its source queue")
    ] = None
    per_second: Annotated[
        Annotated[int, Meta(ge=1, le=PER_SECOND_MAX)] | None, Meta(description="rate limit; default: no limit")
    ] = None


class MovesQuery(Struct, forbid_unknown_fields=True):
    queue: Name


class CancelMoveBody(Struct, forbid_unknown_fields=True):
    move_id: Annotated[str, Meta(min_length=1, max_length=64, description="the id that `queue.move` returned")]


def move_of(body: MoveBody, now_ms: int, queues: Container[str], name_bytes_max: int) -> Move:
    check_name(body.queue, "queue", name_bytes_max, is_new=False)
    if body.to is not None:
        check_queue(body.to, queues, name_bytes_max, "to")
    if body.to == body.queue:
        raise bad_request("The field `to` must differ from `queue`.")
    return Move(body.queue, body.to or "", body.per_second or 0, now_ms)
