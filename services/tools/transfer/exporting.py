"""Implements `mufakat export`, which converts a backup of the cache to an RDB file.

RDB cannot express all data of the cache. The command names the keys that change on the way.
"""

import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from mufakat_cli.output import in_bytes
from mufakat_server.services.protocols.redis.rdb.dialects import Dialect
from mufakat_server.services.protocols.redis.rdb.files import Record, write_file
from mufakat_server.services.protocols.redis.rdb.streams import has_disputed_string
from mufakat_server.services.protocols.redis.rdb.values import Hash, Stream, without_due_fields
from mufakat_server.services.protocols.redis.resp.values import from_json, to_json, whole_number
from mufakat_server.services.tools.launcher.printing import echo, with_progress
from mufakat_server.services.tools.launcher.recovery.backup_files import replacing

from .snapshot import Snapshot
from .sources import CHANGED_KEYS_PROPERTY
from .target import Target
from .wording import BACKUP_ADVICE, Place, counted, examples

_READERS = {
    9: "Redis 5 and later, and Valkey, can load it.",
    10: "Redis 7.0 and later, and Valkey, can load it. For an older Redis, use `--for old-redis`.",
    11: "Redis 7.2 and later, and Valkey, can load it. For an older Redis, use `--for old-redis`.",
    12: "Some hash fields expire, so only Redis 7.4 and later can load it. For Valkey 9, use `--for valkey`.",
    80: "Some hash fields expire, so only Valkey 9 and later can load it.",
}
#: The warnings. The affected keys take the place of the braces.
_JSON = (
    "RDB has no JSON types, so an import would return other values to HTTP and Python clients{}. For example, false "
    f'becomes "false". {BACKUP_ADVICE}'
)
_TAGS = f"RDB has no tags, so the file lacks those of some keys{{}}. {BACKUP_ADVICE}"
_FIELD_EXPIRY = (
    "An old Redis cannot expire hash fields, so the file omits their expiry{}. These fields will stay until they are "
    "deleted. `--for redis` and `--for valkey` keep the expiry."
)
_OLD_STREAMS = (
    "Redis 8.8, Valkey 9.1 and later servers crash on some streams of this file{}. For these servers, export again "
    "with `--stream-encoding new`."
)
_NEW_STREAMS = (
    "Servers before Redis 8.8 and Valkey 9.1 crash on some streams of this file{}. For these servers, export again "
    "with `--stream-encoding old`."
)


def export_keys(target: Target, file: Path, server: str, stream_encoding: str | None) -> None:
    dialect = Dialect(
        valkey_hashes=server == "valkey",
        new_listpacks=stream_encoding == "new" if stream_encoding else server == "valkey",
        plain_streams=server == "old-redis",
    )
    with replacing(file) as output:
        snapshot = target.snapshot()
        conversion = _Conversion(snapshot, dialect, keeps_field_expiry=server != "old-redis")
        version = write_file(output, conversion.records(), dialect, conversion.properties)
    taken = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(snapshot.taken_ms / 1000))
    echo(f"{file}: {counted(conversion.count)}, {in_bytes(file.stat().st_size)}, as of {taken}")
    has_crash = conversion.affected.keys() & {_OLD_STREAMS, _NEW_STREAMS}
    echo(f"It has RDB version {version}. {'Apart from the warning below: ' if has_crash else ''}{_READERS[version]}")
    for warning, places in conversion.affected.items():
        echo(f"Warning: {warning.format(examples(places))}")


class _Conversion:
    """Converts the lines of a snapshot to records, and notes the keys that need a warning."""

    def __init__(self, snapshot: Snapshot, dialect: Dialect, *, keeps_field_expiry: bool) -> None:
        self._snapshot, self._keeps_field_expiry = snapshot, keeps_field_expiry
        self._stream_warning = _NEW_STREAMS if dialect.new_listpacks else _OLD_STREAMS
        self.count = 0
        #: A warning -> its keys.
        self.affected: defaultdict[str, list[Place]] = defaultdict(list)
        # The file records the loss, because the user of `import` may not have seen the warning.
        changed = sum(bool(line.tags) or _changes_type(line.value) for line in snapshot.lines.values())
        self.properties = {CHANGED_KEYS_PROPERTY: b"%d" % changed} if changed else {}

    def records(self) -> Iterator[Record]:
        lines = self._snapshot.lines

        def status(count: int) -> tuple[str, float]:
            return f"Writing: {count:,} keys", count / len(lines)

        for line in with_progress(lines.values(), status):
            record = self._snapshot.record(line)
            place, value = (record.database, record.key), without_due_fields(record.value, self._snapshot.taken_ms)
            if value is None:
                continue
            if _changes_type(line.value):
                self.affected[_JSON].append(place)
            if line.tags:
                self.affected[_TAGS].append(place)
            if isinstance(value, Stream) and has_disputed_string(value):
                self.affected[self._stream_warning].append(place)
            if isinstance(value, Hash) and value.deadlines_ms and not self._keeps_field_expiry:
                self.affected[_FIELD_EXPIRY].append(place)
                value = Hash(value.fields)
            self.count += 1
            yield Record(record.database, record.key, value, record.expires_at_ms)


def _changes_type(stored: object) -> bool:
    """Returns True for JSON that becomes another JSON value if a Redis client reads it and writes it back."""
    if not isinstance(stored, bytes):
        return False
    value = from_json(stored)
    if value == stored:
        # Redis clients see the JSON text itself, and only an integer is parsed again.
        return whole_number(value) is None
    if stored.startswith(b'"'):
        return whole_number(value) is not None
    # `{"$bytes": ...}` becomes a string or number if its bytes are text.
    return not to_json(value).startswith(b"{")
