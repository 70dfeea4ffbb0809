"""Provides the view of the keys that Redis commands read and write before their changes are replicated.

Commands run in order on one `StagedChanges`, which reads rows (stored values with their versions) and collects the
changes. The changes become one `Commit` log entry, which succeeds only if the rows still have the same versions.

All methods are synchronous. So one implementation of a command works alone, in a pipeline, in `MULTI` and in a
script.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, Protocol

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.names import check_name
from mufakat_server.services.cache.reading import Row, SupersededLine
from mufakat_server.services.cache.replicated.commands import KEEP_EXPIRY, KEEP_VALUE, TRANSIENT, Change
from mufakat_server.services.cache.replicated.scripts import FLUSH, digest_of
from mufakat_server.services.redis.errors import from_api
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.values import from_json, to_json

#: Maximum bytes of values that one command, transaction or script reads and writes. This limits the size of the
#: reply and the time for which the event loop is blocked.
VALUES_BYTES_MAX = 16 << 20
#: Cache size of `name_of`. Most keys are used repeatedly.
NAMES_MAX = 16_384
#: The version that is reported for a key that this batch has already changed. No stored row has this version.
CHANGED = -1


class RowNotRead(Exception):
    """A command needs a row or an expiry time that was not read in advance."""


class ScriptRunner(Protocol):
    """Runs Lua scripts. `services.redis.scripts.lua.Interpreter` implements it."""

    def run(
        self,
        staged: "StagedChanges",
        text: bytes,
        digest: str,
        keys: list[bytes],
        arguments: list[bytes],
        *,
        is_read_only: bool = False,
    ) -> Any: ...

    def check(self, text: bytes) -> None: ...


class StagedChanges:
    """The uncommitted changes of one batch of commands, on top of the stored rows.

    Args:
        find: returns the row of a key, or None if the key does not exist.
        now_ms: cluster time, as this node estimates it.
        wall_ms: Unix time.
        name_bytes_max, value_bytes_max: maximum sizes of a key and of a value.
        interpreter: runs scripts.
        find_script: returns the text of a loaded script by its digest.
    """

    def __init__(
        self,
        find: Callable[[str], Row | None],
        *,
        now_ms: int,
        wall_ms: int,
        name_bytes_max: int,
        value_bytes_max: int,
        interpreter: ScriptRunner,
        find_script: Callable[[str], bytes | None],
    ) -> None:
        self._find = find
        self.now_ms = now_ms
        self.wall_ms = wall_ms
        self._name_bytes_max = name_bytes_max
        self.value_bytes_max = value_bytes_max
        self.interpreter = interpreter
        self._find_script = find_script
        #: Changes of all commands, by key.
        self.changes: dict[str, Change] = {}
        #: All keys that were read or changed.
        self.names: set[str] = set()
        #: Scripts that the batch loads, by digest. The value `FLUSH` means that all earlier scripts are removed.
        self.loaded: dict[str, bytes | None] = {}
        #: `changed_bytes` counts `changes` and the loaded scripts. `values_bytes` counts all values read or
        #: written.
        self.changed_bytes = self.values_bytes = 0
        #: Number of commands, and the CPU time of their scripts in steps of 0.1 us.
        self.commands = self.steps = 0
        #: If a transaction watches a missing key: the log index since which that key must have stayed missing.
        self.absent_since = 0
        # The remaining attributes describe the current command, transaction or script.
        # Versions of the rows that the command has read.
        self.versions: dict[str, int] = {}
        #: Steps that the command's scripts took (`services.redis.scripts.lua`).
        self.script_steps = 0
        #: True if the command needed a script that this node does not know.
        self.misses_script = False
        #: Undo log of the command. `replaced` has the previous change of each key that the command changed.
        #: `_new_names` has the keys that it added to `names`. `_loaded_before` is the previous value of `loaded`.
        self.replaced: list[tuple[str, Change | None]] = []
        self._new_names: list[str] = []
        self._loaded_before = self.loaded
        self._values_bytes_max = VALUES_BYTES_MAX

    def name(self, key: bytes) -> str:
        return name_of(key, self._name_bytes_max)

    def begin(self) -> None:
        """Starts the next command, transaction or script."""
        self.versions = {}
        self.script_steps = 0
        self.misses_script = False
        self.replaced, self._new_names, self._loaded_before = [], [], self.loaded
        self._values_bytes_max = self.values_bytes + VALUES_BYTES_MAX

    def mark(self) -> int:
        """Returns a savepoint for `undo`. Two savepoints are equal if nothing was changed between them."""
        return len(self.replaced)

    def undo(self, mark: int = 0) -> None:
        """Undoes the changes since `mark`."""
        while len(self.replaced) > mark:
            name, before = self.replaced.pop()
            self.changed_bytes -= len(self.changes.pop(name)[1] or b"")
            if before is not None:
                self.changes[name] = before
                self.changed_bytes += len(before[1] or b"")

    def accept(self) -> None:
        """Adds the current command to the batch."""
        self.commands += 1
        self.steps += self.script_steps

    def reject(self) -> None:
        """Undoes everything since `begin`."""
        self.undo()
        self.versions = {}
        self.names.difference_update(self._new_names)
        self._new_names = []
        self.changed_bytes -= _bytes_of(self.loaded) - _bytes_of(self._loaded_before)
        self.loaded = self._loaded_before

    def version(self, name: str) -> int:
        """Returns the version of a key: 0 if it is missing, `CHANGED` if an earlier command has changed it."""
        if name in self.changes:
            self.versions.setdefault(name, CHANGED)
            return CHANGED
        self._row(name)
        return self.versions[name]

    def stored(self, key: bytes) -> bytes | None:
        """Returns the value as stored, in JSON. A missing key gives None."""
        name = self.name(key)
        change = self.changes.get(name)
        if change is not None and change[1] != KEEP_VALUE:
            self.versions.setdefault(name, CHANGED)
            return change[1]
        row = self._row(name)
        return None if row is None else row.value

    def get(self, key: bytes) -> bytes | None:
        """Returns the value as Redis clients see it. A missing key gives None."""
        stored = self.stored(key)
        if stored is None:
            return None
        self._spend(stored)
        return from_json(stored)

    def ttl_ms(self, key: bytes) -> int | None:
        """Returns the remaining time to live of an existing key, or None without an expiry. Raises `RowNotRead` if
        the row was read without its expiry."""
        name = self.name(key)
        change = self.changes.get(name)
        if change is not None and change[2] != KEEP_EXPIRY:
            return change[2]
        row = self._row(name)
        if isinstance(row, SupersededLine):
            raise RowNotRead
        return None if row is None or row.expires_at is None else max(1, row.expires_at - self.now_ms)

    def set(self, key: bytes, value: bytes, ttl_ms: int | None = None, *, is_pinned: bool = False) -> None:
        self.store(key, to_json(value), ttl_ms, is_pinned=is_pinned)

    def store(
        self,
        key: bytes,
        stored: bytes,
        ttl_ms: int | None = None,
        *,
        tags: tuple[str, ...] = (),
        is_pinned: bool = False,
    ) -> None:
        """Writes a value that is already JSON."""
        if len(stored) > self.value_bytes_max:
            raise RedisError(
                f"ERR the value takes {len(stored)} bytes as JSON; at most {self.value_bytes_max} are allowed"
            )
        name = self.name(key)
        if ttl_ms == 0:
            self.remove(key)
            return
        before = self.changes.get(name)
        if before is not None:
            # A pinned key (one that is never evicted) stays pinned when it is rewritten, as in the store.
            is_pinned |= before[4]
            if ttl_ms == KEEP_EXPIRY:
                ttl_ms = None if before[1] is None else before[2]
        self._change((name, stored, ttl_ms, tags, is_pinned))

    def edit(self, key: bytes, value: bytes) -> None:
        """Replaces the value of a key, and keeps its expiry and tags."""
        name = self.name(key)
        before = self.changes.get(name)
        if before is not None and before[1] != KEEP_VALUE:
            tags = before[3]
        else:
            row = self._row(name)
            tags = () if row is None else row.tags
        self.store(key, to_json(value), KEEP_EXPIRY, tags=tags)

    def expire(self, key: bytes, ttl_ms: int | None) -> None:
        """Sets the time to live of an existing key. None removes the expiry."""
        if ttl_ms is not None and ttl_ms <= 0:
            self.remove(key)
            return
        name = self.name(key)
        _, stored, _, tags, is_pinned = self.changes.get(name, (name, KEEP_VALUE, None, (), False))
        self._change((name, stored, ttl_ms, tags, is_pinned))

    def remove(self, key: bytes) -> None:
        name = self.name(key)
        before = self.changes.get(name)
        was_written = before is not None and (before[1] is not None or before[2] == TRANSIENT)
        self._change((name, None, TRANSIENT if was_written else None, (), False))

    def script(self, digest: str) -> bytes | None:
        """Returns the text of the loaded script with this digest, or None."""
        text = self._script(digest)
        self.misses_script |= text is None
        return text

    def _script(self, digest: str) -> bytes | None:
        text = self.loaded.get(digest)
        return self._find_script(digest) if text is None and "" not in self.loaded else text

    def load_script(self, text: bytes) -> str:
        """Stages a script for replication to all nodes. Returns its digest."""
        digest = digest_of(text)
        if self._script(digest) is None:
            self.loaded = {**self.loaded, digest: text}
            self.changed_bytes += len(text)
        return digest

    def flush_scripts(self) -> None:
        self.changed_bytes -= _bytes_of(self.loaded)
        self.loaded = {"": FLUSH}

    def _spend(self, stored: bytes) -> None:
        self.values_bytes += len(stored)
        if self.values_bytes > self._values_bytes_max:
            raise RedisError(f"ERR together the values exceed {VALUES_BYTES_MAX} bytes; use fewer keys")

    def _change(self, change: Change) -> None:
        name, stored = change[0], change[1]
        before = self.changes.get(name)
        if stored:
            self._spend(stored)
            self.changed_bytes += len(stored)
        if before is not None and before[1]:
            self.changed_bytes -= len(before[1])
        self.replaced.append((name, before))
        self.changes[name] = change
        self._use(name)

    def _row(self, name: str) -> Row | None:
        row = self._find(name)
        self.versions[name] = 0 if row is None else row.version
        self._use(name)
        return row

    def _use(self, name: str) -> None:
        if name not in self.names:
            self.names.add(name)
            self._new_names.append(name)


def _bytes_of(scripts: Mapping[str, bytes | None]) -> int:
    return sum(len(text or b"") for text in scripts.values())


@lru_cache(NAMES_MAX)
def name_of(key: bytes, bytes_max: int) -> str:
    """Validates a key and returns it as a string. Raises `RedisError` if it is invalid."""
    try:
        return check_name(key.decode(), "key", bytes_max, is_new=False)
    except UnicodeDecodeError:
        raise RedisError("ERR keys must be valid UTF-8; encode binary keys, for example as base64") from None
    except ApiError as error:
        raise from_api(error) from None
