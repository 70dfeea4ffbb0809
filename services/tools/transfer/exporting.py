"""Implements `mufakat export`, which converts a backup of the cache to an RDB file."""

import time
from collections.abc import Iterator
from pathlib import Path

from mufakat_cli.output import in_bytes
from mufakat_server.services.protocols.redis.rdb.files import Record, write_file
from mufakat_server.services.tools.launcher.printing import echo
from mufakat_server.services.tools.launcher.recovery.backup_files import replacing

from .progress import with_progress
from .report import counted
from .snapshot import Snapshot
from .target import Target

_READERS = {
    9: "Redis 5 and later, and Valkey, can load it.",
    10: "Redis 7.0 and later, and Valkey, can load it. For an older Redis, use `--for old-redis`.",
    11: "Redis 7.2 and later, and Valkey, can load it. For an older Redis, use `--for old-redis`.",
    12: "Some hash fields expire, so only Redis 7.4 and later can load it. For Valkey 9, use `--for valkey`.",
    80: "Some hash fields expire, so only Valkey 9 and later can load it.",
}


def export_keys(target: Target, file: Path, server: str) -> None:
    with replacing(file) as output:
        snapshot = target.snapshot()
        records = _records(snapshot)
        version = write_file(output, records, for_valkey=server == "valkey", plain_streams=server == "old-redis")
    taken = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(snapshot.taken_ms / 1000))
    echo(f"{file}: {counted(len(snapshot.lines))}, {in_bytes(file.stat().st_size)}, as of {taken}")
    echo(f"It has RDB version {version}. {_READERS[version]}")


def _records(snapshot: Snapshot) -> Iterator[Record]:
    def status(count: int) -> tuple[str, float]:
        return f"Writing: {count:,} keys", count / len(snapshot.lines)

    return with_progress(map(snapshot.record, snapshot.lines.values()), status)
