"""Decides at the leader which commands must wait, so that they cannot make another command fail.

A long write reserves each key at its first use, the tags of these keys, and the patterns that it lists. A batch that
has lost against a command of another protocol reserves its keys until it has run again.
"""

from collections.abc import Iterable, Sequence

from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.cache.replica import CacheReplica
from mufakat_server.services.cache.replicated.commands import Invalidate, Joined, decode
from mufakat_server.services.cache.replicated.large_commits import changed_names
from mufakat_server.services.cache.replicated.used_names import read_names, tag_name, written_names

from ..resp.glob_patterns import glob
from ..staging.changes import StagedChanges
from ..staging.types import Listing

#: A long write that lists more patterns than this reserves all keys.
LISTINGS_MAX = 64


class Reservations:
    def __init__(self, node: CacheReplica) -> None:
        self._log = node.leader_log
        self._store = node.machine.inner.store
        #: The keys and tags of the batches that run again.
        self.contested: set[str] = set()
        #: The keys of the commands that the gate holds. Later commands on these keys must not overtake them.
        self.held: set[str] = set()
        self.end_long_write()

    def end_long_write(self) -> None:
        self.names: dict[str, None] = {}
        self.listings: set[Listing] = set()
        #: The keys that the long write changes, once its decision is in the log. Reads of them must wait, too.
        self.decided: Iterable[str] = ()
        #: Key or tag -> the last entry that has changed it while a long write runs. Otherwise None.
        self.changed_at: dict[str, int] | None = None

    def tag_names(self, name: str) -> Sequence[str]:
        line = self._store.line_at(name)
        return [*map(tag_name, line.tags)] if line is not None and line.tags else ()

    def blocks(self, staged: StagedChanges) -> bool:
        """Returns whether the Redis command that has just run must be undone and wait for the long write."""
        return self._conflicts(staged.versions, staged.changed_names(), staged.now_ms)

    def holds(self, data: bytes) -> bool:
        """Returns whether a command of another protocol must wait. See `LeaderLog.set_gate`."""
        command, time_ms = decode(data), self._log.next_time_ms()
        read, written = read_names(command), written_names(command)
        must_wait = (
            not self.held.isdisjoint((*read, *written))
            or not self.contested.isdisjoint(changed_names(self._store, (), written, time_ms, with_tags=True))
            or (isinstance(command, Invalidate) and bool(self.listings))
            or (isinstance(command, Joined) and not command.keys)
            or self._conflicts(read, written, time_ms)
        )
        if must_wait:
            self.held.update(written)
        return must_wait

    def _conflicts(self, read: Iterable[str], written: Iterable[str], time_ms: int) -> bool:
        large, unsettled = self._store.large, self._store.unsettled
        if any(name in unsettled or name in self.decided for name in read):
            return True
        changed = [*changed_names(self._store, read, written, time_ms, with_tags=True)]
        if any(name in self.names or (large and large.has(name)) or self._is_listed(name) for name in changed):
            return True
        if self.changed_at is not None:
            self.changed_at.update(dict.fromkeys(changed, self._log.last_index() + 1))
        return False

    def _is_listed(self, name: str) -> bool:
        if not self.listings or name.startswith(tag_name("")):
            return False
        database, key = key_in(name)
        return len(self.listings) > LISTINGS_MAX or any(
            database == each.database and key.startswith(each.prefixes) and glob(each.pattern).fullmatch(key)
            for each in self.listings
        )
