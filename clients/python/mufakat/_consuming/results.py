"""Converts the result of a job to the fields of its ack. A result that cannot be sent never fails that ack."""

import logging
from dataclasses import dataclass
from typing import Any

import msgspec

from .._values.encoding import encode
from .._values.forms import as_stored
from ..outcomes import reason_of

#: Maximum length of a failure reason, or of the cause of a missing result, in characters.
REASON_MAX = 1_000

logger: logging.Logger = logging.getLogger("mufakat")


@dataclass(frozen=True, slots=True)
class Missing:
    """Takes the place of a result that is already known to be unavailable."""

    cause: str


@dataclass(frozen=True, slots=True)
class Encoded:
    """Takes the place of a result that a child process has already converted."""

    fields: dict[str, Any]


def result_fields(message_id: str, result: Any) -> dict[str, Any]:
    if result is None:
        return {}
    if isinstance(result, Encoded):
        return result.fields
    if isinstance(result, Missing):
        return missing_fields(message_id, result.cause)
    try:
        return {"result": msgspec.Raw(encode(as_stored(result)))}
    except Exception as error:
        # The serializer of a model may raise any error.
        return missing_fields(message_id, f"the result cannot be encoded: {reason_of(error)}")


def missing_fields(message_id: str, cause: str) -> dict[str, Any]:
    logger.error("the result of the job %s is not stored: %s", message_id, cause)
    return {"result_missing": cause[:REASON_MAX]}
