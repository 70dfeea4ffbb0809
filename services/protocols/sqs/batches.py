"""Validates the entries of batch requests, and numeric parameters that several operations share."""

import re
from collections.abc import Callable, Sequence
from typing import Any

from .attributes import NUMBERS
from .errors import SqsError, invalid_value
from .shapes import BatchResultErrorEntry

#: Maximum number of entries in a batch, and of messages in one ReceiveMessage.
BATCH_MAX = 10
_ENTRY_ID = re.compile(r"[A-Za-z0-9_-]{1,80}")


def check_batch(entries: Sequence[Any], entry_type: type) -> None:
    """Raises `SqsError` if the batch is empty or too large, or if an id is invalid or duplicated."""
    if not entries:
        raise SqsError("EmptyBatchRequest", f"There should be at least one {entry_type.__name__} in the request.")
    if len(entries) > BATCH_MAX:
        message = f"Maximum number of entries per request are {BATCH_MAX}. You have sent {len(entries)}."
        raise SqsError("TooManyEntriesInBatchRequest", message)
    seen = set()
    for entry in entries:
        if not _ENTRY_ID.fullmatch(entry.id):
            raise SqsError(
                "InvalidBatchEntryId",
                "A batch entry id can only contain alphanumeric characters, hyphens and underscores. It can be at "
                "most 80 letters long.",
            )
        if entry.id in seen:
            raise SqsError("BatchEntryIdsNotDistinct", f"Id {entry.id} repeated.")
        seen.add(entry.id)


def read_entries[Entry: Any, Read](
    entries: Sequence[Entry], read: Callable[[Entry], Read]
) -> tuple[list[tuple[Entry, Read]], list[BatchResultErrorEntry]]:
    """Calls `read` for each entry. Returns the (entry, result) pairs, and the errors of entries that raised."""
    good, failed = [], []
    for entry in entries:
        try:
            good.append((entry, read(entry)))
        except SqsError as error:
            failed.append(failed_entry(entry.id, error))
    return good, failed


def failed_entry(entry_id: str, error: SqsError) -> BatchResultErrorEntry:
    return BatchResultErrorEntry(
        id=entry_id, sender_fault=error.kind.is_sender_fault, code=error.query_code, message=error.message
    )


def check_count(name: str, value: int | None, highest: int) -> None:
    if value is not None and not 1 <= value <= highest:
        raise invalid_value(name, value, f"Must be between 1 and {highest}, if provided.")


def check_seconds(name: str, value: int | None, highest: int) -> None:
    if value is not None and not 0 <= value <= highest:
        raise invalid_value(name, value, f"Must be >= 0 and <= {highest}, if provided.")


def visibility_ms_of(asked_s: int | None) -> int:
    """Converts a VisibilityTimeout to ms. 0 s becomes 1 ms, because the result 0 selects the queue's default."""
    if asked_s is None:
        return 0
    highest = NUMBERS["VisibilityTimeout"][1]
    if not 0 <= asked_s <= highest:
        reason = f"VisibilityTimeout must be an integer between 0 and {highest}."
        raise invalid_value("VisibilityTimeout", asked_s, reason)
    return asked_s * 1_000 or 1
