"""Implements Redis transactions: `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`."""

from functools import partial
from typing import Any

from mufakat_server.services.api.audit import result_of
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.reading import read_rows
from mufakat_server.services.cache.replicated.commands import KEYS_MAX
from mufakat_server.services.redis.names import name_of
from mufakat_server.services.redis.replies import NO_ARRAY, OK, RedisError
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.staging import StagedChanges, TooMuchWork
from mufakat_server.services.redis.table import Arguments, Command, connection
from mufakat_server.services.redis.watches import Watch, Watches


def _run(session: Session, queue: list[tuple[Command, Arguments]], watch: Watch | None, staged: StagedChanges) -> Any:
    """Runs a transaction and returns its replies. A failed command changes nothing, and the others still run."""
    if watch is not None and not session.call.context.parts[Watches].is_unchanged(watch, staged):
        return NO_ARRAY
    replies: list[Any] = []
    staged.call, staged.database = session.call, session.database
    for command, arguments in queue:
        mark = staged.mark()
        try:
            if command.on_staged is not None:
                replies.append(command.on_staged(staged, arguments))
            else:
                assert command.on_session is not None, "a command has an implementation"
                replies.append(command.on_session(session, arguments))
        except TooMuchWork:
            # The transaction exceeds the work limit. Fail all of it, so that it is never applied only in part.
            raise
        except RedisError as error:
            staged.undo(mark)
            replies.append(error)
    return replies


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
    queue, is_aborted, watch = session.queue, session.is_aborted, session.watch
    if queue is None:
        raise RedisError("ERR EXEC without MULTI")
    # Detach the watch from the session, so that an `UNWATCH` inside the transaction cannot end it early.
    session.watch = None
    session.end_transaction()
    try:
        if is_aborted:
            raise RedisError("EXECABORT Transaction discarded because of previous errors.")
        replies = await session.run_alone(partial(_run, session, queue, watch), is_read=True)
    except BaseException as error:
        _audit(session, queue, [error] * len(queue))
        raise
    finally:
        if watch is not None:
            session.call.context.parts[Watches].end(watch)
    # Apply `SELECT` only now. A write conflict reruns the transaction, and each run must start in the old database.
    for (command, words), reply in zip(queue, () if replies is NO_ARRAY else replies, strict=False):
        if command.name == "select" and reply is OK:
            session.database = int(words[1])
        elif command.is_audited:
            _audit(session, [(command, words)], [reply])
    return replies


def _audit(session: Session, queue: list[tuple[Command, Arguments]], outcomes: list[Any]) -> None:
    for (command, words), outcome in zip(queue, outcomes, strict=True):
        if command.is_audited:
            result = result_of(outcome) if isinstance(outcome, BaseException) else "ok"
            session.call.audit_entry(words, result, session.database).write()


@connection("watch", -2)
async def watch(session: Session, arguments: Arguments) -> Any:
    if session.queue is not None:
        raise RedisError("ERR WATCH inside MULTI is not allowed")
    context, watched = session.call.context, session.watch or Watch()
    for key in arguments[1:]:
        session.call.check_key(key)
    names = {name_of(key, context.settings.name_bytes_max, session.database) for key in arguments[1:]}
    names -= watched.versions.keys()
    if len(names) + len(watched.versions) > KEYS_MAX:
        raise RedisError(f"ERR at most {KEYS_MAX} keys can be watched")
    await context.wait_started(GROUP, session.call.deadline_ms)
    for name, row in (await read_rows(session.call, names)).items():
        context.parts[Watches].add(watched, name, 0 if row is None else row.version)
    session.watch = watched
    return OK


@connection("unwatch", 1)
def unwatch(session: Session, arguments: Arguments) -> Any:
    session.unwatch()
    return OK
