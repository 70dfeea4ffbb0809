"""What entries of a batch have in common, and numbers that several operations take."""

import re
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from mufakat_server.services.sqs.attributes import NUMBERS
from mufakat_server.services.sqs.errors import SqsError
from mufakat_server.services.sqs.shapes import BatchResultErrorEntry

#: Entries of a batch, and messages of one ReceiveMessage.
BATCH_MAX = 10
_ENTRY_ID = re.compile(r"[A-Za-z0-9_-]{1,80}")

Entry = TypeVar("Entry", bound=Any)
Read = TypeVar("Read")


def read_entries(
    entries: Sequence[Entry], read: Callable[[Entry], Read]
) -> tuple[list[tuple[Entry, Read]], list[BatchResultErrorEntry]]:
    """Those that are in order, and what is wrong with the others.

    Raises:
        SqsError: it is no batch.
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
        id=entry_id, sender_fault=error.kind.is_senders, code=error.query_code, message=error.message
    )


def check_range(name: str, value: int | None, highest: int, lowest: int = 0) -> None:
    """Raises: SqsError, it is there, and none of them."""
    if value is not None and not lowest <= value <= highest:
        raise SqsError("InvalidParameterValue", f"{name} must be from {lowest} to {highest}, not {value}.")


def visibility_ms_of(asked_s: int | None) -> int:
    """0: the queue's own. None at all is a time, too: whoever asks next gets the message."""
    if asked_s is None:
        return 0
    check_range("VisibilityTimeout", asked_s, NUMBERS["VisibilityTimeout"][1])
    return asked_s * 1_000 or 1
