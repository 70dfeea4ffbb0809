"""Builds the results of `Dequeue` and `Pop`."""

from typing import Any

from . import commands
from .messages import SUSPECT_UNANSWERED, Message

Answer = dict[str, Any]


def with_content(delivery: Answer, message: Message) -> Answer:
    """Adds the payload and headers to a delivery. Sets `suspect` if the message may have crashed its consumers."""
    result = {**delivery, "payload": message.payload}
    if message.details is not None and message.details.headers:
        result["headers"] = message.details.headers
    if message.details is not None and message.details.unanswered == SUSPECT_UNANSWERED:
        result["suspect"] = True
    return result


def without_content(result: Answer) -> Answer:
    """Returns the delivery without the fields that `with_content` adds."""
    kept = {**result, "payload": b""}
    kept.pop("headers", None)
    kept.pop("suspect", None)
    return kept


def nothing_for(command: commands.Dequeue | commands.Pop) -> Answer:
    if command.waits:
        return {"waiting": True}
    return {"messages": []} if isinstance(command, commands.Dequeue) else {"ok": False, "reason": "empty"}
