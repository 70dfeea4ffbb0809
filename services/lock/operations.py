"""Defines the operations of the lock service, in the order of the docs.

Each operation proposes one command or makes one read, and converts the result to a response. The state machine
reports times on the cluster's replicated clock ("cluster time"). The operations convert them to seconds from now.
"""

from collections.abc import AsyncIterator
from contextlib import aclosing

import msgspec

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.raft.hooks import ServiceHooks
from mufakat_server.services.base.api.answers import NotKept, check, error_of, to_answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import NO_NAMES, Event, Names, Operations, fields, get, post
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.limits import text_bytes
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.base.replicated.room import SHORTAGES

from . import GROUP, bodies, listing
from .answers import (
    ForceReleased,
    Free,
    Granted,
    GrantedAll,
    Graph,
    Holders,
    HoldersChanged,
    Listed,
    NoneGranted,
    NotAllRenewed,
    NotGranted,
    NotHeld,
    NotValid,
    Released,
    RenewedAll,
    Status,
    Valid,
    in_seconds,
)
from .local.history import LockHistory
from .local.parts import LocalLocks, local_locks
from .local.recent_deadlocks import Deadlocks, visible_steps
from .local.waiting import LockWaits
from .local.watching import LockWatches
from .replicated.commands import Acquire, Release, Renew, RenewMany
from .replicated.machine import OTHER_PERIOD, OTHER_SLOTS, LockMachine
from .replicated.results import AcquireResult, GrantRow

_LIMIT_DETAILS = {
    **SHORTAGES,
    "holds_max": "The limit of held locks is reached. Release some locks first.",
    "holders_per_key_max": "This lock has the maximum number of shared holders. Retry after a holder releases it.",
    "waiters_per_key_max": "The wait list of this lock is full. Try again later.",
    "waiters_max": "The maximum total number of waiters is reached. Try again later.",
    "listeners_max": "This owner has too many waiting requests for this lock. Retry after one of them ends.",
    "wait_graph_max": "The wait-for graph is too large to check this request for a deadlock. Try again later.",
    "bytes_max": "Locks and wait lists have reached their memory limit. Release some locks first.",
    "period_bytes_max": "Too many keys have a `period` that is marked as done. Use `period` on fewer keys.",
}
#: Replaces texts that the state machine cannot change, because they are part of stored results.
_CLEARER_DETAILS = {
    OTHER_PERIOD: "You already hold this lock, but not for this `period`. Release it before you acquire it again.",
    OTHER_SLOTS: (
        "You already hold this lock with a different `slots` or a smaller `take`. "
        "Release it before you acquire it again."
    ),
}

_EXAMPLE = {"key": "A", "client_id": "client1"}
_NAMES_OF_LOCKS = Names(lambda body: (name for each in body.locks for name in (each.key, each.name)))

logger = get_logger("services.lock")
lock = Operations(GROUP)


def attach(context: NodeContext, node: Replica[LockMachine]) -> ServiceHooks:
    """Sets up the local lock state of a node: waiting requests, recent deadlocks and metrics."""
    waits = LockWaits(node, context.waiter_prefix, context.background)
    deadlocks = Deadlocks(node)
    watches = LockWatches(node, context.settings)
    context.metrics.mufakat_withdrawals_waiting.watch(lambda: [((GROUP,), waits.cancelling)])
    context.metrics.locks_held.watch(lambda: [((), waits.machine.statistics().locks_held)])
    context.metrics.lock_waiters.watch(lambda: [((), waits.machine.statistics().waiters)])

    def held_and_waiting(seconds: float) -> tuple[int, int]:
        found = waits.machine.statistics()
        return found.locks_held, found.waiters

    context.history.watch(("lock.held", "lock.waiting"), held_and_waiting)
    history = LockHistory(node)
    context.history.follow(history.take_sample)
    context.services.lock = LocalLocks(waits, deadlocks, watches, history)
    return ServiceHooks(count_waiting=lambda: waits.waiting + watches.all.count)


# Operations that write


@lock.answers(
    "lock.acquire",
    post("/lock/acquire", elsewhere=("/lock/lock",)),
    names=fields("key", "name"),
    refuses=(*WRITE, "deadlock"),
    example=_EXAMPLE | {"ttl": 60, "wait": 5},
)
async def acquire(call: Call[LockMachine], body: bodies.AcquireBody) -> Granted | NotGranted | NotKept:
    """Acquire a lock, or wait for it in order of arrival."""
    context = call.context
    command = bodies.acquire_of(body, context)
    if command.value and call.node().machine.limits.room is not None:
        await _check_value(call, command)
    if command.wait_ms:
        result = await local_locks(context).waits.acquire(call, command)
    else:
        result = await call.replicate(command)
    if result["ok"]:
        context.metrics.served.locks_acquired += 1
    else:
        result = _failed(call, result)
    return to_answer(in_seconds(result, _now_ms(call)), Granted, NotGranted)


