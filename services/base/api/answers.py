"""Defines the base classes of responses, and converts state machine results to responses.

Every response has the field `ok`. An expected negative outcome, such as a lock that is in use, has `ok` false, a
`reason` and status 200. Errors are raised instead (`services.base.api.errors`). Fields that are `UNSET` are not sent.
A new field needs a default, because a response that was stored before an upgrade can be replayed after it.
"""

from typing import Any

import msgspec
from msgspec import UNSET, Struct, UnsetType

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.base.replicated.command import CommandResult

from .errors import REFUSALS, refused

#: The `detail` of a replayed negative response.
REPLAYED_REFUSAL = "This is the stored rejection for this Idempotency-Key. Use a new key to try again."


class Answer(Struct, kw_only=True):
    """The operation succeeded."""

    ok: bool = True
    #: True if this is the stored response for a repeated `Idempotency-Key`. It may be updated to the current state.
    replayed: bool | UnsetType = UNSET


class NotDone(Struct, kw_only=True):
    """The operation had no effect. This is an expected outcome and not an error."""

    ok: bool = False
    reason: str
    detail: str | UnsetType = UNSET
    replayed: bool | UnsetType = UNSET


class NotKept(Answer, kw_only=True):
    """An earlier request with this `Idempotency-Key` succeeded, but its response was too large to store."""

    answer: str


def to_answer[Done, Failed](result: CommandResult, done: type[Done], failed: type[Failed]) -> Done | Failed | NotKept:
    """Converts a state machine result to the struct `done` or `failed`. Raises `ApiError` for an error result."""
    if result["ok"]:
        return done_of(result, done)
    check(result)
    if "replayed" in result:
        result = {"detail": REPLAYED_REFUSAL, **result}
    return msgspec.convert(result, failed)


def done_of[Done](result: CommandResult, done: type[Done]) -> Done | NotKept:
    """Converts the result of a command that either succeeds or is an error. Raises `ApiError` for an error."""
    if not result["ok"]:
        check(result)
        raise AssertionError(f"unexpected outcome: {result}")
    if "answer" in result:
        return msgspec.convert(result, NotKept)
    return msgspec.convert(result, done)


def check(result: CommandResult) -> None:
    """Raises `ApiError` if a state machine result is an error, which means that its `reason` is in `REFUSALS`."""
    if result.get("reason") in REFUSALS:
        raise error_of(result)


def error_of(result: CommandResult) -> ApiError:
    facts: dict[str, Any] = {name: value for name, value in result.items() if name not in ("ok", "reason", "detail")}
    return refused(result["reason"], result.get("detail"), **facts)
