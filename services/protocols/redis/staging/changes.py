"""Provides the view of the keys that Redis commands read and write before their changes are replicated.

A batch of commands runs in order on one `StagedChanges`, which reads rows (stored values with their versions) and
collects the changes. These become one `ConditionalWrite`, which succeeds only if no row has a new version by then.
All methods are synchronous, so the same code runs a command alone, in a pipeline, in `MULTI` and in a script.

A *collection* is a value with elements, such as a list or hash. A *splice* replaces a range of its elements. A
*draft* is a collection with its staged splices. `volatile-first` evicts no *pinned* key. *Messages* are for
Pub/Sub. A *long run* is a second attempt at a slow command, during which it may pause to let other tasks run.
"""

from collections.abc import Callable, Iterator, KeysView
from contextlib import contextmanager
from typing import Any, Protocol

from msgspec.structs import replace

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.reading import Row, SupersededLine
from mufakat_server.services.cache.replicated.collection import Collection, Splice
from mufakat_server.services.cache.replicated.commands import (
    DRAINING,
    KEEP_EXPIRY,
    KEEP_VALUE,
    MOVED,
    TRANSIENT,
    Message,
)
from mufakat_server.services.cache.replicated.layouts import BITMAP, HASH, SMALL_HASH, TIMED_HASH
from mufakat_server.services.cache.replicated.store import LineStore
from mufakat_server.services.cache.replicated.tables.scripts import FLUSH, digest_of
from mufakat_server.services.cache.request_limits import limits_of

from ..resp.errors import wrong_type
from ..resp.expiry_options import StoredTtl
from ..resp.key_names import MEMOIZED_BYTES_MAX, memoized_name, name_of
from ..resp.replies import RedisError
from ..resp.values import from_json, to_json
from .call import RedisCall
from .drafts import Draft
from .due_fields import CHECK_STEPS, FIELD_STEPS, due_positions, removal_of
from .intents import Intent
from .invalidations import Invalidations
from .long_runs import LongRun, NeedsLongRun
from .savepoints import Savepoints
from .subscribers import Subscribers
from .types import Listing, RowNotRead, StagedChange, TooMuchWork

#: Work is counted in steps of about 0.1 us. These are the costs of an element, a splice, a key and a message.
ELEMENT_STEPS, SPLICE_STEPS, KEY_STEPS, MESSAGE_STEPS = 5, 30, 60, 200
#: The fixed cost of changing a collection, which copies a path of its tree.
EDIT_STEPS = 160
BYTES_PER_STEP = 32
#: Maximum steps between two pauses. A command without a pause thus also fits into one log entry.
SLICE_STEPS = 100_000
#: The version that is reported for a key that this batch has already changed. No stored row has this version.
CHANGED = -1

_ALSO_HASHES = ((HASH, SMALL_HASH), (TIMED_HASH, SMALL_HASH))


class ScriptRunner(Protocol):
    """Runs Lua scripts. `services.protocols.redis.scripts.lua.Interpreter` implements it."""

    def run(
        self,
        staged: StagedChanges,
        text: bytes,
        digest: str,
        keys: list[bytes],
        arguments: list[bytes],
        *,
        is_read_only: bool = False,
    ) -> Any: ...

    def check(self, staged: StagedChanges, text: bytes) -> None: ...


