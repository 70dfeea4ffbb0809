"""Logs entries that are slow to apply, because the node does nothing else while it applies an entry."""

from collections import Counter

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.raft.core.types import Entry, EntryKind
from mufakat_server.services.base.replicated.envelope import BATCH_OP, unpack_command

logger = get_logger("services.node.entries")


def log_slow_entry(group: str, entry: Entry, seconds: float) -> None:
    logger.warning(
        "an entry took long to apply",
        group=group,
        index=entry.index,
        command=command_in(entry),
        ms=round(seconds * 1000),
    )


def command_in(entry: Entry) -> str:
    """Returns the name of the entry's command, or counts such as `5 acquire, 3 release` for a batch."""
    if entry.kind is not EntryKind.COMMAND:
        return "none: the cluster time advanced"
    name, values, *_ = unpack_command(entry.data)
    if name != BATCH_OP:
        return str(name)
    names = Counter(unpack_command(each)[0] for each in values)
    return ", ".join(f"{count} {name}" for name, count in names.items())
