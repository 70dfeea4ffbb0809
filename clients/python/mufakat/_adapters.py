"""Helpers for the Celery, taskiq and dogpile.cache adapters."""

from __future__ import annotations

import asyncio
import logging
from base64 import b64decode, b64encode
from typing import Any

from ._client_base import ClientBase
from .errors import MufakatError

#: Delay before a retry after a temporary error.
PAUSE_SECONDS = 1.0

logger: logging.Logger = logging.getLogger("mufakat")


def as_value(data: bytes) -> str | dict[str, str]:
    """Converts bytes to a JSON value. UTF-8 text stays text, so that operators can read it in the cluster."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": b64encode(data).decode()}


def as_bytes(value: Any) -> bytes:
    """Reverses `as_value`."""
    return value.encode() if isinstance(value, str) else b64decode(value["base64"])


async def pause_after(error: MufakatError, queue: str, client: ClientBase) -> None:
    """Logs a temporary error and sleeps before the caller retries. Raising it could abort a worker's running tasks.

    Raises:
        MufakatError: the error is permanent, because access was denied or the client is closed.
    """
    if error.reason in ("unauthenticated", "forbidden") or client.calls.nodes.is_closed:
        raise error
    logger.warning("cannot receive from queue %r, will retry: %s", queue, error)
    await asyncio.sleep(PAUSE_SECONDS)


async def acknowledge(taken: Any) -> None:
    """Acknowledges a message, and logs a warning if the message had already been requeued."""
    if not await taken.ack():
        logger.warning("%r was requeued before it was acknowledged, and will be processed again", taken)
