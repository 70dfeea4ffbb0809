"""Helpers for the Celery, taskiq and dogpile.cache adapters."""

import asyncio
import logging
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from typing import Any

from .._client.base import ClientBase
from .._consuming.source import Source
from .._values.arguments import group_of
from ..errors import MufakatError
from ..messages import Message, reason_of

#: Delay before a retry after a temporary error.
PAUSE_SECONDS = 1.0
#: The header or label with the message group of a task. Celery's own `group` is the id of a set of tasks.
GROUP_LABEL = "mufakat_group"


logger: logging.Logger = logging.getLogger("mufakat")


def as_value(data: bytes) -> str | dict[str, str]:
    """Converts bytes to a JSON value. UTF-8 text stays text, so that operators can read it in the cluster."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": b64encode(data).decode()}


def as_bytes(value: Any) -> bytes:
    """Reverses `as_value`. Raises `ValueError` for any other value."""
    match value:
        case str():
            return value.encode()
        case {"base64": str(encoded)}:
            return b64decode(encoded)
    raise ValueError(f"expected a string, but got {type(value).__name__}")


def group_in(labels: Mapping[str, Any]) -> str | None:
    """Returns the message group in the headers or labels of a task. Raises `TypeError` or `ValueError`."""
    value = labels.get(GROUP_LABEL)
    if isinstance(value, bool) or not isinstance(value, str | int | None):
        raise not_a_group(value)
    return None if value is None else group_of(str(value), GROUP_LABEL)


def not_a_group(value: object) -> TypeError:
    return TypeError(f"`{GROUP_LABEL}` is {value}, but must be a string or an integer.")


def undecodable(error: BaseException) -> str:
    """Returns the reason that is stored with a message that an adapter cannot decode."""
    return f"the message cannot be decoded: {reason_of(error)}"


async def retry_unknown(message: Message[Any], task: object) -> None:
    """Requeues a task that is not registered, with a backoff. During a deployment, a newer worker may know it."""
    reason = f"the worker does not know the task {task!r}"
    if await message.fail(reason):
        outcome = "is now a dead letter" if message.state_after_nack == "dead" else "will be retried"
        logger.warning("%r %s: %s", message, outcome, reason)


def decoded[Decoded](message: Message[Any], decode: Callable[[Any], Decoded], client: ClientBase) -> Decoded | None:
    """Returns `decode(payload)`. If that raises, the message becomes a dead letter and the result is None."""
    try:
        return decode(message.payload)
    except Exception as error:
        logger.error("%r becomes a dead letter: %s", message, undecodable(error))
        client.background.start(message.reject(reason=undecodable(error)), f"mufakat rejects {message!r}")
        return None


async def pause_after(error: MufakatError, source: Source | str, client: ClientBase) -> None:
    """Logs a temporary error and sleeps before the caller retries. Raising it could abort a worker's running tasks.

    Raises:
        MufakatError: the error is permanent, because the request is invalid or forbidden, or the client is closed.
    """
    if error.reason in ("bad_request", "unauthenticated", "forbidden") or client.calls.nodes.is_closed:
        raise error
    queues = repr(source) if isinstance(source, str) else source
    logger.warning("cannot receive from queue %s, will retry: %s", queues, error)
    await asyncio.sleep(PAUSE_SECONDS)


async def acknowledge(taken: Any) -> None:
    """Acknowledges a message, and logs a warning if the message had already been requeued."""
    if not await taken.ack():
        logger.warning("%r was requeued before it was acknowledged, and will be processed again", taken)
