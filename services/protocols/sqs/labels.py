"""Reads a queue's labels (key-value metadata). Labels that start with `sqs/` are SQS attributes; others are tags."""

from mufakat_server.services.queue.replicated.indexes.queue import Queue

LABEL_PREFIX = "sqs/"


def label_of(queue: Queue, name: str) -> str | None:
    """Returns an attribute that is stored as a label, or None if it is not set."""
    return dict(queue.settings.labels).get(LABEL_PREFIX + name)


def tags_of(queue: Queue) -> dict[str, str]:
    return {name: text for name, text in queue.settings.labels if not name.startswith(LABEL_PREFIX)}
