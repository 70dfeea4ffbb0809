"""Distributed locks with automatic renewal.

`Lock` describes when a lock is *lost*. If renewals fail, its block is cancelled slightly before the TTL ends, so that
the block stops before another owner can get the lock.

A lock can have a *period*, a label such as `2026-12-20`, for work that must run only once. When that work has
finished, the period is marked as *done*, and later attempts to lock it raise `AlreadyDone`.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from math import ceil
from threading import current_thread, main_thread
from types import MappingProxyType, TracebackType
from typing import Any

from ._client.base import ClientBase, Holder
from ._locking import exiting
from ._locking.blocks import Blocks, generator_frame
from ._locking.hold_checks import RECHECK_SECONDS
from ._locking.owners import Caller, is_other_thread
from ._locking.waiting import wait_for_lock
from ._locking.watching import LockHolder as LockHolder
from ._locking.watching import watch_holders
from ._runtime.awaiting import methods_must_be_awaited
from ._runtime.clock import now_s
from ._runtime.tasks import Body
from ._values.arguments import seconds, text
from .backoff import BETWEEN_CALLS
from .errors import AlreadyDone, Deadlock, LockLost, LockTimeout, MufakatError, Unavailable

#: Safety margin as a fraction of the TTL, because the cluster's clock may run faster than the local clock.
DRIFT_SHARE = 0.05
#: A lock is renewed after this fraction of its TTL.
RENEWED_SHARE = 1 / 3
#: Renewal times are rounded up to this fraction of the renewal interval, so that renewals are batched.
TOGETHER_SHARE = 0.1
#: If a lock is granted more than a third of the TTL after the request, the client repeats the request to restart
#: the TTL. After this many late grants in a row, the client pauses before the next request.
ASKED_AT_ONCE = 2
#: How long leaving an `async with` block waits for the release. A slower release continues in the background.
RELEASE_SECONDS = 2.0
#: Event loop iterations that a closing async generator needs to release its lock.
TURNS_TO_CLOSE = 2

logger: logging.Logger = logging.getLogger("mufakat")


async def _for_each[Answer](keys: Iterable[str], ask: Callable[[str], Coroutine[Any, Any, Answer]]) -> list[Answer]:
    """Calls `ask` for all keys concurrently. A single key needs no extra task."""
    first, *others = keys
    return await asyncio.gather(ask(first), *map(ask, others)) if others else [await ask(first)]


def lost_error(key: str) -> LockLost:
    return LockLost(f"The lock `{key}` was lost before the block ended; another owner may hold it.")


@methods_must_be_awaited
class Held(Holder):
    """A held lock, or several locks that were acquired together. It is lost as soon as any of the locks is lost.

    Attributes:
        key: the lock's key. Several keys are separated by commas.
        token: the fencing token, which increases with each grant. Send it with your writes, and make the receiving
            system reject lower tokens.
        tokens: the fencing token of each key. `token` is the token of the first key.
        owner: the name under which the cluster knows the holder.
    """

    def __init__(
        self,
        client: ClientBase,
        key: str,
        owner: str,
        ttl: float,
        token: int,
        asked_s: float,
        period: str | None,
        more: Mapping[str, int] = MappingProxyType({}),
        asker: object = None,
    ) -> None:
        """`more` has the tokens of the other keys that were acquired together with `key`. `asker` is the task or
        the caller (`owners.py`) that owns the lock."""
        self.tokens: dict[str, int] = {key: token, **more}
        self.key: str = ", ".join(self.tokens)
        self.token: int = token
        self.owner = owner
        self._client = client
        self._ttl = ttl
        self._period = period
        self._loop = asyncio.get_running_loop()
        self._asker = asker or asyncio.current_task()
        self._body: Body | None = None
        #: True if the hold belongs to a `with` block of the sync client.
        self._has_thread_block = False
        #: Exists once `_recall` has told the owner to stop, and is set when the owner has released the lock.
        self._returned: asyncio.Event | None = None
        self._lost = asyncio.Event()
        self._is_released = False
        #: True once the cluster has confirmed that the period is done.
        self._is_done = False
        self._renewer = client.renewer
        # Count the TTL from the time of the request. That is safe, because the cluster starts counting later.
        self._until_s = asked_s + ttl * (1 - DRIFT_SHARE)
        self._timer = self._loop.call_later(self._until_s - now_s(), self._mark_lost)
        self._next = self._loop.call_at(self._when_due(), self._renew)
        client.holders[self] = None
        client.hold_checker.add(self)

    def __repr__(self) -> str:
        return f"<Held {self.key!r} token={self.token}{' lost' if self.lost else ''}>"

    @property
    def lost(self) -> bool:
        """True if another owner may hold the lock."""
        # Check the clock too, because code that blocks the event loop also delays the timer.
        return self._lost.is_set() or (not self._is_released and now_s() >= self._until_s)

    @property
    def expires_in(self) -> float:
        """Seconds for which the lock is held without another renewal, unless its release is forced."""
        return 0.0 if self.lost or self._is_released else max(self._until_s - now_s(), 0.0)

    def ensure_held(self) -> None:
        """Checks that the lock is still held. Call it before a side effect that must not happen twice.

        Raises:
            LockLost: another owner may hold the lock.
        """
        if not self.expires_in:
            raise lost_error(self.key)

    def safe(self) -> bool:
        """Returns True if the lock is still held. A forced release may be noticed only at the next renewal."""
        return self.expires_in > 0

    async def sleep_or_lost(self, seconds: float) -> bool:
        """Sleeps for `seconds`, or until the lock is lost. Returns True if the lock is lost."""
        try:
            async with asyncio.timeout(seconds):
                await self._lost.wait()
        except TimeoutError:
            pass
        return self.lost

    async def release(self, *, done: bool = False) -> bool:
        """Releases the lock. Returns False if the lock was already lost; another owner may then have held it.

        The release continues if the caller is cancelled. If no node is reachable, the lock expires after its TTL.

        Args:
            done: mark the lock's `period` as done, so that the work is not repeated. If the cluster does not
                confirm this before the lock expires, the result is False and the work may be repeated.

        Raises:
            ValueError: `done` is set, but the lock has no `period`.
        """
        if done and self._period is None:
            raise ValueError(f"`done` requires a period, but `{self.key}` was locked without `period`.")
        if not self._is_released:
            if self.lost:
                # Store the loss now. Once `_is_released` is set, `lost` no longer checks the expiry time.
                self._lost.set()
            self._is_released = True
            self._end_timers()
            for key in self.tokens:
                self._client.owners.end(self._asker, key)
            try:
                await self._send_release(done=done)
            finally:
                exiting.remove_leader(self._recall)
                if self._returned is not None:
                    self._returned.set()
        return not self.lost

    async def _send_release(self, *, done: bool) -> None:
        is_recalled = self._returned is not None and not self._client.unbound_calls.nodes.is_closed
        if not self.lost and done:
            # Wait for the confirmation: if the process exits before `done` is stored, the work may run again.
            await self._client.see_through(self._end_period(), self._until_s - now_s())
            if not self._is_done:
                self._lost.set()
        elif not self.lost or is_recalled or len(self.tokens) > 1:
            # If one of several locks is lost, the others must still be released.
            await self._client.see_through(self._release(), RELEASE_SECONDS)

    def on_lost(self) -> None:
        """Checks the lock after a lost connection, because the cluster may return without it."""
        self._client.hold_checker.check_within(RECHECK_SECONDS)

    def on_closed(self) -> None:
        """Marks the lock as lost and releases it, because a closed client cannot renew it."""
        if self._body is not None and self._body.is_current_task:
            # The task that holds the lock is closing the client. Do not cancel it: it gets `LockLost` on exit.
            self._body = None
        in_thread = is_other_thread(self._asker)
        # A program that closes its client has finished with its locks. After SIGTERM, it may not have.
        if (in_thread and self._has_thread_block) or (exiting.has_begun() and (in_thread or self._body is not None)):
            self._recall()
        else:
            self._mark_lost()
            self._client.background.start(self._release(), f"mufakat releases {self.key}")

    def _recall(self) -> None:
        """Marks the lock as lost, but leaves its release to the owner, whose code may still be running."""
        if self._returned is None and not self._is_released:
            self._returned = asyncio.Event()
            if self._body is not None:
                # Cancel once, and before `sleep_or_lost` returns. Otherwise that could interrupt the block's cleanup.
                if not self._body.is_cancelled:
                    self._body.stop()
                self._body = None
            self._mark_lost()
            self._client.background.start(self._wait_returned(self._returned), f"mufakat waits for {self.key}")

    async def _wait_returned(self, returned: asyncio.Event) -> None:
        """Runs in the background, so that a closing client waits for it."""
        try:
            if exiting.has_begun():
                # If the owner does not stop, the lock must outlast the process, but not by a whole TTL.
                with suppress(MufakatError):
                    await _for_each(self.tokens, self._renew_until_exit)
            await returned.wait()
        finally:
            if not self._is_released:
                logger.warning("the lock %r is left to expire, because its block is still running", self.key)

    async def _renew_until_exit(self, key: str) -> None:
        body = {"key": key, "client_id": self.owner, "token": self.tokens[key], "ttl": exiting.seconds_left()}
        await self._client.calls.ask("lock.renew", body, changes=False)

    async def _end_period(self) -> None:
        body = {"key": self.key, "client_id": self.owner, "token": self.token, "done": True}
        answer = await self._client.calls.ask_until_answered("lock.release", body)
        self._is_done = bool(answer.get("ok"))
        self._client.owners.on_free(self._asker, self.key, self.owner)

    async def _release(self) -> None:
        await _for_each(self.tokens, self._release_one)

    async def _release_one(self, key: str) -> None:
        body = {"key": key, "client_id": self.owner, "token": self.tokens[key]}
        answer = await self._client.calls.ask("lock.release", body)
        if not answer["ok"] and now_s() < self._until_s:
            # The lock was gone before its TTL ended, so another client has force-released it.
            self._lost.set()
        self._client.owners.on_free(self._asker, key, self.owner)

    def guard(self, body: Body) -> None:
        """Registers the block to cancel if the lock is lost."""
        self._body = body

    def _when_due(self) -> float:
        """Returns the next renewal time: a third of the TTL after the last successful request. The time is rounded
        up, so that locks acquired together are renewed in one batch."""
        step_s = self._ttl * RENEWED_SHARE * TOGETHER_SHARE
        left_s = self._until_s - self._ttl * (1 - DRIFT_SHARE - RENEWED_SHARE) - now_s()
        return ceil((self._loop.time() + max(left_s, 0.0)) / step_s) * step_s

    def _renew(self) -> None:
        self._renewer.renew(self, self._ttl)

    def _on_renewal(self, sent_s: float, is_held: bool | None) -> None:
        if self.lost:
            return
        if is_held is False:
            self._mark_lost()
            return
        if is_held:
            self._until_s = sent_s + self._ttl * (1 - DRIFT_SHARE)
            self._timer.cancel()
            self._timer = self._loop.call_later(self._until_s - now_s(), self._mark_lost)
        self._next = self._loop.call_at(self._when_due(), self._renew)

    async def _validate(self) -> bool:
        # Locks that were acquired together were granted by one log entry, so a backup has all of them or none.
        body = {"key": next(iter(self.tokens)), "token": self.token}
        try:
            answer = await self._client.calls.ask("lock.validate", body, changes=False)
            # A group that was created again issues the same tokens to other owners.
            is_held = bool(answer["ok"]) and answer["owner"] == self.owner
        except MufakatError as error:
            if error.reason != "fenced":
                raise
            is_held = False
        if not is_held and not self._is_released:
            self._mark_lost()
        return is_held

    def _mark_lost(self) -> None:
        self._end_timers()
        self._lost.set()
        if self._returned is None:
            exiting.remove_leader(self._recall)
        if self._body is not None:
            self._body.stop()

    def _end_timers(self) -> None:
        self._client.holders.pop(self, None)
        self._client.hold_checker.remove(self)
        self._timer.cancel()
        self._next.cancel()
        self._renewer.remove(self)


@methods_must_be_awaited
class Lock:
    """A lock for use in an `async with`. Many tasks can use the same object concurrently.

    `Client.lock` creates it for one key, and `Client.locks` for several keys that are acquired atomically. The
    `async with` gives a `Held`, and raises the errors of `Lock.acquire`. Each asyncio task is a separate owner, so
    two tasks of one process exclude each other.

    The client renews a held lock after each third of its TTL. The lock is *lost* if it is not renewed in time, if
    another client releases it by force, or if the cluster is restored without it. The block is then cancelled, and
    `LockLost` is raised.
    """

    def __init__(
        self,
        client: ClientBase,
        key: str,
        *more: str,
        ttl: float,
        wait: float | None,
        shared: bool,
        period: str | None = None,
        slots: int | None = None,
        take: int = 1,
        value: str = "",
    ) -> None:
        if not 1 <= take <= (1 if slots is None else slots):
            raise ValueError(f"`take` is {take}, but must be from 1 to `slots`, which is {slots}.")
        if shared and slots is not None:
            raise ValueError("`slots` and `shared` cannot be combined; omit `shared`.")
        self.keys: tuple[str, ...] = tuple(dict.fromkeys(text(each, "key") for each in (key, *more)))
        self.key: str = ", ".join(self.keys)
        self.period: str | None = None if period is None else text(period, "period")
        self._client = client
        self._ttl = seconds(ttl, "ttl", above=True)
        self._wait = None if wait is None else seconds(wait, "wait")
        #: Request fields that select the mode: exclusive, shared or slots.
        self._mode: dict[str, object] = {"mode": "shared" if shared else "exclusive"}
        if slots is not None:
            self._mode = {"slots": slots, "take": take}
        self._value = text(value, "value")
        self._is_separate = self._is_leading = False
        self._blocks: Blocks[tuple[Held, Body]] = Blocks(self.key)

    async def acquire(self) -> Held:
        """Acquires the lock, and renews it until `Held.release` is called. A lost lock does not cancel the caller.

        Raises:
            LockTimeout: the lock was not free in time.
            AlreadyDone: the work of this period is already done.
            Deadlock: waiting would cause a deadlock.
            Unavailable: no node could serve the request, or `ttl` is too short for the network latency.
        """
        return await self._acquire_as(asyncio.current_task())

    async def _acquire_as(self, asker: object) -> Held:
        if not self._is_leading:
            return await self._acquire_with_name(asker)
        with exiting.candidacy():
            held = await self._acquire_with_name(asker)
        exiting.add_leader(held._recall)
        return held

    async def _acquire_with_name(self, asker: object) -> Held:
        if self._is_separate:
            asker = Caller()
        try:
            owner = self._client.owners.begin(asker, self.keys)
        except Deadlock:
            # An abandoned async generator of this task may hold the lock. Let Python close it, then try again.
            for _ in range(TURNS_TO_CLOSE):
                await asyncio.sleep(0)
            owner = self._client.owners.begin(asker, self.keys)
        try:
            with self._client.acquiring():
                return await self._acquire(asker, owner)
        except BaseException:
            for key in self.keys:
                self._client.owners.end(asker, key)
            raise

    def watch(self) -> AsyncGenerator[list[LockHolder]]:
        """Yields the current holders of the lock, and yields them again after each change. The list is empty while
        the lock is free. The watch survives node failures, but then skips the changes that it has missed.

        Raises:
            ValueError: this object has several keys.
            Overloaded: no node had room for the watch within the client's timeout, also after a failover.
        """
        if len(self.keys) > 1:
            raise ValueError("`watch` takes one lock; watch each key separately.")
        return watch_holders(lambda: self._client.calls, self.key)

    def separate(self) -> Lock:
        """Returns a copy of this lock whose holder is not tied to a task or thread.

        Use one copy for each request of a web server if one task or thread holds the lock for several requests, or
        if one thread enters the block and another exits it. The cluster detects no deadlocks of such a copy.
        """
        lock = self._copy()
        lock._is_separate = True
        return lock

    def lead(self) -> Leadership:
        """Returns a context manager for leader election. It waits for the lock without a time limit::

            async with mk.lock("scheduler").lead():
                await run_scheduler()

        Raises:
            ValueError: the lock has `slots`.
        """
        return Leadership(self.for_leading())

    def for_leading(self) -> Lock:
        """Returns an exclusive copy of this lock that waits forever. Raises `ValueError` if the lock has `slots`."""
        if "slots" in self._mode:
            raise ValueError("`lead` requires an exclusive lock; omit `slots`.")
        lock = self._copy()
        lock._wait, lock._mode, lock._is_leading = None, {"mode": "exclusive"}, True
        return lock

    def _copy(self) -> Lock:
        lock = copy(self)
        lock._blocks = Blocks(self.key)
        return lock

    async def __aenter__(self) -> Held:
        generator = generator_frame()
        held = await self.acquire()
        body = Body()
        held.guard(body)
        self._blocks.enter((held, body), asyncio.current_task(), generator)
        return held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        own, unused = self._blocks.exit(asyncio.current_task(), generator_frame())
        for held, body in unused:
            body.end(None)
            self._client.background.start(held.release(), f"mufakat releases {self.key}")
        if own is None:
            return
        held, body = own
        is_stopped = body.end(error)
        was_held = await held.release(done=self.period is not None and error is None)
        if is_stopped or (not was_held and error is None):
            raise lost_error(self.key) from None

    async def _acquire(self, asker: object, owner: str) -> Held:
        until_s = None if self._wait is None else now_s() + self._wait
        attempt = 0
        was_granted = False
        try:
            while True:
                for _ in range(ASKED_AT_ONCE):
                    held = await self._ask(asker, owner, until_s)
                    if held is not None:
                        return held
                    was_granted = True
                attempt += 1
                await self._pause(attempt, until_s)
        except LockTimeout, AlreadyDone:
            raise
        except BaseException as error:
            if was_granted or isinstance(error, Unavailable | asyncio.CancelledError):
                # The lock may have been granted, so release it. If another owner holds it, the release does nothing.
                self._client.background.start(self._give_up(owner), f"mufakat gives up {self.key}")
            raise

    async def _ask(self, asker: object, owner: str, until_s: float | None) -> Held | None:
        """Requests the lock and waits for it.

        Returns None if the grant arrived so late that much of the TTL may be used up. That happens after a long wait,
        a delayed response or a pause of this process. The caller then repeats the request, which restarts the TTL.

        Raises:
            LockTimeout: the lock was not free in time.
            AlreadyDone: the work of this period is already done.
        """
        answer, asked_s = await wait_for_lock(partial(self._request, owner), until_s, self.key)
        if answer["ok"] and now_s() - asked_s <= self._ttl * RENEWED_SHARE:
            rows = answer.get("locks") or [{"key": self.key, "token": answer["token"]}]
            tokens = {str(row["key"]): int(row["token"]) for row in rows}
            first = self.keys[0]
            return Held(self._client, first, owner, self._ttl, tokens[first], asked_s, self.period, tokens, asker)
        if answer["ok"] or answer["reason"] == "not_held":
            return None
        for key in self.keys:
            self._client.owners.on_free(asker, key, owner)
        if answer["reason"] == "done":
            raise AlreadyDone(f"`{self.key}` is already done for {self.period}.", reason="done")
        holders = [str(holder["owner"]) for holder in answer.get("holders", ())]
        by = f" by {', '.join(holders[:3])}" if holders else ""
        advice = f" {answer['detail']}" if "detail" in answer else ""
        raise LockTimeout(
            f"`{answer.get('key', self.key)}` is held{by}, and was not free within {self._wait or 0:g} s.{advice}",
            reason=str(answer["reason"]),
            facts={name: value for name, value in answer.items() if name not in ("ok", "reason")},
        )

    async def _request(self, owner: str, wait: float) -> dict[str, Any]:
        body: dict[str, object] = {"client_id": owner, "ttl": self._ttl, "wait": wait}
        operation = "lock.acquire"
        if len(self.keys) > 1:
            operation = "lock.acquire_many"
            body["locks"] = [{"key": key, **self._mode} for key in self.keys]
        else:
            body |= {"key": self.key, **self._mode}
        if self.period is not None:
            body["period"] = self.period
        if self._value:
            body["value"] = self._value
        # No idempotency key is needed: an owner that repeats a request keeps its lock or its place in the queue.
        return await self._client.calls.ask(operation, body, changes=False, wait=wait)

    async def _pause(self, attempt: int, until_s: float | None) -> None:
        """Backs off after grants that arrived too late to be used. Raises `Unavailable` if `until_s` is too near."""
        pause_s = BETWEEN_CALLS.delay(attempt)
        detail = (
            f"Give `{self.key}` a longer `ttl` than {self._ttl:g} s: each time the lock was granted, too much "
            "of the TTL had passed before the response arrived."
        )
        if until_s is None and attempt == 1:
            logger.warning(detail)
        elif until_s is not None and now_s() + pause_s >= until_s:
            raise Unavailable(detail)
        await asyncio.sleep(pause_s)

    async def _give_up(self, owner: str) -> None:
        calls = self._client.calls
        await _for_each(self.keys, lambda key: calls.ask("lock.release", {"key": key, "client_id": owner}))


class Leadership:
    """An async context manager that waits until this process is the leader.

    If leadership is lost, the block is cancelled and the program continues after it without an error. That also
    happens when the workers of the process have drained after SIGTERM, and no block starts afterwards.
    """

    def __init__(self, lock: Lock) -> None:
        self._lock = lock

    async def __aenter__(self) -> Held:
        try:
            held = await self._lock.__aenter__()
        except Unavailable:
            if not exiting.has_begun():
                raise
            if current_thread() is main_thread():
                # Wait for the cancellation, like any candidate. An error would disturb the cleanup in this loop.
                await asyncio.Event().wait()
            raise SystemExit(exiting.EXIT_CODE) from None
        exiting.on_entered(held._recall)
        return held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        try:
            await self._lock.__aexit__(kind, error, trace)
        except LockLost:
            return True
        return False
