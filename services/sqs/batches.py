"""Validates the entries of batch requests, and numeric parameters that several operations share."""

import re
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from mufakat_server.services.sqs.attributes import NUMBERS
from mufakat_server.services.sqs.errors import SqsError
from mufakat_server.services.sqs.shapes import BatchResultErrorEntry

#: Maximum number of entries in a batch, and of messages in one ReceiveMessage.
BATCH_MAX = 10
_ENTRY_ID = re.compile(r"[A-Za-z0-9_-]{1,80}")

Entry = TypeVar("Entry", bound=Any)
Read = TypeVar("Read")


def read_entries(
    entries: Sequence[Entry], read: Callable[[Entry], Read]
) -> tuple[list[tuple[Entry, Read]], list[BatchResultErrorEntry]]:
    """Calls `read` for each entry. Returns the valid entries with their results, and the errors of the others.

    Raises:
        SqsError: the batch is empty or too large, or an id is invalid or duplicated.
    """
    if not entries:
        raise SqsError("EmptyBatchRequest", "A batch must have an entry.")
    if len(entries) > BATCH_MAX:
        message = f"The batch has {len(entries)} entries; at most {BATCH_MAX} are allowed."
        raise SqsError("TooManyEntriesInBatchRequest", message)
    for entry in entries:
        if not _ENTRY_ID.fullmatch(entry.id):
            raise SqsError("InvalidBatchEntryId", "An Id has 1 to 80 letters, digits, hyphens and underscores.")
    if len({entry.id for entry in entries}) < len(entries):
        raise SqsError("BatchEntryIdsNotDistinct", "Two entries of the batch have the same Id.")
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


def check_range(name: str, value: int | None, highest: int, lowest: int = 0) -> None:
    """Raises `SqsError` if the value is given and out of range."""
    if value is not None and not lowest <= value <= highest:
        raise SqsError("InvalidParameterValue", f"{name} must be from {lowest} to {highest}, not {value}.")


def visibility_ms_of(asked_s: int | None) -> int:
    """Converts a VisibilityTimeout to ms. None gives 0, which selects the queue's default. 0 s must then give 1 ms.
    """
    if asked_s is None:
        return 0
    check_range("VisibilityTimeout", asked_s, NUMBERS["VisibilityTimeout"][1])
    return asked_s * 1_000 or 1
