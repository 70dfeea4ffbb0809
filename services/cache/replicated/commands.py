"""Defines the commands of the cache's Raft log, as immutable structs.

Commands are stored on disk, so an `OP` never changes its meaning. Add a new field at the end, with a default. Also
list it in `ADDED`, so that an `Idempotency-Key` from before the upgrade still matches its request. `SINCE` and
`FIELDS_SINCE` give the log version (the version of the log format) that introduced a command or field.

Values are raw JSON bytes, exactly as the client sent them. A line is a key with its value. `node` is the id of the
node that serves the client. That node becomes a holder of the line, which means that it may cache the line.
"""

from typing import Any, ClassVar

from msgspec import Struct

from mufakat_server.services.cache.replicated.collection import Splice
from mufakat_server.services.cache.replicated.subscriptions import Subscription

#: Maximum number of keys in one `FillMany`, `PutMany` or `Commit`.
KEYS_MAX = 1000

#: Maximum time to live: one year.
TTL_MS_MAX = 365 * 24 * 3600 * 1000

#: Maximum and default duration of a fill lease, which is one caller's right to compute the value of a missing key.
LEASE_MS_MAX = 300_000
LEASE_MS_DEFAULT = 10_000

#: `(key, value, ttl_ms, if_version)` of one write, followed by its tags if it has any.
PutItem = (
    tuple[str, bytes, int | None, int | None] | tuple[str, bytes, int | None, int | None, tuple[str, ...]]
)

#: `(key, value, ttl_ms, tags, is_pinned)` of one change in a `Commit`. A `value` of None removes the line.
#: `KEEP_VALUE` changes only the expiry, and does nothing if the key is missing. A `ttl_ms` of None means no expiry.
#: A pinned line is never evicted. Before log version 8, only a line with an expiry can be pinned.
Change = tuple[str, bytes | None, int | None, tuple[str, ...], bool]
#: `value` of a change that keeps the current value. A real value is JSON, so it is never empty.
KEEP_VALUE = b""
#: `ttl_ms` of a change that keeps the current expiry.
KEEP_EXPIRY = -1
#: `ttl_ms` of a removal if the same commit also wrote the key. The key may be missing both before and after the
#: commit, but Redis's `WATCH` must see a change.
TRANSIENT = 0
#: `ttl_ms` of a removal that works like `TRANSIENT`, but for which Redis reports no deletion, as after `RENAME`.
MOVED = -2

#: `(key, kind, base, splices)`: the key gets a collection of this kind. The splices are applied in order to the
#: elements that the key `base` had before the commit. If `base` is None, they are applied to an empty collection.
Edit = tuple[str, str, str | None, list[Splice]]
#: `(kind of subscription, channel, payload)` of a published message.
Message = tuple[int, bytes, bytes]


class Put(Struct, frozen=True):
    """Writes one value. A `ttl_ms` of None means no expiry.

    With `if_version`, the key must have that version; 0 means that it must be missing. With `lease`, the fill lease
    with that token must still be valid.
    """

    OP: ClassVar[str] = "put"
    ADDED: ClassVar[dict[str, Any]] = {"tags": (), "lease": None}
    key: str
    value: bytes
    node: str
    ttl_ms: int | None = None
    if_version: int | None = None
    tags: tuple[str, ...] = ()
    lease: int | None = None


class PutMany(Struct, frozen=True):
    """Writes several values atomically. The keys are distinct, because the API rejects duplicates."""

    OP: ClassVar[str] = "mput"
    items: tuple[PutItem, ...]
    node: str


