"""Defines the commands of the cache's Raft log, by the rules of `Command`.

Values are raw JSON bytes, exactly as the client sent them. A line is a key with its value. `node` is the id of the
node that serves the client. That node becomes a holder of the line, which means that it may cache the line.
"""

from collections.abc import Sequence
from typing import ClassVar, NamedTuple

from mufakat_server.common.wire import Packed
from mufakat_server.raft.events import Topic
from mufakat_server.services.base.replicated.command import Command, CommandResult, Description
from mufakat_server.services.base.replicated.envelope import unpack_command
from mufakat_server.services.base.replicated.subjects import DECODED_LENGTH_MAX, first_of, printable_bytes, public

from ..databases import key_in, stored_prefixes
from .collection import Splice
from .results import (
    BarrierResult,
    ConditionalWriteResult,
    DeleteResult,
    FillManyResult,
    FillResult,
    IncrResult,
    InvalidateResult,
    SetEvictionResult,
    WriteResult,
)
from .subscriptions import Subscription

#: Maximum number of keys in one `FillMany`, `MarkUsed`, `PutMany` or `ConditionalWrite`.
KEYS_MAX = 1000

#: Maximum time to live: one year.
TTL_MS_MAX = 365 * 24 * 3600 * 1000

#: Maximum and default duration of a fill lease, which is one caller's right to compute the value of a missing key.
LEASE_MS_MAX = 300_000
LEASE_MS_DEFAULT = 10_000

#: `(key, value, ttl_ms, if_version)` of one write, followed by its tags if it has any.
PutItem = tuple[str, bytes, int | None, int | None] | tuple[str, bytes, int | None, int | None, tuple[str, ...]]

#: `(key, value, ttl_ms, tags, is_pinned)` of one change in a `ConditionalWrite`. A `value` of None removes the line.
#: `KEEP_VALUE` changes only the expiry, and does nothing if the key is missing. A `ttl_ms` of None means no expiry.
#: `volatile-first` evicts no pinned line. Before log version 8, only a line with an expiry can be pinned.
Change = tuple[str, bytes | None, int | None, tuple[str, ...], bool]
#: `value` of a change that keeps the current value. A real value is JSON, so it is never empty.
KEEP_VALUE = b""
#: `ttl_ms` of a change that keeps the current expiry.
KEEP_EXPIRY = -1
#: `ttl_ms` of a removal that follows a write of the same key, such as `SET` and `DEL` in one transaction. Redis's
#: `WATCH` must see this as a change, even if the key is missing both before and after the write.
TRANSIENT = 0
#: Like `TRANSIENT`, but Redis clients are not notified of a deletion. An example is the old key of a `RENAME`.
MOVED = -2

#: `(key, kind, base, splices)` writes a Redis collection, such as a list, to `key`. It starts from the elements that
#: the key `base` had before the write (no elements if `base` is None). Each splice then replaces a range of them.
Edit = tuple[str, str, str | None, list[Splice]]
#: `(kind of subscription, channel, payload)` of a published message.
Message = tuple[int, bytes, bytes]
#: The kind of a message that is a keyspace notification. Conditional writes have such messages from log version 9 on.
KEY_EVENT = -1
#: The `base` of an edit that continues the last edit of the previous `StagePart`. No key has this character.
CONTINUED = "\1"

#: The purposes of a write, from the first that a full cache rejects to the last (see `admission`): it adds to a
#: backlog; it stores data; it may be the record of a worker; it takes elements.
ENQUEUING, STORING, BOOKKEEPING, DRAINING = range(4)


def _key(packed: Packed, prefixes: tuple[str, ...]) -> str | None:
    """A cache key. A Redis key appears as its client wrote it, with its database unless that is 0."""
    text = first_of(packed)
    if not isinstance(text, str):
        return ""
    if not text.startswith(stored_prefixes(prefixes)):
        return None
    database, given = key_in(text[:DECODED_LENGTH_MAX])
    return printable_bytes(given) + (f" (db {database})" if database else "")


def _channel(message: Packed, prefixes: tuple[str, ...]) -> str | None:
    """The channel of a Pub/Sub message."""
    if message.item(0).scalar() == KEY_EVENT:
        # A key can appear anywhere in this channel's name, so a prefix check cannot protect it.
        return "(key event)"
    given = message.item(1).scalar()
    if not isinstance(given, bytes):
        return ""
    return printable_bytes(given) if given.startswith(tuple(each.encode() for each in prefixes)) else None