async def _check_value(call: Call[LockMachine], command: Acquire) -> None:
    """Raises `ApiError` (429) if the group is full, and the request would enlarge the value of a hold or a waiter.

    The state machine checks only new holds and waiters. It cannot check more, or old entries would apply differently.
    """
    if call.node().machine.inner.state.size_refusal() is None:
        return
    # An outdated replica could miss the current value, or the response to an earlier attempt.
    machine = await call.linearizable()
    value, rejection = machine.value_of(command.key, command.owner), machine.state.size_refusal()
    grows = value is not None and text_bytes(command.value) > text_bytes(value)
    if grows and rejection is not None and not call.has_stored_response(command):
        raise error_of(_failed(call, rejection))


@lock.answers(
    "lock.acquire_many",
    post("/lock/acquire_many"),
    names=_NAMES_OF_LOCKS,
    refuses=(*WRITE, "deadlock"),
    example={"locks": [{"key": "A"}, {"key": "B"}], "client_id": "client1", "ttl": 60, "wait": 5},
)
async def acquire_many(call: Call[LockMachine], body: bodies.AcquireManyBody) -> GrantedAll | NoneGranted | NotKept:
    """Acquire several locks atomically: all of them or none."""
    context = call.context
    command = bodies.acquire_many_of(body, context)
    if command.wait_ms:
        result = await local_locks(context).waits.acquire(call, command)
    else:
        result = await call.replicate(command)
    if result["ok"]:
        context.metrics.served.locks_acquired += len(body.locks)
    else:
        result = _failed(call, result)
    if isinstance(command, Acquire):
        check(result)
        result = _as_result_of_many(result, command.key)
    return to_answer(in_seconds(result, _now_ms(call)), GrantedAll, NoneGranted)


def _as_result_of_many(result: AcquireResult, key: str) -> AcquireResult:
    """Adds the fields in which the result of `AcquireMany` differs from that of `Acquire`."""
    if "mode" not in result:
        return {**result, "key": key}
    grant: GrantRow = {
        "key": key,
        "token": result["token"],
        "mode": result["mode"],
        "expires_ms": result["expires_ms"],
    }
    return {**result, "locks": [grant]}


def _failed(call: Call, result: AcquireResult) -> AcquireResult:
    """Counts a failed acquire. Returns the result with the advice and the cycle that the client should see."""
    call.context.metrics.served.locks_failed += 1
    if result["reason"] == "deadlock":
        call.context.metrics.lock_deadlocks_total.add()
        return {**result, "cycle": visible_steps(result["cycle"], call.prefixes)}
    if result.get("detail") in _CLEARER_DETAILS:
        return {**result, "detail": _CLEARER_DETAILS[result["detail"]]}
    return {**result, "detail": _LIMIT_DETAILS[result["limit"]]} if "limit" in result else result


@lock.answers(
    "lock.release",
    post("/lock/release", elsewhere=("/lock/unlock",)),
    names=fields("key", "name"),
    refuses=WRITE,
    example=_EXAMPLE,
)
async def release(call: Call[LockMachine], body: bodies.ReleaseBody) -> Released | NotHeld | NotKept:
    """Release a lock."""
    key, owner = bodies.key_of(body, call.context), bodies.owner_of(body, call.context)
    result = await call.replicate(Release(key, owner, body.token, body.done))
    if result["ok"]:
        call.context.metrics.served.locks_released += 1
    return to_answer(result, Released, NotHeld)


@lock.answers(
    "lock.renew", post("/lock/renew"), names=fields("key", "name"), refuses=WRITE, example=_EXAMPLE | {"ttl": 30}
)
async def renew(call: Call[LockMachine], body: bodies.RenewBody) -> Granted | NotHeld | NotKept:
    """Renew a lock so that it expires `ttl` seconds from now."""
    key, owner = bodies.key_of(body, call.context), bodies.owner_of(body, call.context)
    result = await call.replicate(Renew(key, owner, bodies.milliseconds(body.ttl), body.token))
    return to_answer(in_seconds(result, _now_ms(call)), Granted, NotHeld)


@lock.answers(
    "lock.renew_many",
    post("/lock/renew_many"),
    names=_NAMES_OF_LOCKS,
    refuses=WRITE,
    example={"locks": [_EXAMPLE | {"token": 7}], "ttl": 30},
)
async def renew_many(call: Call[LockMachine], body: bodies.RenewManyBody) -> RenewedAll | NotAllRenewed | NotKept:
    """Renew several locks, which may have different owners.

    Each hold that has not ended expires `ttl` seconds from now. One request costs much less than a renewal of each.
    """
    context, ttl_ms = call.context, bodies.milliseconds(body.ttl)
    holds = tuple((bodies.key_of(each, context), bodies.owner_of(each, context), each.token) for each in body.locks)
    return to_answer(await call.replicate(RenewMany(holds, ttl_ms)), RenewedAll, NotAllRenewed)


