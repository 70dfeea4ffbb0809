"""The limits of older log versions."""

from collections.abc import Iterable

from mufakat_server.services.base.replicated.limits import Limits

from ..indexes.old import text_id_bytes
from ..model.results import ErrorResult, quota
from ..storage.store import QueueStore

#: Replaces `dedup_bytes_max` before log version `HASHED_IDS_SINCE`. Each id counts as its text plus 300 bytes.
TEXT_IDS_BYTES_MAX = 64 << 20
#: The conversion of log version 0 sets `dead_bytes_max` to half of `bytes_max`, which is at least this much.
CONVERTED_DEAD_BYTES_MIN = 2 << 30


def check_text_ids(store: QueueStore, ids: Iterable[str]) -> ErrorResult | None:
    """Checks the space for new deduplication ids before `HASHED_IDS_SINCE`."""
    if store.dedup_bytes + sum(map(text_id_bytes, ids)) <= TEXT_IDS_BYTES_MAX:
        return None
    return quota(
        f"the deduplication ids of all queues would exceed the limit of {TEXT_IDS_BYTES_MAX} bytes; retry later, "
        "shorten `dedup_window` with /queue/config, or set `dedup` to `until_done`"
    )


def dead_bytes_max(limits: Limits) -> int:
    """Returns the size above which dead letters are dropped before `DEAD_KEPT_SINCE`: half of any other limit."""
    limit = limits.in_force
    # An unset `bytes_max` adds nothing: before `DISK_LIMIT_SINCE`, it equals the default of the memory limit.
    lowest = min(limit["disk_bytes_max"], limit["memory_bytes_max"])
    if limits.is_set("bytes_max"):
        lowest = min(lowest, limit["bytes_max"])
    return min(limit["dead_bytes_max"], lowest // 2)


def unset_old_default(limits: Limits) -> None:
    """Unsets `dead_bytes_max` if it has its old default, or the value from the conversion of log version 0."""
    value = limits.in_force["dead_bytes_max"]
    is_converted = value >= CONVERTED_DEAD_BYTES_MIN and value == limits.in_force["bytes_max"] // 2
    if is_converted or value == limits.declared["dead_bytes_max"].default:
        limits.set([("dead_bytes_max", None)])