class Put(Command[WriteResult], frozen=True):
    """Writes one value. A `ttl_ms` of None means no expiry.

    With `if_version`, the key must have that version; 0 means that it must be missing. With `lease`, the fill lease
    with that token must still be valid. If `keep_copy` is False, the line has no holder until it is read.
    `is_copy` allows the default policy to evict the line.
    """

    OP = "put"
    DESCRIPTION = Description("cache.put", "key", _key)
    FIELDS_SINCE: ClassVar = {"tags": 0, "lease": 0, "keep_copy": 13, "is_copy": 19}
    key: str
    value: bytes
    node: str
    ttl_ms: int | None = None
    if_version: int | None = None
    tags: tuple[str, ...] = ()
    lease: int | None = None
    keep_copy: bool = True
    is_copy: bool = False


class PutMany(Command[WriteResult], frozen=True):
    """Writes several values atomically. The keys are distinct, because the API rejects duplicates.
    `copies` has the positions of the items that the default policy may evict."""

    OP = "mput"
    DESCRIPTION = Description("cache.mput", "items", _key)
    FIELDS_SINCE: ClassVar = {"copies": 19}
    items: tuple[PutItem, ...]
    node: str
    copies: tuple[int, ...] = ()


class ConditionalWrite(Command[ConditionalWriteResult], frozen=True):
    """Changes several lines atomically, if each key in `versions` has the given version (0 means missing).

    changes: one per key. A pinned line is unpinned if a change removes its expiry, or if a command other than
        `ConditionalWrite` writes it. A collection is always pinned.
    scripts: Lua scripts to load, even if a version check fails. None removes all loaded scripts.
    edits: collections to write. The key of each edit must also be in `changes`, with the value `KEEP_VALUE`.
    messages: Pub/Sub messages, published if the write succeeds.
    missing: `(key, log index)`. The write fails if the key may have existed after that index.
    wall_ms: the Unix time from which each `ttl_ms` was counted, or 0. The line stores the sum as its expiry date.
        Exactly the writes of Redis clients have this time.
    copied_expiries: `(key, source)`. The change of `key` takes the expiry that `source` had before the write.
    replies: the replies for the clients of `node`, which has applied the log up to `seen_index` (`KeptReplies`).
    purpose: the lowest purpose of the write's Redis commands.
    claimed: the keys that are written because they were missing. They may be locks.
    copies: the positions of the changes whose values the default policy may evict.

    Only stored entries of log version 8 have these fields:

    sender, number: identify the write, so that it is applied only once if it is retried.
    absent_since: a log index. A key with version 0 must have been missing ever since that index.
    subscriptions: if set, the write fails unless the table of Pub/Sub subscriptions has this version.
    uses_reserve: the same as the purpose `DRAINING`.
    claims: has no effect.
    """

    OP = "commit"
    DESCRIPTION = Description("cache.commit", "changes", _key)
    SINCE = 6
    FIELDS_SINCE: ClassVar = {
        "sender": 8, "number": 8, "scripts": 8, "absent_since": 8, "edits": 8, "messages": 8, "subscriptions": 8,
        "uses_reserve": 8, "claims": 8, "missing": 9, "wall_ms": 9, "copied_expiries": 9, "replies": 9,
        "seen_index": 9, "purpose": 9, "claimed": 9, "copies": 19,
    }  # fmt: skip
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
    missing: tuple[tuple[str, int], ...] = ()
    wall_ms: int = 0
    copied_expiries: tuple[tuple[str, str], ...] = ()
    replies: bytes = b""
    seen_index: int = 0
    purpose: int = STORING
    claimed: tuple[str, ...] = ()
    copies: tuple[int, ...] = ()

    @classmethod
    def description_of(cls, fields: Packed) -> Description:
        """The log has the effects of Redis commands, and not their names."""
        if cls.field_in(fields, "changes").length() == 0:
            if cls.field_in(fields, "messages").length():
                return Description("redis.publish", "messages", _channel)
            if cls.field_in(fields, "scripts").length():
                return Description("redis.script")
        return cls.DESCRIPTION


class BeginLarge(Command[WriteResult], frozen=True):
    """Opens a large commit (`services.cache.replicated.large_commits`) for a client of `node`."""

    OP = "begin_large"
    DESCRIPTION = Description("cache.large_commit.begin")
    SINCE = 9
    node: str


class StagePart(Command[WriteResult], frozen=True):
    """Adds a part to the open large commit. The fields are those of `ConditionalWrite`. If the key of the last edit
    is not in `changes`, the next part continues that edit."""

    OP = "stage_part"
    DESCRIPTION = Description("cache.large_commit.part", "changes", _key)
    SINCE = 9
    versions: tuple[tuple[str, int], ...] = ()
    changes: tuple[Change, ...] = ()
    edits: tuple[Edit, ...] = ()
    messages: tuple[Message, ...] = ()
    wall_ms: int = 0
    copied_expiries: tuple[tuple[str, str], ...] = ()
    scripts: tuple[bytes | None, ...] = ()
    replies: bytes = b""
    claimed: tuple[str, ...] = ()