class Commit(Struct, frozen=True):
    """Changes several lines atomically, if each key in `versions` has the given version (0 means missing).

    The keys in `changes` are distinct. A pinned line is unpinned if it loses its expiry or another type of command
    writes it, but a collection is always pinned. With `sender` and `number`, a retried commit is applied only once
    (see `last_commits`). `scripts` are Lua scripts to load, even if a version check fails. With `absent_since`, a key
    with version 0 must have been missing ever since that log index (see `removals`).

    Each of the `edits` supplies the value for a change with `KEEP_VALUE`. `messages` are published if the commit
    succeeds. With `subscriptions`, the commit fails unless the table of subscriptions has that version. With
    `uses_reserve`, pinned lines may exceed their quota (see `pinned`). `claims` change no state; they ask the other
    nodes to leave these keys alone until the sender's next commit (`services.redis.retry_priority`).
    """

    OP: ClassVar[str] = "commit"
    SINCE: ClassVar[int] = 6
    ADDED: ClassVar[dict[str, Any]] = {
        "sender": "", "number": 0, "scripts": (), "absent_since": 0, "edits": (), "messages": (),
        "subscriptions": None, "uses_reserve": False, "claims": (),
    }  # fmt: skip
    FIELDS_SINCE: ClassVar[dict[str, int]] = dict.fromkeys(ADDED, 8)
    versions: tuple[tuple[str, int], ...]
    changes: tuple[Change, ...]
    node: str
    sender: str = ""
    number: int = 0
    scripts: tuple[bytes | None, ...] = ()
    absent_since: int = 0
    edits: tuple[Edit, ...] = ()
    messages: tuple[Message, ...] = ()
    subscriptions: int | None = None
    uses_reserve: bool = False
    claims: tuple[str, ...] = ()


class SetSubscriptions(Struct, frozen=True):
    """Sets rows of `node` in the table of subscriptions. Applying the command twice is harmless."""

    OP: ClassVar[str] = "subscriptions"
    SINCE: ClassVar[int] = 8
    node: str
    items: tuple[Subscription, ...]


class Fill(Struct, frozen=True):
    """Reads one value and makes `node` a holder of its line.

    With `lease_ms`, the fill lease of a missing key is granted to `asker`, unless another caller has the lease.
    `asker` identifies the current process of the serving node.

    `claim` is the request's `Idempotency-Key`, or empty. A retry with the same claim gets the same lease, through
    any node. If the retry comes through another node, the lease moves to `asker`. With `beside`, the previous node
    also keeps the lease until that node returns it.

    `claim` is None in entries of log version 0. That version did not record a repeated grant of a lease. So a
    repeated grant with `claim=None` changes no state, and an old log still replays to the same state.
    """

    OP: ClassVar[str] = "fill"
    ADDED: ClassVar[dict[str, Any]] = {"lease_ms": 0, "asker": "", "claim": None, "beside": False}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"claim": 1, "beside": 2}
    key: str
    node: str
    lease_ms: int = 0
    asker: str = ""
    claim: str | None = None
    beside: bool = False


class FillMany(Struct, frozen=True):
    """Reads several values in one entry and makes `node` a holder of each line."""

    OP: ClassVar[str] = "mfill"
    keys: tuple[str, ...]
    node: str


class Delete(Struct, frozen=True):
    """Removes a value. `if_version` works as in `Put`, so 0 never matches an existing value. With `lease`, the
    command only ends that fill lease."""

    OP: ClassVar[str] = "delete"
    ADDED: ClassVar[dict[str, Any]] = {"lease": None}
    key: str
    if_version: int | None = None
    lease: int | None = None


class ReturnLeases(Struct, frozen=True):
    """Returns fill leases that no client has received.

    Each item is `(key, token, index of the entry that granted the lease to the returning node)`. The lease stays
    valid if it was granted to that node again later, or if another node also has it.
    """

    OP: ClassVar[str] = "giveback"
    SINCE: ClassVar[int] = 1
    leases: tuple[tuple[str, int, int], ...]


class Incr(Struct, frozen=True):
    """Adds `by` to an integer. A missing key counts as 0. The line keeps its tags, and keeps its expiry unless
    `ttl_ms` is given."""

    OP: ClassVar[str] = "incr"
    key: str
    by: int
    node: str
    ttl_ms: int | None = None


class Invalidate(Struct, frozen=True):
    """Removes all values with `tag` and counts them. With `exact`, expired or invalidated lines are not counted."""

    OP: ClassVar[str] = "invalidate"
    ADDED: ClassVar[dict[str, Any]] = {"exact": False}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"exact": 4}
    tag: str
    exact: bool = False


class Barrier(Struct, frozen=True):
    """Changes nothing and returns the entry's cluster time.

    The leader delays the response until no node can serve a line that was removed before this entry, or that had
    expired at the entry's time.
    """

    OP: ClassVar[str] = "barrier"
    SINCE: ClassVar[int] = 8
