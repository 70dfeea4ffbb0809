"""Describes a log entry in a few words, such as `lock.acquire A`."""

from mufakat_server.common.settings.tokens import ALL_NAMES, Prefixes
from mufakat_server.raft.core.types import Entry, EntryKind
from mufakat_server.services.base.replicated.envelope import unpack_command


def describe_entry(group: str, entry: Entry, prefixes: Prefixes = ALL_NAMES) -> str:
    """Returns the description for a reader who may see only names that start with one of `prefixes`."""
    if entry.kind is not EntryKind.COMMAND:
        return entry.kind.name.lower()
    operation, fields, *_ = unpack_command(entry.data)
    name = fields[0] if fields and isinstance(fields[0], str) and fields[0].startswith(prefixes) else ""
    return f"{group}.{operation} {name}".strip()