class StagedChanges(Savepoints):
    """The staged changes of one batch of commands, on top of the stored rows.

    Args:
        find: returns the row of a key, or None if the key does not exist.
        now_ms: the time that the commands see on the Raft group's clock, on which keys expire.
        find_script: returns the text of a loaded script by its digest.
        is_partial: commands that need this node's whole copy of the cache, such as `KEYS`, raise `RowNotRead`. Set
            it if that copy may be outdated and the caller will not rerun the commands once it has caught up.
    """

    # Without slots, CPython accesses the attributes of an object more slowly if there are more than 30.
    __slots__ = (
        "_bytes", "_bytes_max", "_find", "_find_script", "_is_partial", "_loaded_before", "_pause_steps", "blocked_s",
        "call", "commands", "context", "database", "intent", "interpreter", "limits", "loaded", "long_run", "names",
        "now_ms", "on_listing", "on_use", "purpose", "script_steps", "skipped", "steps", "subscribers", "versions",
        "wall_ms", "will_be_pinned", "work_steps",
    )  # fmt: skip

    def __init__(
        self,
        context: NodeContext,
        find: Callable[[str], Row | None],
        *,
        now_ms: int,
        interpreter: ScriptRunner,
        find_script: Callable[[str], bytes | None],
        subscribers: Callable[[], Subscribers],
        is_partial: bool = False,
    ) -> None:
        super().__init__()
        self.context = context
        self._find = find
        self.subscribers = subscribers
        self.now_ms = now_ms
        #: Unix time.
        self.wall_ms = context.host_state.wall_clock.now_ms()
        self.limits = limits_of(context)
        # Bytes may be read and then written, and base64 makes stored bytes a third longer.
        self._bytes_max = 3 * self.limits.data_bytes
        self.interpreter = interpreter
        self._find_script = find_script
        self._is_partial = is_partial
        #: Set during a long run.
        self.long_run: LongRun | None = None
        #: Called before the first use of a key, and before a listing. Both may pause or raise.
        self.on_use: Callable[[str], None] | None = None
        self.on_listing: Callable[[Listing], None] | None = None
        #: Returns True for a key that an earlier batch pins, if that batch is not applied yet.
        self.will_be_pinned: Callable[[str], bool] | None = None
        #: Scripts that the batch loads, by digest. The entry `"": FLUSH` stands for `SCRIPT FLUSH`.
        self.loaded: dict[str, bytes | None] = {}
        #: Number of commands in the batch, and their total cost in steps.
        self.commands = self.steps = 0
        #: The lowest purpose of the commands. A full cache rejects producers before workers.
        self.purpose = DRAINING
        #: The keys in which a command with several keys has found nothing to take.
        self.skipped: dict[str, None] = {}
        # The remaining attributes describe the current command, transaction or script.
        self.database = 0
        #: The client for permission checks. None skips them; `FLUSHDB`, for example, selects only permitted keys.
        self.call: RedisCall | None = None
        #: The keys that the command has read or changed. Unlike a set, this dict costs the garbage collector nothing.
        self.names: dict[str, None] = {}
        #: Versions of the rows that the command has read.
        self.versions: dict[str, int] = {}
        #: The command's cost in steps: for running Lua code, and for the work that `spend` counts.
        self.script_steps = self.work_steps = 0
        #: The real time that the command's scripts have taken, unless this is a long run.
        self.blocked_s = 0.0
        self._bytes, self._pause_steps = 0, SLICE_STEPS
        self.intent = Intent()
        self._loaded_before = self.loaded

    def name(self, key: bytes) -> str:
        """Returns the cache key for a Redis key, and checks that the client may access it. Every read and write calls
        this method, so keys that a script or a `SORT` pattern computes are checked too."""
        if self.call is not None and self.call.is_limited:
            self.call.check_key(key)
        if MEMOIZED_BYTES_MAX >= len(key) <= self.limits.key_bytes:
            return memoized_name(self.database, key)
        return name_of(key, self.limits.key_bytes, self.database)

    @property
    def key_prefixes(self) -> tuple[bytes, ...]:
        return (b"",) if self.call is None else self.call.key_prefixes

    @contextmanager
    def selecting(self, database: int) -> Iterator[None]:
        before, self.database = self.database, database
        try:
            yield
        finally:
            self.database = before

    # Commands

    def begin(self) -> None:
        """Starts the next command, transaction or script."""
        self.versions, self.names, self.call = {}, {}, None
        self.script_steps = self.work_steps = self._bytes = 0
        self._pause_steps, self.blocked_s = SLICE_STEPS, 0.0
        self.intent = Intent()
        self._undo_log, self._loaded_before, self._messages_before = [{}], self.loaded, len(self.messages)

    def accept(self) -> KeysView[str]:
        """Adds the current command to the batch, and returns the keys that it has changed."""
        changed = self.changed_names()
        self.commands += 1
        self.steps += self.work_steps if self.work_steps > self.script_steps else self.script_steps
        if changed:
            names = changed if self.long_run is None else self.long_run.paced(changed)
            if (purpose := self.intent.conclude(self.changes, names, self.context)) < self.purpose:
                self.purpose = purpose
        return changed

    def reject(self) -> None:
        """Discards the current command: undoes everything since `begin`."""
        self.undo()
        self.steps += max(self.script_steps, self.work_steps)
        self.loaded = self._loaded_before

    def spend(self, steps: int) -> None:
        """Records the cost of work that is about to start. May pause, or raise `NeedsLongRun`."""
        self.work_steps += steps
        if self.work_steps > self._pause_steps:
            if self.long_run is None:
                raise NeedsLongRun
            self._pause_steps = self.work_steps + SLICE_STEPS
            self.long_run.pause()

    def spend_elements(self, count: int) -> None:
        """Works like `spend`, and raises `TooMuchWork` if one command has too many elements."""
        if count > self.limits.items:
            raise self._too_much("items", "elements")
        self.spend(ELEMENT_STEPS * count)

    def spend_bytes(self, count: int) -> None:
        """Works like `spend`, and raises `TooMuchWork` if there are too many bytes in total."""
        self._bytes += count
        if self._bytes > self._bytes_max:
            raise self._too_much("command_bytes", "bytes")
        if count >= BYTES_PER_STEP:
            self.spend(count // BYTES_PER_STEP)

    def _too_much(self, limit: str, things: str) -> TooMuchWork:
        what = f"one command, transaction or script uses too many {things}"
        return TooMuchWork(f"ERR {self.limits.exceeded(limit, what)}")

    # Reading

    def replica(self) -> LineStore:
        """Returns this node's copy of the cache. Raises `RowNotRead` if it may be outdated."""
        if self._is_partial:
            raise RowNotRead
        return local_cache(self.context).coherence.store

    def list_keys(self, database: int, pattern: bytes = b"*") -> LineStore:
        """Works like `replica`, for a command that depends on which keys match the pattern."""
        if self.on_listing is not None:
            self.on_listing(Listing(database, self.key_prefixes, pattern))
        return self.replica()

    def version(self, name: str) -> int:
        """Returns the version of a key: 0 if it is missing, `CHANGED` if an earlier command has changed it."""
        if name in self.changes:
            self.versions.setdefault(name, CHANGED)
            return CHANGED
        row = self._row(name)
        return CHANGED if row is not None and row.tags and self.maybe_drop_invalidated(name) else self.versions[name]

    def stored(self, key: bytes, *, is_sweep: bool = False) -> bytes | Collection | None:
        """Returns the stored value (JSON or a collection), or None if the key is missing. First removes the due
        fields of a hash; with `is_sweep`, only a limited number of them."""
        name = self.name(key)
        change = self.changes.get(name)
        if change is not None and (type(value := change.value) is Draft or value != KEEP_VALUE):
            self.versions.setdefault(name, CHANGED)
            self.spend(ELEMENT_STEPS)
            found, tags = value.value if isinstance(value, Draft) else value, change.tags
        else:
            found, tags = (None, ()) if (row := self._row(name)) is None else (row.value, row.tags)
        if tags and self.maybe_drop_invalidated(name):
            return None
        if type(found) is Collection and found.kind == TIMED_HASH:
            return self._without_due_fields(key, found, is_sweep)
        return found

    def _without_due_fields(self, key: bytes, value: Collection, is_sweep: bool) -> Collection | None:
        self.spend(CHECK_STEPS)
        before = value
        while (value is before or not is_sweep) and (due := due_positions(value, self.wall_ms)):
            if self._is_partial:
                raise RowNotRead
            splices = removal_of(value, due)
            self.spend(FIELD_STEPS * len(splices) // 2)
            value = self.splice(key, value, splices)
        if self.key_events and value is not before:
            self.on_fields_expired(self, self.name(key))
        return value if value.count else None

    def exists(self, key: bytes) -> bool:
        """Returns whether the key exists. If it does not and the command then writes it, the key may be a lock."""
        if self.stored(key) is not None:
            return True
        self.intent.missing[self.name(key)] = None
        return False

    def skip(self, key: bytes) -> None:
        """Records that the command has read this key, and goes on to its next key."""
        self.skipped[self.name(key)] = None

    def get(self, key: bytes) -> bytes | None:
        """Returns a string as Redis clients see it, or None for a missing key. Raises WRONGTYPE for other types."""
        stored = self.stored(key)
        if stored is None:
            return None
        if isinstance(stored, bytes):
            self.spend_bytes(len(stored))
            return from_json(stored)
        if stored.kind != BITMAP:
            raise wrong_type()
        self.spend_bytes(stored.size)
        return b"".join(stored.read(0, stored.count)[1])

    def collection(self, key: bytes, kind: str) -> Collection:
        """Returns a collection, which is empty if the key is missing. Raises WRONGTYPE for other types."""
        stored = self.stored(key)
        if stored is None:
            return Collection(kind)
        if isinstance(stored, bytes) or (stored.kind != kind and (stored.kind, kind) not in _ALSO_HASHES):
            raise wrong_type()
        return stored

    def ttl_ms(self, key: bytes) -> int | None:
        """Returns the remaining time to live of an existing key, or None without an expiry. Raises `RowNotRead` if
        the row was read without its expiry."""
        name = self.name(key)
        change = self.changes.get(name)
        if change is not None and change.ttl_ms != KEEP_EXPIRY:
            return change.ttl_ms
        return self._ttl_of(self._row(name), self.now_ms)

    def _ttl_of(self, row: Row | None, now_ms: int) -> int | None:
        if isinstance(row, SupersededLine):
            raise RowNotRead
        if row is None or row.expires_at is None:
            return None
        deadline = local_cache(self.context).coherence.store.deadline_of(row)
        assert deadline is not None, "the line expires"
        return StoredTtl(max(1, deadline - now_ms), row)

    def tags(self, name: str) -> tuple[str, ...]:
        change = self.changes.get(name)
        source = change if change is not None and change.value != KEEP_VALUE else self._row(name)
        return () if source is None else source.tags

    def maybe_drop_invalidated(self, name: str) -> bool:
        """Removes a key if a staged change of another key has invalidated its value. Returns whether it did."""
        if not (tags := self.tags(name)):
            return False
        self.invalidations = self.invalidations or Invalidations(self.changes, self._find)
        if not self.invalidations.covers(name, tags, self.spend):
            return False
        self._change(name, StagedChange(None, removal=MOVED))
        if self.key_events:
            self.side_changes[name] = self.changes[name]
        return True

    # Writing

    def set(self, key: bytes, value: bytes, ttl_ms: int | None = None, *, is_pinned: bool = False) -> None:
        self.store(key, self._json_of(value), ttl_ms, is_pinned=is_pinned)

    def store(
        self,
        key: bytes,
        stored: bytes | Draft,
        ttl_ms: int | None = None,
        is_pinned: bool = False,
        *,
        tags: tuple[str, ...] = (),
    ) -> None:
        """Writes a value that is already JSON, or a copy of a collection. For `KEEP_EXPIRY`, read the key first."""
        name = self.name(key)
        if ttl_ms == 0:
            self.remove(key)
            return
        if isinstance(stored, Draft):
            self.spend(SPLICE_STEPS * stored.splices)
            self.intent.has_collections = True
        self.spend_bytes(len(stored))
        before = self.changes.get(name)
        if before is not None:
            if ttl_ms == KEEP_EXPIRY:
                ttl_ms = before.ttl_ms
            is_pinned |= before.stays_pinned(ttl_ms)
        is_claim = before is not None and before.is_claim and isinstance(stored, bytes) and before.value == stored
        self._change(name, StagedChange(stored, ttl_ms, tags, is_pinned, None, is_claim))

    def edit(self, key: bytes, value: bytes) -> None:
        """Replaces the value of a key, and keeps its expiry and tags."""
        self.store(key, self._json_of(value), KEEP_EXPIRY, tags=self.tags(self.name(key)))

    def splice(self, key: bytes, before: Collection, splices: list[Splice]) -> Collection:
        """Applies splices and returns the new collection. `before` is the key's value, or empty for a missing key.
        The key keeps its expiry and tags, but is removed if no element remains. It counts as written even without
        any splice."""
        self.spend(EDIT_STEPS + SPLICE_STEPS * len(splices))
        after, name = before.splice_all(splices), self.name(key)
        self.intent.has_collections = True
        self.intent.counts.setdefault(name, before.root.count)
        if not after.root.count:
            self.remove(key)
            return after
        earlier = self.changes.get(name)
        if earlier is not None and type(draft := earlier.value) is Draft:
            tags = earlier.tags
        else:
            draft, tags = Draft(before, name if before.root.count else None), self.tags(name)
        changed = draft.after(splices, after)
        # `_use` calls `spend`, which pauses if necessary.
        self.work_steps += (changed.size - draft.size) // BYTES_PER_STEP
        self._use(name)
        ttl_ms, is_claim = (KEEP_EXPIRY, False) if earlier is None else (earlier.ttl_ms, earlier.is_claim)
        self._record(name, StagedChange(changed, ttl_ms, tags, False, None, is_claim))
        return after

    def expire(self, key: bytes, ttl_ms: int | None) -> None:
        """Sets the time to live of an existing key. None removes the expiry."""
        if ttl_ms is not None and ttl_ms <= 0:
            self.remove(key)
            return
        name = self.name(key)
        before = self.changes.get(name) or StagedChange(KEEP_VALUE)
        self._change(name, replace(before, ttl_ms=ttl_ms, is_pinned=before.stays_pinned(ttl_ms)))

    def remove(self, key: bytes, *, is_deletion: bool = True) -> None:
        """Removes a key. `is_deletion=False` suppresses the keyspace notification `del`, as `RENAME` requires."""
        name = self.name(key)
        before = self.changes.get(name)
        if before is not None and before.value is None:
            reason = before.removal
        else:
            reason = MOVED if not is_deletion else None if before is None else TRANSIENT
        self._change(name, StagedChange(None, removal=reason))

    def publish(self, message: Message) -> None:
        size = len(message[1]) + len(message[2])
        self.spend(MESSAGE_STEPS)
        self.spend_bytes(size)
        self.messages.append(message)

    # Scripts

    def script(self, digest: str) -> bytes | None:
        """Returns the text of the loaded script with this digest, or None."""
        text = self.loaded.get(digest)
        return self._find_script(digest) if text is None and "" not in self.loaded else text

    def load_script(self, text: bytes) -> str:
        """Stages a script for replication to all nodes. Returns its digest."""
        digest = digest_of(text)
        if self.script(digest) is None:
            self.loaded = {**self.loaded, digest: text}
            self.spend_bytes(len(text))
        return digest

    def flush_scripts(self) -> None:
        self.loaded = {"": FLUSH}

    def _json_of(self, value: bytes) -> bytes:
        if len(value) > self.limits.value_bytes:
            raise RedisError("ERR " + self.limits.exceeded("value_bytes", f"the value has {len(value)} bytes"))
        return to_json(value, self.limits.value_bytes)

    def _change(self, name: str, change: StagedChange) -> None:
        self._use(name)
        self._record(name, change)

    def _row(self, name: str) -> Row | None:
        self._use(name)
        row = self._find(name)
        self.versions[name] = 0 if row is None else row.version
        return row

    def _use(self, name: str) -> None:
        if name in self.names:
            self.spend(ELEMENT_STEPS)
            return
        if len(self.names) >= self.limits.items:
            raise self._too_much("items", "keys")
        self.names[name] = None
        self._bytes += len(name)
        self.spend(KEY_STEPS + len(name) // 2)
        if self.on_use is not None:
            self.on_use(name)