class DecideLarge(Command[WriteResult], frozen=True):
    """Makes the open large commit take effect if it has this number of parts and fits. Otherwise discards it."""

    OP = "decide_large"
    DESCRIPTION = Description("cache.large_commit.decide")
    SINCE = 9
    parts: int
    purpose: int = STORING
    seen_index: int = 0


class SettleLarge(Command[WriteResult], frozen=True):
    """Moves some changes of a decided large commit into the store. Discards a large commit that is not decided."""

    OP = "settle_large"
    DESCRIPTION = Description("cache.large_commit.settle")
    SINCE = 9


class Piece(Command[WriteResult], frozen=True):
    """Stores bytes of an encoded command of `size` bytes (`services.cache.replicated.uploads`). Pieces are numbered
    from 0. Applying a piece twice is harmless."""

    OP = "piece"
    DESCRIPTION = Description("cache.large_write.part")
    SINCE = 9
    name: str
    number: int
    size: int
    data: bytes


class Joined(Command[WriteResult], frozen=True):
    """Applies the command whose pieces have this name, and returns its result. That command writes `keys`.
    They are left out if they are too long."""

    OP = "joined"
    DESCRIPTION = Description("cache.large_write", "keys", _key)
    SINCE = 9
    name: str
    keys: tuple[str, ...]


class SetSubscriptions(Command[CommandResult], frozen=True):
    """Records what the Redis clients of `node` subscribe to or are blocked on. Applying it twice is harmless."""

    OP = "subscriptions"
    # No operation shows the patterns that clients subscribe to, or the keys that they are blocked on.
    DESCRIPTION = Description("redis.subscriptions", "node", public)
    SINCE = 8
    node: str
    items: tuple[Subscription, ...]


class Fill(Command[FillResult], frozen=True):
    """Reads one value and makes `node` a holder of its line.

    With `lease_ms`, the fill lease of a missing key is granted to `asker`, unless another caller has the lease.
    `asker` identifies the current process of the serving node.

    `claim` is the request's `Idempotency-Key`, or empty. A retry with the same claim gets the same lease, through
    any node. A retry through another node moves the lease to that node. If the flag `beside` is set, both nodes have
    the lease instead, until one of them gives it back.

    `claim` is None in entries of log version 0. In that version, granting a lease a second time changed no state.
    Such entries still behave that way, so that an old log replays to the same state.
    """

    OP = "fill"
    DESCRIPTION = Description("cache.get", "key", _key)
    FIELDS_SINCE: ClassVar = {"lease_ms": 0, "asker": 0, "claim": 1, "beside": 2}
    key: str
    node: str
    lease_ms: int = 0
    asker: str = ""
    claim: str | None = None
    beside: bool = False


class FillMany(Command[FillManyResult], frozen=True):
    """Reads several values in one entry and makes `node` a holder of each line."""

    OP = "mfill"
    DESCRIPTION = Description("cache.mget", "keys", _key)
    keys: tuple[str, ...]
    node: str


class SetSharing(Command[CommandResult], frozen=True):
    """Makes `node` a sharer, which holds every line, or withdraws it. Applying it twice is harmless."""

    OP = "sharing"
    DESCRIPTION = Description("cache.start_sharing", "node", public)
    SINCE = 15
    node: str
    is_sharing: bool

    @classmethod
    def description_of(cls, fields: Packed) -> Description:
        is_sharing = cls.field_in(fields, "is_sharing").scalar()
        return cls.DESCRIPTION if is_sharing else Description("cache.stop_sharing", "node", public)


class MarkUsed(Command[CommandResult], frozen=True):
    """Makes the live lines of these keys the most recently used ones. Their holders do not change."""

    OP = "used"
    DESCRIPTION = Description("cache.mark_used", "keys", _key)
    SINCE = 15
    keys: tuple[str, ...]


class Delete(Command[DeleteResult], frozen=True):
    """Removes a value. With `if_version`, the key must have that version; 0 means that it must be missing. With
    `lease`, the command removes no value and only ends that fill lease."""

    OP = "delete"
    DESCRIPTION = Description("cache.delete", "key", _key)
    FIELDS_SINCE: ClassVar = {"lease": 0}
    key: str
    if_version: int | None = None
    lease: int | None = None