@lock.answers(
    "lock.force_release",
    post("/lock/force_release"),
    names=fields("key", "name"),
    refuses=WRITE,
    right="admin",
    example={"key": "A"},
)
async def force_release(
    call: Call[LockMachine], body: bodies.ForceReleaseBody
) -> ForceReleased | Free | HoldersChanged | NotKept:
    """Release a lock without the consent of its holders.

    With `max_token`, an owner that has got the lock since you looked keeps it. The node logs the address of the
    caller.
    """
    command = bodies.force_release_of(body, call.context)
    result = await call.replicate(command)
    released_count = result.get("released_count", 0)
    logger.warning(
        "forced release",
        key=command.key,
        owner=command.owner,
        asked_from=call.asked_from,
        released=[held["owner"] for held in result.get("released", [])],
        released_count=released_count,
    )
    call.context.metrics.served.locks_released += released_count
    if result.get("reason") == "changed":
        return to_answer(result, ForceReleased, HoldersChanged)
    return to_answer(in_seconds(result, _now_ms(call)), ForceReleased, Free)


# Operations that read


@lock.answers(
    "lock.validate",
    post("/lock/validate"),
    names=fields("key", "name"),
    refuses=(*READ, "fenced"),
    right="reader",
    example={"key": "A", "token": 7},
)
async def validate(call: Call[LockMachine], body: bodies.ValidateBody) -> Valid | NotValid:
    """Check whether a fencing token is still valid."""
    key = bodies.key_of(body, call.context)
    machine = await call.linearizable()
    result = machine.validate(key, body.token)
    answer = to_answer(in_seconds(result, _now_ms(call)), Valid, NotValid)
    assert not isinstance(answer, NotKept), "a read has no stored response"
    return answer


@lock.answers("lock.status", get("/lock/status"), names=fields("key", "name"), refuses=READ, example={"key": "A"})
async def status(call: Call[LockMachine], body: bodies.LockBody) -> Status:
    """Show the holders and waiters of a lock."""
    key = bodies.key_of(body, call.context)
    machine = await call.linearizable()
    shown = in_seconds(machine.status(key), _now_ms(call))
    return msgspec.convert({**shown, "highest_token": machine.highest_token(key)}, Status)


@lock.events(
    "lock.watch",
    get("/lock/watch"),
    names=fields("key", "name"),
    of={"holders": Holders},
    refuses=(*READ, "quota"),
    example={"key": "A"},
)
async def watch(call: Call[LockMachine], body: bodies.WatchQuery) -> AsyncIterator[list[Event]]:
    """Watch the holders of a lock.

    The first event has the current holders, and each change sends another event. A client that reconnects, or is
    1,000 events behind, misses the changes in between.
    """
    key = bodies.key_of(body, call.context)
    async with aclosing(local_locks(call.context).watches.events(call, key, body.since)) as events:
        async for batch in events:
            yield batch


@lock.answers("lock.list", get("/lock/list"), names=NO_NAMES, refuses=READ, example={"prefix": "job:"})
async def list_locks(call: Call[LockMachine], body: bodies.ListQuery) -> Listed:
    """List the held locks, by key or by number of waiters.

    Expired locks are skipped, and a search reads at most 100,000 keys per page. So a page may have fewer rows than
    `limit`, or no rows, even if more pages follow.
    """
    return await listing.page_of(call, body)


@lock.answers(
    "lock.graph", get("/lock/graph"), names=fields("key", "name"), refuses=READ, example={"client_id": "client1"}
)
async def graph(call: Call[LockMachine], body: bodies.GraphQuery) -> Graph:
    """Show the wait-for graph of owners and locks.

    By default, the graph has all locks that have waiters. If you name a lock or an owner, you get only the part of
    the graph around it, nearest first. Each node reports only the deadlocks that it has seen since it started.
    """
    key, owner = bodies.centre_of(body, call.context)
    machine = await call.linearizable()
    if key or owner:
        result = machine.around(key, owner, body.limit, call.prefixes)
    else:
        result = machine.waited_for(body.after, body.limit, call.prefixes, body.contains)
    now_ms = _now_ms(call)
    deadlocks = local_locks(call.context).deadlocks.to_answer(now_ms, call.prefixes)
    return msgspec.convert({**in_seconds(result, now_ms), "deadlocks": deadlocks}, Graph)


def _now_ms(call: Call) -> int:
    """Returns this node's estimate of the cluster time. Use it to show remaining times, never for decisions."""
    return call.node().cluster_time_ms()
