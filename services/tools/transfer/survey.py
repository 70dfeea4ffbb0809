"""Compares the keys of a source with those of the cluster, and measures what the missing ones need.

An import makes this survey twice: before the copy for its report, and after the copy as its check.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from mufakat_server.common.clock import wall_us
from mufakat_server.services.base.replicated.limits import text_bytes
from mufakat_server.services.cache.databases import DATABASES, name_in
from mufakat_server.services.cache.replicated.admission import Usage
from mufakat_server.services.cache.replicated.eviction_policies import EXPIRING, PERMANENT, PINNED, PINNED_EXPIRING
from mufakat_server.services.cache.replicated.limits import LINE_OVERHEAD_BYTES
from mufakat_server.services.protocols.redis.rdb.files import Record, Skipped
from mufakat_server.services.protocols.redis.rdb.payloads import encode
from mufakat_server.services.protocols.redis.rdb.stored import largest_element, stored_bytes
from mufakat_server.services.protocols.redis.rdb.values import type_name, without_due_fields
from mufakat_server.services.protocols.redis.resp.expiry_options import LONGEST_MS
from mufakat_server.services.tools.launcher.printing import with_progress

from .gaps import Gap
from .snapshot import Snapshot
from .sources import Source
from .wording import Place

#: Two expiries count as equal within this time. Redis before 7.0 reports only the time that is left.
EXPIRY_TOLERANCE_MS = 1_000
#: Upper bound for the bytes of a `RESTORE` besides its key and payload.
_RESTORE_BYTES = 100


@dataclass(frozen=True, slots=True)
class SizeLimits:
    """The limits of one request, from the settings `MUFAKAT_CACHE_..._MAX` of the nodes."""

    key_bytes: int
    value_bytes: int
    command_bytes: int


@dataclass(slots=True)
class Survey:
    #: By type: the storable keys of the source, those with an expiry, and the bytes that they count in the cache.
    keys: Counter[str] = field(default_factory=Counter)
    expiring: Counter[str] = field(default_factory=Counter)
    sizes: Counter[str] = field(default_factory=Counter)
    databases: set[int] = field(default_factory=set)
    #: The reason -> the data that cannot be stored.
    unsupported: dict[str, list[Place]] = field(default_factory=dict)
    #: The reasons to believe that the source has not shown all data.
    gaps: list[Gap] = field(default_factory=list)
    #: The cache's names of the keys that the cluster lacks, has with another value or expiry, or has alone.
    missing: set[str] = field(default_factory=set)
    different: set[str] = field(default_factory=set)
    extra: set[str] = field(default_factory=set)
    #: The usage of the cache after the copy.
    usage: Usage = field(default_factory=Usage)


def survey(source: Source, snapshot: Snapshot, limits: SizeLimits, activity: str) -> Survey:
    found = Survey(extra=set(snapshot.lines))
    for line in snapshot.lines.values():
        found.usage.add(line)
    for record in records_with_progress(source, activity):
        if isinstance(record, Skipped):
            found.unsupported.setdefault(record.what, []).append((record.database, record.key))
            continue
        size = stored_bytes(record.value)
        if obstacle := _obstacle(record, size, limits):
            found.unsupported.setdefault(obstacle, []).append((record.database, record.key))
        else:
            _add(found, record, size, snapshot)
    found.gaps = source.gaps
    now_ms = wall_us() // 1000
    found.extra = {name for name in found.extra if _live(snapshot.record(snapshot.lines[name]), now_ms)}
    return found


def records_with_progress(source: Source, activity: str) -> Iterator[Record | Skipped]:
    def status(count: int) -> tuple[str, float]:
        return f"{activity}: {count:,} keys, {source.fraction:.0%}", source.fraction

    return with_progress(source.records(), status)


def _obstacle(record: Record, size: int, limits: SizeLimits) -> str:
    """Returns why the cache cannot store the key, or "" if it can."""
    if record.database >= DATABASES:
        return f"a key in a database above {DATABASES - 1}"
    if (record.expires_at_ms or 0) > LONGEST_MS:
        return "an expiry after the year 287,000"
    if len(record.key) > limits.key_bytes:
        return f"a key longer than {limits.key_bytes:,} bytes (MUFAKAT_CACHE_KEY_BYTES_MAX)"
    if size > limits.value_bytes and largest_element(record.value) > limits.value_bytes:
        return f"a string or element larger than {limits.value_bytes:,} bytes (MUFAKAT_CACHE_VALUE_BYTES_MAX)"
    room = limits.command_bytes - len(record.key) - _RESTORE_BYTES
    if 2 * size > room and max(size, len(encode(record.value))) > room:
        return f"a value larger than {limits.command_bytes:,} bytes (MUFAKAT_CACHE_COMMAND_BYTES_MAX)"
    return ""


def _add(found: Survey, record: Record, value_bytes: int, snapshot: Snapshot) -> None:
    name = name_in(record.database, record.key)
    line = snapshot.lines.get(name)
    found.extra.discard(name)
    # A key that expires within the tolerance may be gone on one side only.
    soon_ms = wall_us() // 1000 + EXPIRY_TOLERANCE_MS
    wanted = _live(record, soon_ms)
    if wanted is None:
        return
    kind, size = type_name(record.value), LINE_OVERHEAD_BYTES + text_bytes(name) + value_bytes
    has_expiry = record.expires_at_ms is not None
    found.keys[kind] += 1
    found.expiring[kind] += has_expiry
    found.sizes[kind] += size
    found.databases.add(record.database)
    if line is None:
        found.missing.add(name)
    elif _are_equal(wanted, snapshot.record(line), soon_ms):
        return
    else:
        found.different.add(name)
        # The new value may arrive before others have shrunk, so the larger of both counts.
        found.usage.add(line, -1)
        size = max(size, line.counted_bytes)
    category = ((PINNED, PINNED_EXPIRING), (PERMANENT, EXPIRING))[kind == "string"][has_expiry]
    found.usage.lines[category] += 1
    found.usage.bytes[category] += size


def _live(record: Record, now_ms: int) -> Record | None:
    """Returns the record without its expired fields, or None if all of it has expired."""
    if record.expires_at_ms is not None and record.expires_at_ms <= now_ms:
        return None
    value = without_due_fields(record.value, now_ms)
    return None if value is None else Record(record.database, record.key, value, record.expires_at_ms)


def _are_equal(wanted: Record, stored: Record, now_ms: int) -> bool:
    # The stored key may be due a moment before the wanted one, so only the tolerance judges its expiry.
    if wanted.value != without_due_fields(stored.value, now_ms):
        return False
    return abs((wanted.expires_at_ms or 0) - (stored.expires_at_ms or 0)) <= EXPIRY_TOLERANCE_MS
