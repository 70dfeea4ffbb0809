"""What consumers are told of the messages that they take."""

from typing import Any

from mufakat_server.services.queue.replicated import commands
from mufakat_server.services.queue.replicated.messages import SUSPECT_UNANSWERED, Message

Answer = dict[str, Any]


def with_content(delivery: Answer, message: Message) -> Answer:
    """What is told of a delivery, with what the message holds."""
    told = {**delivery, "payload": message.payload}
    if message.details is not None and message.details.headers:
        told["headers"] = message.details.headers
    if message.details is not None and message.details.unanswered == SUSPECT_UNANSWERED:
        told["suspect"] = True
    return told


def without_content(told: Answer) -> Answer:
    """A delivery as `with_content` takes it."""
    kept = {**told, "payload": b""}
    kept.pop("headers", None)
    kept.pop("suspect", None)
    return kept


def nothing_for(command: commands.Dequeue | commands.Pop) -> Answer:
    """The answer where there is no message."""
    if command.waits:
        return {"waiting": True}
    return {"messages": []} if isinstance(command, commands.Dequeue) else {"ok": False, "reason": "empty"}
