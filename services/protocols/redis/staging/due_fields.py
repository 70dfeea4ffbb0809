"""Finds the hash fields whose deadline has passed (*due* fields), and computes the splices that remove them.

Only the leader removes a field, by its own wall clock and with an ordinary write. A node that finds a due field in
its replica passes the command to the leader. So once a client has seen a field expire, no node returns it again.
"""

from mufakat_server.services.cache.replicated.collection import Collection, Splice
from mufakat_server.services.cache.replicated.layouts import (
    BY_DEADLINE,
    BY_FIELD,
    DEADLINE_BYTES,
    FIELDS_END,
    timed_key,
)

#: Limits for the fields that are removed without a pause: their number, and the total length of their names.
REMOVED_MAX, REMOVED_BYTES_MAX = 200, 256 << 10
#: The cost of looking for due fields, and of finding the elements of one field, in steps of about 0.1 us.
CHECK_STEPS, FIELD_STEPS = 60, 100


def due_positions(value: Collection, wall_ms: int) -> range:
    """Returns the positions of the due fields in the index of a timed hash. The index starts after the last field."""
    return range(value.find(FIELDS_END)[0], value.find(BY_DEADLINE + (wall_ms + 1).to_bytes(DEADLINE_BYTES))[0])


def removal_of(value: Collection, due: range) -> list[Splice]:
    """Returns the splices that remove the first of the `due` fields, or the whole hash if all its fields are due."""
    if len(due) == due.start:
        return [(0, value.count, [], [])]
    fields: list[bytes] = []
    size = 0
    for keys, _ in value.pages(due.start, min(due.stop, due.start + REMOVED_MAX)):
        fields += [key[len(BY_DEADLINE) + DEADLINE_BYTES :] for key in keys]
        size += sum(map(len, keys))
        if size >= REMOVED_BYTES_MAX:
            break
    starts = [value.find(key)[0] for field in fields for key in (timed_key(field), BY_FIELD + field)]
    splices: list[Splice] = [(start, start + 1, [], []) for start in starts]
    # Start at the end, so that the positions of the remaining splices stay valid.
    return sorted([*splices, (due.start, due.start + len(fields), [], [])], reverse=True)