class ReturnLeases(Command[CommandResult], frozen=True):
    """Gives back fill leases that a node was granted but could not pass on to a client.

    Each item is `(key, token, log index of the grant)`. The lease stays valid if the node was granted it again in a
    later entry, or if another node also has it.
    """

    OP = "giveback"
    DESCRIPTION = Description("cache.return_lease", "leases", _key)
    SINCE = 1
    leases: tuple[tuple[str, int, int], ...]


class RenewLeases(Command[CommandResult], frozen=True):
    """Makes fill leases end `ttl_ms` from now. Each item is `(key, token)`. A lease that has ended is skipped."""

    OP = "renew_leases"
    DESCRIPTION = Description("cache.renew", "leases", _key)
    SINCE = 12
    leases: tuple[tuple[str, int], ...]
    ttl_ms: int


class Incr(Command[IncrResult], frozen=True):
    """Adds `by` to an integer. A missing key counts as 0. The line keeps its tags, and keeps its expiry unless
    `ttl_ms` is given. `initial_ttl_ms` applies only if the key is missing."""

    OP = "incr"
    DESCRIPTION = Description("cache.incr", "key", _key)
    FIELDS_SINCE: ClassVar = {"initial_ttl_ms": 12}
    key: str
    by: int
    node: str
    ttl_ms: int | None = None
    initial_ttl_ms: int | None = None


class EditLine(Command[WriteResult], frozen=True):
    """Changes a string that has the version `if_version`. The line keeps all that the command does not name,
    including its protection from eviction."""

    OP = "edit_line"
    DESCRIPTION = Description("cache.edit", "key", _key)
    SINCE = 22
    key: str
    if_version: int
    node: str
    value: bytes = KEEP_VALUE
    #: None removes the expiry.
    ttl_ms: int | None = KEEP_EXPIRY
    #: None keeps the tags.
    tags: tuple[str, ...] | None = None


class Invalidate(Command[InvalidateResult], frozen=True):
    """Removes all values with `tag` and counts them. With `exact`, the count omits expired and invalidated lines."""

    OP = "invalidate"
    DESCRIPTION = Description("cache.invalidate", "tag")
    FIELDS_SINCE: ClassVar = {"exact": 4}
    tag: str
    exact: bool = False


class Barrier(Command[BarrierResult], frozen=True):
    """Changes nothing and returns the entry's cluster time.

    The leader delays the response until no node can serve an outdated line from its local cache. Here, a line is
    outdated if it was removed before this entry, or had expired by the entry's time.
    """

    OP = "barrier"
    DESCRIPTION = Description("cache.barrier")
    SINCE = 8


class SetEviction(Command[SetEvictionResult], frozen=True):
    """Sets the eviction policy by its name. With `is_initial`, does nothing if a policy was ever set."""

    OP = "eviction"
    DESCRIPTION = Description("cache.set_eviction")
    SINCE = 9
    policy: str
    is_initial: bool = False


class SetKeyEvents(Command[CommandResult], frozen=True):
    """Sets the keyspace notifications that the leader adds to the writes of Redis clients. `flags` has the letters
    of Redis's `notify-keyspace-events`, without `A`. Empty flags turn these notifications off."""

    OP = "key_events"
    DESCRIPTION = Description("redis.set_key_events")
    SINCE = 9
    flags: str


class Offsets(NamedTuple):
    """The clocks of one node minus the cluster time. `steady_ms` has a meaning only for the process `boot`."""

    boot: str
    steady_ms: int
    wall_ms: int

    def shifted(self, by_ms: int) -> Offsets:
        return Offsets(self.boot, self.steady_ms + by_ms, self.wall_ms + by_ms)


class SetClocks(Command[CommandResult], frozen=True):
    """Makes every line except locks expire `outage_ms` earlier, and replaces the offsets of all nodes.

    Each item of `offsets` is a node's id followed by its `Offsets`. See `services.cache.local.outages`.
    """

    OP = "clocks"
    DESCRIPTION = Description("cache.set_clocks")
    SINCE = 9
    outage_ms: int
    offsets: tuple[tuple[str, str, int, int], ...]


_BY_OP = {each.OP: each for each in Command.__subclasses__() if each.__module__ == __name__}


def decode(data: bytes) -> Command | None:
    """Returns the command in a log entry, or None if it is not a command of the cache itself."""
    op, values, _, _ = unpack_command(data)
    return _BY_OP[op](*values) if op in _BY_OP else None


#: Event topic: a `SetSubscriptions` command that was applied.
SUBSCRIPTIONS_TOPIC = Topic[SetSubscriptions]("cache.subscriptions")
#: Event topic: the Pub/Sub messages that a `ConditionalWrite` command published.
MESSAGES_TOPIC = Topic[Sequence[Message]]("cache.messages")
