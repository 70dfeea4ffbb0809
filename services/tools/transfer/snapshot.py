"""Reads the keys in a backup of the cache as Redis clients would see them."""

from collections.abc import Iterable, Iterator
from typing import Any

from mufakat_server.raft.storage.backup import Backup, backup_chunks
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.cache.replicated.directory import Directories
from mufakat_server.services.cache.replicated.line import Line, Written
from mufakat_server.services.cache.replicated.store import LineStore
from mufakat_server.services.protocols.redis.rdb.files import Record
from mufakat_server.services.protocols.redis.rdb.stored import value_of
from mufakat_server.services.tools.launcher.printing import ProgressLine
from mufakat_server.services.tools.offline.disks import loaded_machine


class Snapshot:
    def __init__(self, backup: Backup) -> None:
        #: The Unix time of the backup, and the cluster time of its last entry.
        self.taken_ms, self._time_ms = backup.head.taken_ms, backup.meta.time_ms
        machine: Any = loaded_machine(GROUP, _shown(backup_chunks(backup.path), backup.end.size), str(backup.path))
        store: LineStore = machine.inner.store
        found = (store.line_at(name, self._time_ms) for name in store.page("", "", store.statistics().lines))
        #: The live lines by name. Their `expiry_date_ms` may be missing; `_expiry_ms` derives it.
        self.lines = {line.key: line for line in found if line is not None}
        self._store = store
        # A large commit is acknowledged before all its changes are in the store.
        for name, change in store.unsettled.items():
            self.lines.pop(name, None)
            if isinstance(change, Written):
                self.lines[name] = _line_of(change, store.outages_ms)

    def record(self, line: Line) -> Record:
        return Record(*key_in(line.key), value_of(line.value), self._expiry_ms(line))

    def _expiry_ms(self, line: Line) -> int | None:
        deadline_ms = self._store.deadline_of(line)
        if deadline_ms is None:
            return None
        return line.expiry_date_ms or self.taken_ms + deadline_ms - self._time_ms


def _line_of(new: Written, outages_ms: int) -> Line:
    expires_at = new.expires_at if new.expires_at is None or new.is_lock else new.expires_at + outages_ms
    nobody = Directories().empty
    return Line(new.key, new.value, 0, 0, expires_at, None, nobody, new.tags, new.date_ms, new.is_lock, new.category)


def _shown(chunks: Iterable[bytes], size: int) -> Iterator[bytes]:
    done = 0
    with ProgressLine() as progress:
        for chunk in chunks:
            done += len(chunk)
            progress.update("Reading the keys of the cluster", done / size)
            yield chunk
