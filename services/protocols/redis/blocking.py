"""Makes Redis commands such as `BLPOP` block until data is available.

Each such command is implemented without blocking: it replies at once, with a null if there is nothing to take.
`MULTI` and scripts use that form. The decorator `blocks` adds the blocking form, in which the connection sleeps and
retries the command whenever `services.protocols.redis.client_state.waiters` wakes it.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from math import ceil
from typing import Any

from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.commands import KEYS_MAX
from mufakat_server.services.cache.replicated.layouts import SORTED_SET

from .client_state.waiters import Demand, Wait
from .parts import local_redis
from .resp.expiry_options import LONGEST_MS
from .resp.numbers import double
from .resp.replies import NO_ARRAY, RedisError
from .session import Session
from .staging.changes import StagedChanges
from .staging.long_runs import LongRun, NeedsLongRun
from .staging.types import RowNotRead
from .table import COMMANDS, Arguments, Command, OnStaged

#: Parses a command, and returns its keys and timeout as a `Wait`. Returns None if the command does not block.
Describe = Callable[[StagedChanges, Arguments], Wait | None]


def blocks(describe: Describe, *names: str) -> Callable[[OnStaged], OnStaged]:
    """Returns a decorator that adds blocking to the commands `names`, which must already be registered."""

    def add(run: OnStaged) -> OnStaged:
        def checked(staged: StagedChanges, arguments: Arguments) -> Any:
            describe(staged, arguments)
            return run(staged, arguments)

        for name in names:
            command = COMMANDS[name.upper().encode()]
            command.on_staged, command.on_session = checked, partial(_block, describe, command)
        return run

    return add


def pops(kind: str, parse: Callable[[Arguments], tuple[Arguments, bytes]]) -> Describe:
    """Returns the `Describe` for a command that pops from a list or sorted set. `parse` gives keys and timeout."""

    def supply(value: Collection | None) -> int:
        return 0 if value is None else value.count // (2 if kind == SORTED_SET else 1)

    def describe(staged: StagedChanges, arguments: Arguments) -> Wait:
        keys, timeout = parse(arguments)
        timeout_ms = 1000 * double(timeout, "timeout is not a float or out of range")
        if not 0 <= timeout_ms <= LONGEST_MS:
            raise RedisError(f"ERR timeout is {'negative' if timeout_ms < 0 else 'out of range'}")
        return Wait(arguments, ceil(timeout_ms), [Demand(staged.name(key), kind, b"", supply) for key in keys])

    return describe


async def _describe(describe: Describe, session: Session, arguments: Arguments) -> Wait | None:
    await session.call.context.wait_started(GROUP, session.call.deadline_ms)

    def view(*, is_current: bool) -> StagedChanges:
        staged = session.runners.views.open(is_partial=not is_current)
        staged.call, staged.database = session.call, session.database
        return staged

    try:
        return describe(view(is_current=False), arguments)
    except RowNotRead, NeedsLongRun:
        await session.call.linearizable()
    staged = view(is_current=True)
    staged.long_run = LongRun()
    return await staged.long_run.run(partial(describe, staged, arguments))


async def _block(describe: Describe, command: Command, session: Session, arguments: Arguments) -> Any:
    wait = await _describe(describe, session, arguments)
    if wait is None:
        return await session.run_data_command(command, arguments)
    if len(wait.demands) > KEYS_MAX:
        raise RedisError(f"ERR a command can wait for at most {KEYS_MAX} keys; name fewer keys")
    loop, waiters = asyncio.get_running_loop(), local_redis(session.call.context).waiters
    deadline = loop.time() + wait.timeout_ms / 1000 if wait.timeout_ms else None

    async def attempt(*, expects_nothing: bool = False) -> Any:
        is_read = command.right == "reader"
        request = session.request([wait.arguments])
        (reply,) = await session.run_request(request, is_read=is_read, tries_locally=is_read or expects_nothing)
        return NO_ARRAY if reply is None else reply

    # A long command may delay the attempt. The client must then be a waiter, so that its disconnect is noticed.
    is_quick, demands = session.call.node().machine.inner.store.large is None, wait.demands
    is_tried = (wait.tries_first or waiters.has_spare(demands)) if is_quick else waiters.would_fail(demands)
    if is_tried and (reply := await attempt()) is not NO_ARRAY:
        return reply
    waiter = session.waiter = waiters.join(demands)
    try:
        session.connection.on_blocked()
        while True:
            has_time = await waiters.sleep(waiter, deadline)
            try:
                # Try even after the timeout. An element may exist that this node has not applied from the log yet.
                reply = await attempt(expects_nothing=not has_time)
            except RedisError as error:
                # As in Redis, a key that gets another type during the wait does not end it.
                if error.prefix != "WRONGTYPE" or waiters.has_supply(demands):
                    raise
                reply = NO_ARRAY
            if reply is NO_ARRAY and waiter.error is not None:
                raise waiter.error
            if reply is not NO_ARRAY or not has_time:
                return reply
    finally:
        session.waiter = None
        waiters.leave(waiter)
