"""Encodes commands as log entries, and proposes them. Every write of every service goes through `propose`.

    [op, [field, ...], idempotency key or nil, fingerprint or nil]          (msgpack)

Trailing fields that a later log version added (`FIELDS_SINCE`) are omitted while they have their default value.
`services.replicated.machine` decodes the entry. Several encoded commands can be batched in one entry:

    ["shared", [bytes, ...], nil, nil]

`propose` rejects a command that is newer than the log version on this node. This node has applied the entry that raised
the version, so that entry is committed. It precedes the new command in the log of every future leader, and every member
confirmed its support for the version before that entry was proposed.
"""

from collections.abc import Callable, Coroutine, Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

from msgspec.structs import asdict, astuple

from mufakat_server.common.wire import known_unpacker, pack, pack_known
from mufakat_server.raft.errors import NotKnownToAll
from mufakat_server.services.replicated.versions import newest, since

if TYPE_CHECKING:
    from mufakat_server.raft.node import RaftNode

#: Fields of a command that differ when the same request is sent again: later, perhaps to another node, from another
#: address.
PER_TRY_FIELDS = frozenset({"waiter", "node", "boot", "consumer", "wall_ms", "began_ms", "since_ms", "next_ms"})

#: What an entry says that several commands share, and the version of the log that it came with.
SHARED = "shared"
SHARED_SINCE = 7


class Command(Protocol):
    """A frozen `msgspec.Struct` of msgpack-able fields, named on disk by `OP`."""

    OP: ClassVar[str]


def propose(
    node: "RaftNode",
    command: Command,
    *,
    key: str | None = None,
    fingerprint: bytes | None = None,
    parting: bool = False,
    on_undelivered: Callable[[dict[str, Any]], None] | None = None,
) -> Coroutine[Any, Any, dict[str, Any]]:
    """To be awaited: the answer of the machine to `command`, once it is replicated and applied here. `key` and
    `fingerprint` are of the request that it is for; `parting` and `on_undelivered` as in `RaftNode.propose`.

    Raises:
        NotKnownToAll: not done, since a member of the group may not know such a command yet.
        RaftError: see `RaftNode.propose`.
    """
    version = node.machine.version
    if newest[type(command)] > version and since(command) > version:
        raise NotKnownToAll()
    data = encode_command(command, idempotency_key=key, fingerprint=fingerprint)
    shares = version >= SHARED_SINCE and node.machine.inner.may_share(command)
    # Hot path: return the coroutine instead of awaiting it.
    return node.propose(data, parting=parting, on_undelivered=on_undelivered, shares=shares)


def encode_command(
    command: Command, *, idempotency_key: str | None = None, fingerprint: bytes | None = None
) -> bytes:
    """The bytes of one log entry. The last fields are written as far as they say what nodes of before those fields
    would not read anyway."""
    said: Any = command
    values = astuple(said)
    later_fields = getattr(said, "FIELDS_SINCE", None)
    if later_fields is not None:
        for name in reversed(said.__struct_fields__):
            if name not in later_fields or values[-1] != said.ADDED[name]:
                break
            values = values[:-1]
    return pack_known((command.OP, values, idempotency_key, fingerprint))


def join_commands(commands: Sequence[bytes]) -> bytes:
    """The bytes of one log entry for these, which are of `encode_command`."""
    return pack_known((SHARED, commands, None, None))


#: `(op, fields, idempotency key, fingerprint)` of the bytes of one log entry.
unpack_command = known_unpacker(tuple[str, list[Any], str | None, bytes | None])


def fingerprint(command: Any) -> bytes:
    """16 bytes that tell one request from another: what was asked, whichever node or vocabulary said it. A field that
    its command was given later (`ADDED`) counts where it says something: an answer that was kept before an upgrade is
    found after it."""
    added: dict[str, Any] = getattr(command, "ADDED", {})
    asked = {
        name: value
        for name, value in asdict(command).items()
        if name not in PER_TRY_FIELDS and not (name in added and value == added[name])
    }
    return blake2b(pack([command.OP, asked]), digest_size=16).digest()
