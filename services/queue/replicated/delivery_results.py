"""Builds the results of `Dequeue` and `Pop`."""

from typing import Any

from mufakat_server.services.queue.replicated import commands
from mufakat_server.services.queue.replicated.messages import SUSPECT_UNANSWERED, Message

Answer = dict[str, Any]


def with_content(delivery: Answer, message: Message) -> Answer:
    """Returns the delivery with the payload, the headers and the `suspect` flag of the message."""
    told = {**delivery, "payload": message.payload}
    if message.details is not None and message.details.headers:
        told["headers"] = message.details.headers
    if message.details is not None and message.details.unanswered == SUSPECT_UNANSWERED:
        told["suspect"] = True
    return told


def without_content(told: Answer) -> Answer:
    """Returns the delivery without the fields that `with_content` adds."""
    kept = {**told, "payload": b""}
    kept.pop("headers", None)
    kept.pop("suspect", None)
    return kept


def nothing_for(command: commands.Dequeue | commands.Pop) -> Answer:
    """Returns the result for a queue without a ready message."""
    if command.waits:
        return {"waiting": True}
    return {"messages": []} if isinstance(command, commands.Dequeue) else {"ok": False, "reason": "empty"}
