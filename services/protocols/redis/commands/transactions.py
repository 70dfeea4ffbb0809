"""Implements Redis transactions: `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`."""

import asyncio
from inspect import isawaitable
from itertools import chain
from operator import itemgetter
from typing import Any

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.settings.tokens import Token
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.api.audit import result_of
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.reading import read_rows
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.commands import KEYS_MAX
from mufakat_server.services.cache.request_limits import limits_of

from ..client_state.watches import Watch
from ..resp.key_names import name_of
from ..resp.replies import NO_ARRAY, OK, Encoded, RedisError, encode, estimated_bytes
from ..session import Session
from ..table import Arguments, Command, connection
from ..writes.batch import COMMANDS_MAX, is_for_origin


async def _run(session: Session, queue: list[tuple[Command, Arguments]], watch: Watch | None) -> list[Any]:
    """Runs a transaction and returns the pieces of its reply (see `is_for_origin`)."""
    is_read_only = all(command.right == "reader" for command, _ in queue[:COMMANDS_MAX])
    outcomes: list[Any] = []
    while not outcomes:
        request = session.request([*map(itemgetter(1), queue)])
        request.is_transaction = True
        if watch is not None:
            if watch.is_dirty:
                return [NO_ARRAY]
            request.watched, request.watched_index = watch.versions, session.call.node().applied_index()
        outcomes = await session.run_request(request, is_read=True, tries_locally=is_read_only)
        if is_read_only and session.call.context.responses.used and len(queue) <= COMMANDS_MAX:
            size = estimated_bytes(outcomes)
            if not session.call.try_hold(size):
                # Like a single read, the transaction runs again when the node has memory for its reply.
                outcomes = []
                await session.call.wait_hold(size)
    return outcomes


async def _finish(session: Session, token: Token | None, command: Command, words: Arguments, encoded: bytes) -> bytes:
    """Applies a command of a committed transaction to the session, and returns its encoded reply. `token` has run
    the transaction; an `AUTH` in it may have changed the session's token since."""
    error = RedisError(encoded[1:-2].decode()) if encoded.startswith(b"-") else None
    if command.is_audited:
        _audit(session, token, words, error)
    elif command.name == "select" and error is None:
        session.database = int(words[1])
    elif command.on_staged is None:
        assert command.on_session is not None, "a command has an implementation"
        try:
            reply = command.on_session(session, words)
            reply = await reply if isawaitable(reply) else reply
        except (RedisError, ApiError, RaftError) as failure:
            # The other commands have had their effect, so the transaction as a whole must not fail.
            reply = failure if isinstance(failure, RedisError) else RedisError(f"ERR {failure}")
        return encode(reply, session.protocol)
    return encoded


@connection("multi", 1)
def multi(session: Session, arguments: Arguments) -> Any:
    if session.queue is not None:
        raise RedisError("ERR MULTI calls can not be nested")
    session.queue = []
    return OK


@connection("discard", 1)
def discard(session: Session, arguments: Arguments) -> Any:
    if session.queue is None:
        raise RedisError("ERR DISCARD without MULTI")
    session.end_transaction()
    return OK


@connection("exec", 1)
async def execute(session: Session, arguments: Arguments) -> Any:
    queue, is_aborted, watch, token = session.queue, session.is_aborted, session.watch, session.call.token
    if queue is None:
        raise RedisError("ERR EXEC without MULTI")
    # Detach the watch from the session, so that an `UNWATCH` inside the transaction cannot end it early.
    session.watch = None
    session.end_transaction()
    try:
        if is_aborted:
            raise RedisError("EXECABORT Transaction discarded because of previous errors.")
        outcomes = await _run(session, queue, watch)
    except BaseException as error:
        for command, words in queue:
            if command.is_audited:
                _audit(session, token, words, error)
        raise
    finally:
        if watch is not None:
            session.watches.end(watch)
    if len(outcomes) == 1:
        return outcomes[0]
    own = [(command, words) for command, words in queue if is_for_origin(command)]
    for (command, words), pieces in zip(own, outcomes[1::2], strict=True):
        pieces[0] = await _finish(session, token, command, words, pieces[0])
    return Encoded(chain.from_iterable(outcomes))


def _audit(session: Session, token: Token | None, words: Arguments, error: BaseException | None) -> None:
    entry = session.call.audit_entry(words, "ok" if error is None else result_of(error), session.database)
    entry.token = token
    entry.write()


@connection("watch", -2)
async def watch(session: Session, arguments: Arguments) -> Any:
    if session.queue is not None:
        raise RedisError("ERR WATCH inside MULTI is not allowed")
    context, watched = session.call.context, session.watch or Watch()
    limits = limits_of(context)
    if len(arguments) - 1 + len(watched.versions) > limits.items:
        raise RedisError(f"ERR {limits.exceeded('items', 'too many keys are watched')}")
    await context.wait_started(GROUP, session.call.deadline_ms)
    for first in range(1, len(arguments), KEYS_MAX):
        keys = arguments[first : first + KEYS_MAX]
        for key in keys:
            session.call.check_key(key)
        names = {name_of(key, limits.key_bytes, session.database): None for key in keys}
        new = [name for name in names if name not in watched.versions]
        if watched.size + sum(map(len, new)) > limits.data_bytes:
            raise RedisError(f"ERR {limits.exceeded('command_bytes', 'the watched keys have too many bytes')}")
        await _watch_keys(session, watched, new)
        session.watch = watched
        if len(keys) == KEYS_MAX:
            await asyncio.sleep(0)
    return OK


async def _watch_keys(session: Session, watched: Watch, names: list[str]) -> None:
    """A missing key may be created while its read waits, and `Watches` observes only later entries. Such a write may
    also precede `WATCH`, if this node lagged. So the keys are read once more before the write counts as a change."""
    node = replica_of(session.call.context)
    for _ in range(2):
        index = node.applied_index()
        rows = await read_rows(session.call, names)
        store, missing = node.machine.inner.store, [name for name, row in rows.items() if row is None]
        if not any(store.line(name) or store.may_have_existed(name, index) for name in missing):
            break
    else:
        watched.is_dirty = True
    for name, row in rows.items():
        session.watches.add(watched, name, 0 if row is None else row.version)


@connection("unwatch", 1)
def unwatch(session: Session, arguments: Arguments) -> Any:
    session.unwatch()
    return OK
