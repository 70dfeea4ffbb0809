"""Encodes commands as log entries, and proposes them. Every write of every service goes through `propose`.

    [op, [field, ...], idempotency key or nil, fingerprint or nil]          (msgpack)

`services.base.replicated.machine` decodes the entry. Several encoded commands can be batched in one entry:

    ["shared", [bytes, ...], nil, nil]

A group's *log version* tells which commands and fields all its members support. A special entry raises it.
`propose` rejects a command that needs a higher version than this node has applied. This local check is enough: an
applied entry is committed, so every node applies the version change before the new command.
"""

from collections.abc import Callable, Coroutine, Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from msgspec.structs import asdict, astuple

from mufakat_server.common.wire import known_unpacker, pack_known, pack_large
from mufakat_server.raft.errors import NotKnownToAll

from .command import Command, ResultT
from .versions import later_defaults, newest, since

if TYPE_CHECKING:
    from mufakat_server.raft.capabilities import LeaderReplica
    from mufakat_server.raft.replica import RaftReplica

#: Command fields that can differ between retries of one request, for example because a retry uses another node.
PER_ATTEMPT_FIELDS = frozenset({"waiter", "node", "boot", "consumer", "wall_ms", "began_ms", "since_ms", "next_ms"})

#: The `op` of an entry that batches several commands.
BATCH_OP = "shared"


def propose(
    node: RaftReplica[Any],
    command: Command[ResultT],
    *,
    key: str | None = None,
    fingerprint: bytes | None = None,
    is_cleanup: bool = False,
    on_undelivered: Callable[[ResultT], None] | None = None,
    deadline_ms: int = 0,
) -> Coroutine[Any, Any, ResultT]:
    """Proposes `command`. The coroutine returns the state machine's result after this node has applied the entry.

    `key` and `fingerprint` identify the request for idempotency. See `RaftReplica.propose` for the other arguments.

    Raises:
        NotKnownToAll: the command was not proposed, because a member of the group may not support it yet.
        RaftError: see `RaftReplica.propose`.
    """
    version = node.machine.version
    if newest(type(command)) > version and since(command) > version:
        raise NotKnownToAll()
    data = encode_command(command, idempotency_key=key, fingerprint=fingerprint)
    shares = node.machine.inner.can_batch(command)
    # Return the coroutine instead of awaiting it, which is faster on this hot path.
    return node.propose(
        data, is_cleanup=is_cleanup, on_undelivered=on_undelivered, shares=shares, deadline_ms=deadline_ms
    )


def append_as_leader(node: LeaderReplica[Any], command: Command) -> None:
    """See `LeaderLog.append_and_open`."""
    assert since(command) <= node.machine.version
    node.leader_log.append_and_open(encode_command(command))


def encode_command(
    command: Command, *, idempotency_key: str | None = None, fingerprint: bytes | None = None
) -> bytes:
    """Encodes a log entry. Omits newer trailing fields if they equal their default, so old nodes can decode it."""
    values = astuple(command)
    for name, default in later_defaults(type(command)).items():
        if values[-1] != default or not command.FIELDS_SINCE[name]:
            break
        values = values[:-1]
    return pack_known((command.OP, values, idempotency_key, fingerprint))


def join_commands(commands: Sequence[bytes]) -> bytes:
    """Combines several results of `encode_command` into one log entry."""
    return pack_known((BATCH_OP, commands, None, None))


#: Decodes a log entry to `(op, fields, idempotency key, fingerprint)`.
unpack_command = known_unpacker(tuple[str, list[Any], str | None, bytes | None])


def fingerprint(command: Command) -> bytes:
    """Returns a 16-byte hash that detects the reuse of an idempotency key for a different request.

    The hash omits fields that differ between retries. It also omits fields that a later release added, if they
    have their default value. So a request has the same hash before and after an upgrade.
    """
    added = later_defaults(type(command))
    asked = {
        name: value
        for name, value in asdict(command).items()
        if name not in PER_ATTEMPT_FIELDS and not (name in added and value == added[name])
    }
    return blake2b(pack_large([command.OP, asked]), digest_size=16).digest()
