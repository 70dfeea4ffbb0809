"""Implements cache writes. After a write, this node may answer reads of the key from its own memory.

`WriteBatcher` combines the unconditional writes of one event loop iteration into one log entry. Every other write
gets its own entry, or several if it is large.
"""

from contextlib import suppress
from typing import overload

from msgspec.structs import replace

from mufakat_server.common.api_error import ApiError
from mufakat_server.raft.errors import NoLeader, NotKnownToAll, OutcomeUnknown, Reserved
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.replicated.versions import since

from .local.parts import local_cache
from .local.write_batcher import WriteCommand
from .replicated.commands import ConditionalWrite, Joined, Piece, Put, PutMany
from .replicated.machine import CacheMachine
from .replicated.results import ConditionalWriteResult, WriteResult
from .replicated.room import upload_refusal
from .replicated.uploads import in_pieces
from .request_limits import limits_of

#: A write with more bytes is replicated in pieces.
WHOLE_BYTES_MAX = 1536 << 10
#: A piece is sent up to this many times if its outcome is unknown.
PIECE_ATTEMPTS_MAX = 4


@overload
async def write(call: Call[CacheMachine], command: ConditionalWrite, size: int = 0) -> ConditionalWriteResult: ...
@overload
async def write(call: Call[CacheMachine], command: WriteCommand, size: int = 0) -> WriteResult: ...
async def write(call: Call[CacheMachine], command: WriteCommand, size: int = 0) -> WriteResult:
    """Replicates a write command and returns its result, or raises an error of `Call.replicate`. This node may then
    serve the written values locally. Pass the total `size` of its keys, values and tags if it may be large."""
    context, machine = call.context, call.node().machine
    write_batcher = local_cache(context).write_batcher
    if size > (limits := limits_of(context)).command_bytes:
        raise ApiError(413, "too_large", limits.exceeded("command_bytes", f"The write has {size} bytes") + ".")
    if size > WHOLE_BYTES_MAX:
        return write_batcher.on_result(command, await _write_in_pieces(call, command))
    # A variable for the store would keep it in memory through the traceback of a failed write.
    is_large_open = machine.inner.store.large is not None
    is_plain = type(command) is Put and command.if_version is None and command.lease is None and command.keep_copy
    # During a large commit, the leader may hold back the write of one key, and with it the whole batch.
    may_batch = is_plain and call.given_key is None and not is_large_open and not call.is_behind_others()
    while True:
        try:
            if may_batch and type(command) is Put:
                item = (command.key, command.value, command.ttl_ms, None)
                tagged = (*item, command.tags) if command.tags else item
                return await write_batcher.write(tagged, call.deadline_ms, is_copy=command.is_copy)
            write_batcher.close()
            return write_batcher.on_result(
                command, await call.replicate_at(call.node(), command, _without_copies(command))
            )
        except Reserved:
            # On a stream, a retry could overwrite a later write of the same client.
            if call.stays_connected or context.environment.clock_ms() >= call.deadline_ms:
                raise
            may_batch = False


def _without_copies(command: WriteCommand) -> WriteCommand:
    """Returns the form of the command that identifies its request. It omits the marks of copies, because releases
    differ in which values they mark, and a retry may reach a node of another release."""
    if type(command) is Put and command.is_copy:
        return replace(command, is_copy=False)
    if isinstance(command, PutMany | ConditionalWrite) and command.copies:
        return replace(command, copies=())
    return command


async def _write_in_pieces(call: Call[CacheMachine], command: WriteCommand) -> WriteResult:
    """Only the last entry has an effect, so only that one has the idempotency key."""
    # `propose` checks only the pieces, and cannot see the command inside them.
    if since(command) > call.node().machine.version:
        raise NotKnownToAll
    name, rejection = call.context.new_waiter_id(), None
    for part in in_pieces(name, command):
        if isinstance(part, Joined):
            joined = part
        elif rejection is None:
            if not (result := await _send_piece(call, part))["ok"]:
                rejection = result
            elif not part.number:
                rejection = upload_refusal(call.node().machine.inner.store, name)
    while True:
        # Waiting is cheaper than a new upload. The leader delays each rejection.
        with suppress(Reserved):
            # After a rejection, this entry drops the pieces, and finds the response to an earlier attempt.
            result = await call.replicate_at(call.node(), joined, _without_copies(command))
            return rejection if rejection and result.get("reason") == "overloaded" else result


async def _send_piece(call: Call[CacheMachine], piece: Piece) -> WriteResult:
    for _ in range(PIECE_ATTEMPTS_MAX):
        with suppress(OutcomeUnknown):
            return await call.replicate_without_key(piece)
    raise NoLeader("no leader confirmed a part of the write; try again shortly")
