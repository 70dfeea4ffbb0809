"""What can be said to the cache: one immutable struct per command.

The rule of this file: a command is on disk for as long as the log is kept, so an `OP` never changes its
meaning and a new field goes to the end with a default, and into `ADDED`, so that an `Idempotency-Key` from before the
upgrade still fits its request. Values are raw JSON bytes, exactly as the client sent them; `node` is the id of the
node that serves the client and is about to hold the line.
"""

from typing import Any, ClassVar

from msgspec import Struct

#: Keys that one `FillMany`, `PutMany` or `Commit` may name.
KEYS_MAX = 1000

#: Longest time to live that a command may carry: one year, in milliseconds.
TTL_MS_MAX = 365 * 24 * 3600 * 1000

#: Longest lease to fill that a command may ask for, and the one that is asked for where nobody says how long.
LEASE_MS_MAX = 300_000
LEASE_MS_DEFAULT = 10_000

#: `(key, value, ttl_ms, if_version)` of one write, and its tags where it has any.
PutItem = (
    tuple[str, bytes, int | None, int | None] | tuple[str, bytes, int | None, int | None, tuple[str, ...]]
)

#: `(key, value, ttl_ms, tags, is_pinned)` of one change of a `Commit`. `value` None removes the line. `KEEP_VALUE`
#: leaves value, tags and pin as they are and changes the expiry; where the key is absent, it does nothing. `ttl_ms`
#: None never expires. A pinned line is never evicted; only one that expires can be pinned.
Change = tuple[str, bytes | None, int | None, tuple[str, ...], bool]
#: No JSON is empty.
KEEP_VALUE = b""
#: `ttl_ms` of a change that leaves the expiry as it is.
KEEP_EXPIRY = -1
#: `ttl_ms` of a removal that replaces a write of the same commit. The key counts as changed even if it did not exist.
TRANSIENT = 0


class Put(Struct, frozen=True):
    """Write one value. `if_version` None writes whatever is there; 0 only where the key is absent; another
    number only over exactly that version. `ttl_ms` None never expires. With `lease`, only where that lease to fill
    the key still stands."""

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
    """Write several values as one entry, all or none. Keys are distinct (the route refuses a key that is named
    twice)."""

    OP: ClassVar[str] = "mput"
    items: tuple[PutItem, ...]
    node: str


class Commit(Struct, frozen=True):
    """Change several lines as one entry, all or none, if each key of `versions` has that version (0: it is absent).
    Keys of changes are distinct. A pinned line stays so as long as only commits write it, with an expiry.

    With `sender` and `number`, the commit can be sent again without being applied twice (`last_commits`). `scripts`
    are texts to load (`services.cache.replicated.scripts`), also if a version differs. With `absent_since`, a key of
    version 0 must not have existed after that log index either (`services.cache.replicated.removals`)."""

    OP: ClassVar[str] = "commit"
    SINCE: ClassVar[int] = 6
    ADDED: ClassVar[dict[str, Any]] = {"sender": "", "number": 0, "scripts": (), "absent_since": 0}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"sender": 8, "number": 8, "scripts": 8, "absent_since": 8}
    versions: tuple[tuple[str, int], ...]
    changes: tuple[Change, ...]
    node: str
    sender: str = ""
    number: int = 0
    scripts: tuple[bytes | None, ...] = ()
    absent_since: int = 0


class Fill(Struct, frozen=True):
    """Read one value and make `node` a holder of its line. With `lease_ms`, an absent key is leased to `asker` (the
    serving node's present boot) for so long, unless another has the lease. `claim` is the `Idempotency-Key` of the
    request, empty where it has none: who asks again with it is told the same lease, by whatever node. (None: an entry
    of the version before. Telling a lease again changed nothing then, so it must not when that entry is replayed.)
    `beside`: the node that was told it last before keeps it as well, until it gives it back. Without, it is taken
    from that one."""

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
    """Read several values as one entry and make `node` a holder of each line."""

    OP: ClassVar[str] = "mfill"
    keys: tuple[str, ...]
    node: str


class Delete(Struct, frozen=True):
    """Remove a value. `if_version` as in `Put`, except that 0 never matches a value that is there. With `lease`, only
    give that lease to fill the key back."""

    OP: ClassVar[str] = "delete"
    ADDED: ClassVar[dict[str, Any]] = {"lease": None}
    key: str
    if_version: int | None = None
    lease: int | None = None


class ReturnLeases(Struct, frozen=True):
    """End leases that were told to nobody. Each is `(key, token, told)`, with the index of the entry that told it to
    the node which gives it back: one that it was told again since is not meant, and one that another node has
    stays."""

    OP: ClassVar[str] = "giveback"
    SINCE: ClassVar[int] = 1
    leases: tuple[tuple[str, int, int], ...]


class Incr(Struct, frozen=True):
    """Add `by` to a whole number; an absent key counts as 0. The line keeps its tags, and its expiry unless `ttl_ms`
    is given."""

    OP: ClassVar[str] = "incr"
    key: str
    by: int
    node: str
    ttl_ms: int | None = None


class Invalidate(Struct, frozen=True):
    """Remove every value that carries `tag`. With `exact`, values that were gone already do not count."""

    OP: ClassVar[str] = "invalidate"
    ADDED: ClassVar[dict[str, Any]] = {"exact": False}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"exact": 4}
    tag: str
    exact: bool = False


class Barrier(Struct, frozen=True):
    """Change nothing, and answer with the entry's cluster time. The answer is withheld until no node can serve a line
    that was removed before this entry or has expired by that time."""

    OP: ClassVar[str] = "barrier"
    SINCE: ClassVar[int] = 8
