"""Stores the response for each `Idempotency-Key` in the replicated state, one *row* per key.

A request that must wait, such as for a lock, is a *waiter*. Its row first holds `{"waiting": True}` and later the
final result. If the request is cancelled, its effect is undone, even if it already got the lock. Whenever the effect
of a request is undone, its row is removed, so that a retry with the same key runs as a new request.

A response is stored for ten minutes of cluster time (the group's replicated clock) from the first use of its key.
If the table exceeds its limits, the oldest rows move to a compact archive (`key_archive`). An archived row is not
updated when its waiter ends. That is safe, because the service compares a stored response with its current state.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, NamedTuple

from mufakat_server.common.wire import WireError, pack, pack_known, unpack
from mufakat_server.raft.events import Topic
from mufakat_server.raft.state_machine import ApplyContext

from .command import CommandResult
from .key_archive import KEEP_MS, KeyArchive
from .key_scopes import TOKEN_SEPARATOR
from .limits import Limit, Limits
from .versions import ARCHIVE_SINCE

#: Memory use of a row, without its key and its response.
ROW_OVERHEAD_BYTES = 400
#: The smallest table of recent keys. The largest response fits into it.
RECENT_BYTES_MIN = 6 << 20
#: Every group has these limits.
LIMITS = (
    Limit(
        "idempotency_keys_max",
        100_000,
        1,
        10_000_000,
        "Number of recent idempotency keys. Above this limit, the oldest move to the archive.",
        "evicts",
    ),
    Limit(
        "idempotency_bytes_max",
        64 << 20,
        RECENT_BYTES_MIN,
        1 << 40,
        "Bytes of recent idempotency keys and their responses, plus 400 for each. Above this limit, the oldest move "
        "to the archive.",
        "evicts",
    ),
    Limit(
        "idempotency_archive_bytes_max",
        512 << 20,
        0,
        1 << 33,
        "Bytes of archived idempotency keys: the responses, plus 65 for each. Above this limit, keys are forgotten "
        "early, automatic keys first.",
        "forgets",
        ARCHIVE_SINCE,
    ),
)
#: A larger response is replaced by a placeholder. The largest real response, a popped queue message, fits.
ANSWER_BYTES_MAX = 5 << 20
#: Maximum number of expired rows that are removed when one command is applied.
FORGOTTEN_PER_ENTRY_MAX = 64
#: Maximum number of rows evicted for one new row. That many rows always free enough space for the largest response.
#: After an operator lowers a limit, that may be too few. Eviction then continues when the next rows are added.
EVICTED_PER_ENTRY_MAX = 20_000
#: The `reason` codes of temporary rejections. These results are not stored, so a retry can succeed.
NOT_DONE = frozenset({"quota", "overloaded"})
#: The reason in the result of a waiting request that was cancelled.
CANCELLED = "cancelled"
#: The reason in the result of a request whose key has a row with another fingerprint.
REUSED = "idempotency_key_reused"
#: Stored instead of a response that is too large. It has `ok` because the command was applied.
_TOO_LONG: CommandResult = {"ok": True, "answer": "not_kept"}
#: The archived value of a discarded key. The archive can replace a value, but cannot remove it.
_DISCARDED = b""
#: Topic of the event that reports that the archive has evicted a key before its expiry.
ARCHIVE_FULL_TOPIC = Topic[None]("idempotency.full")


def stored_topic(key: str) -> Topic[None]:
    """Returns the topic that reports a stored response of a command with `WAKES_RETRIES`. All scopes of a key share
    the topic, because two attempts may have different ones (`key_scopes`)."""
    return Topic("stored:" + key.rpartition(TOKEN_SEPARATOR)[2])


class Row(NamedTuple):
    """The stored response of one key. Snapshots store the fields in this order."""

    #: A hash of the request, to detect reuse of the key for a different request.
    fingerprint: bytes
    #: The result, encoded with msgpack.
    answer: bytes
    #: The cluster time of the key's first use.
    since_ms: int
    #: The id of the waiter that this row belongs to. Set only for requests that can be cancelled.
    waiter: str | None = None


class IdempotencyTable:
    """The stored responses by idempotency key, oldest first."""

    def __init__(self, limits: Limits | None = None) -> None:
        """`limits` are the limits of the group, which include `LIMITS`. None selects the defaults."""
        self._limits = Limits(LIMITS) if limits is None else limits
        self._rows: OrderedDict[str, Row] = OrderedDict()
        #: Maps a waiter id to the keys that are linked to it.
        self._waiters: dict[str, dict[str, None]] = {}
        #: The total size of all rows, including overhead.
        self.bytes = 0
        self.archive = KeyArchive()
        #: Local counters since this node started: requests with a known key, and keys forgotten before their expiry.
        self.hits = 0
        self.forgotten_early = 0

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, key: str | None) -> bool:
        """Returns True if the key has a recent row, even if expired. Unlike `find`, this changes nothing."""
        return key in self._rows

    def has_request(self, key: str, fingerprint: bytes, time_ms: int) -> bool:
        """Returns True if `find` would return a row with this fingerprint. Unlike `find`, this changes nothing."""
        return self.fingerprint_of(key, time_ms) == fingerprint

    def fingerprint_of(self, key: str, time_ms: int) -> bytes | None:
        """Returns the fingerprint of the key's row, or None if the key is new or has expired. Changes nothing."""
        row = self._rows.get(key) or self._find_archived(key, time_ms)
        return row.fingerprint if row is not None and time_ms - row.since_ms < KEEP_MS else None

    def find(self, key: str, time_ms: int) -> Row | None:
        """Returns the row of the key, or None if the key is new or has expired. Removes an expired row."""
        row = self._rows.get(key)
        if row is None:
            return self._find_archived(key, time_ms) if self.archive.bytes else None
        if time_ms - row.since_ms >= KEEP_MS:
            self.forget(key)
            return None
        return row

    def _find_archived(self, key: str, time_ms: int) -> Row | None:
        since_ms, value = self.archive.get(key, time_ms) or (0, _DISCARDED)
        if value == _DISCARDED:
            return None
        fingerprint, answer = unpack(value)
        return Row(fingerprint, answer, since_ms)

    def keep(
        self, context: ApplyContext, key: str, fingerprint: bytes, result: CommandResult, *, waiter: str | None
    ) -> None:
        """Stores the response for a key, and evicts the oldest rows if the table exceeds its limits."""
        self._put(key, Row(fingerprint, _packed(result), context.time_ms, waiter))
        limit = self._limits.in_force
        keys_max, bytes_max = limit["idempotency_keys_max"], limit["idempotency_bytes_max"]
        if self._limits.room is not None and self.archive.bytes + self.bytes < limit["idempotency_archive_bytes_max"]:
            # Space is scarce, and the archive keeps the same keys in a fifth of it.
            bytes_max = RECENT_BYTES_MIN
        if len(self._rows) > keys_max or self.bytes > bytes_max:
            self._evict(context, keys_max, bytes_max)

    def _evict(self, context: ApplyContext, keys_max: int, bytes_max: int) -> None:
        forgotten, archives = 0, context.version >= ARCHIVE_SINCE
        for _ in range(EVICTED_PER_ENTRY_MAX):
            if len(self._rows) <= keys_max and self.bytes <= bytes_max:
                break
            key = next(iter(self._rows))
            row = self.forget(key)
            if archives:
                self.archive.put(key, row.since_ms, pack_known((row.fingerprint, row.answer)), context.time_ms)
            else:
                forgotten += 1
        archive_max = self._limits.in_force["idempotency_archive_bytes_max"]
        if self.archive.bytes > archive_max:
            forgotten += self.archive.evict(archive_max, context.time_ms, EVICTED_PER_ENTRY_MAX)
        if forgotten and archives:
            context.events.append((ARCHIVE_FULL_TOPIC, None))
        self.forgotten_early += forgotten

    def used(self) -> dict[str, int]:
        return {
            "idempotency_keys_max": len(self._rows),
            "idempotency_bytes_max": self.bytes,
            "idempotency_archive_bytes_max": self.archive.bytes,
        }

    def settle(self, waiter: str, result: CommandResult) -> None:
        """Stores the final result for all keys of a waiter. Removes the keys if the waiter was cancelled."""
        keys = tuple(self._waiters.get(waiter, ()))
        if not keys:
            return
        if result.get("reason") == CANCELLED:
            for key in keys:
                self.forget(key)
            return
        # Encode only once, because a waiter can have many keys if its client used a new key for each retry.
        packed = _packed(result)
        for key in keys:
            self._put(key, self._rows[key]._replace(answer=packed))

    def discard(self, key: str, row: Row, time_ms: int) -> None:
        """Removes a row that `find` has returned, whether it is recent or archived."""
        if key in self._rows:
            self.forget(key)
        else:
            self.archive.put(key, row.since_ms, _DISCARDED, time_ms)

    def forget(self, key: str) -> Row:
        """Removes a recent row and returns it."""
        row = self._rows.pop(key)
        self.bytes -= _size(key, row)
        if row.waiter is not None:
            keys = self._waiters[row.waiter]
            del keys[key]
            if not keys:
                del self._waiters[row.waiter]
        return row

    def forget_old(self, time_ms: int) -> None:
        """Removes a bounded number of expired rows."""
        for _ in range(FORGOTTEN_PER_ENTRY_MAX):
            if not self._rows:
                return
            key, row = next(iter(self._rows.items()))
            if time_ms - row.since_ms < KEEP_MS:
                return
            self.forget(key)

    def snapshot(self) -> tuple[int, Iterator[list[Any]]]:
        """Returns the number of records and an iterator over them. A record of the archive starts with an integer."""
        # `dict` methods are ten times faster than `OrderedDict`'s. The order is the same, as rows are never moved.
        keys, rows = list(dict.keys(self._rows)), list(dict.values(self._rows))
        archived = self.archive.snapshot()
        return len(rows) + len(archived), chain(([key, *row] for key, row in zip(keys, rows, strict=True)), archived)

    def restore(self, rows: Iterable[list[Any]]) -> None:
        for key, *fields in rows:
            if isinstance(key, int):
                self.archive.restore(key, *fields)
            else:
                self._put(key, Row(*fields))

    def _put(self, key: str, row: Row) -> None:
        """Adds or replaces a row. A replaced row keeps its position."""
        before = self._rows.get(key)
        if before is not None:
            self.bytes -= _size(key, before)
        self._rows[key] = row
        self.bytes += _size(key, row)
        if row.waiter is not None:
            self._waiters.setdefault(row.waiter, {})[key] = None


def _packed(result: CommandResult) -> bytes:
    try:
        packed = pack(result)
    except WireError:
        return pack(_TOO_LONG)
    return packed if len(packed) <= ANSWER_BYTES_MAX else pack(_TOO_LONG)


def _size(key: str, row: Row) -> int:
    return len(key) + len(row.answer) + ROW_OVERHEAD_BYTES


def result_of(row: Row) -> CommandResult:
    stored: CommandResult = unpack(row.answer)
    return stored
