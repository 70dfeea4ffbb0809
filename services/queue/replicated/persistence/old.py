"""Converts the snapshot records of release `fc3f489`, whose queues have no `empty_since_ms`.

That release copied a queue's `message_ttl` into each message. The copies are removed, so that a later change of the
setting applies to these messages too.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from ..model.settings import QueueSettings
from .restoring import ENQUEUED_MS, EXPIRES_MS, QUEUE


def converted(records: Iterable[list[Any]]) -> Iterator[list[Any]]:
    """Yields the records in today's format. Those of all later releases stay as they are."""
    time_ms = 0
    copied_ms: dict[str, int] = {}
    for record in records:
        match record:
            case ["group", _, _, time_ms, *_]:
                pass
            case ["queue", name, settings, _]:
                copied_ms[name] = QueueSettings(*settings).message_ttl_ms
                yield [*record, time_ms]
                continue
            case ["messages", rows] if copied_ms:
                for row in rows:
                    if (ttl_ms := copied_ms[row[QUEUE]]) and row[EXPIRES_MS] == row[ENQUEUED_MS] + ttl_ms:
                        row[EXPIRES_MS] = 0
        yield record
