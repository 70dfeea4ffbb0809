"""Coordinates the callers at this node that read a missing key with `wait` or `lease_ttl`.

One caller in the cluster gets the fill lease, which is the right to compute the value. The others wait for that
value. Only the leases are replicated. The wait lists are local, so a caller that disconnects leaves its list at
once, and the lists of a crashed node disappear.

The log command `Fill` reads a key, and takes the lease if the key is missing. This node has at most one `Fill` in
progress per key, and all callers that arrived before it was proposed share its result. So any number of callers
at one node need only one log entry per round trip.

A caller's *claim* is the `Idempotency-Key` of its request. A retry with the same claim gets the same lease.

A lease is granted to one *boot* of a node (one run of its process). Each lease of this process is in one of 3 states:
- A caller has the lease.
- A `Fill` is in progress, and may pass the lease to a caller.
- The lease is queued to be given back to the cluster, because no caller needs it.
This node finds its leases in the state machine, so it also gives back a lease whose `Fill` result was lost.

When a lease ends for any reason, this node proposes a new `Fill` for the waiting callers. Its result is the value,
a lease for the next caller, or `filling` (another node got the lease). Even after the value is written, the callers
get it through a `Fill`, not from this node's replica. The leader delays the result of a `Fill` until no node serves
the old value any more. Otherwise a caller could see the new value here and then the old value on another node.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Coroutine
from functools import partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from mufakat_server.common.system.runtime import Background
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.errors import LinkBlocked, OutcomeUnknown, RaftError, StorageFailed
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.raft.requests.deadlines import StepTimer
from mufakat_server.services.base.api.answers import error_of
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.replicated.cancellations import Cancellations
from mufakat_server.services.base.replicated.envelope import propose

from ..replica import CacheReplica
from ..replicated.commands import Fill, ReturnLeases
from ..replicated.results import FillResult
from ..replicated.room import lease_refusal
from ..replicated.store import LEASE_ENDED_TOPIC, LEASE_EXPIRED_TOPIC, LEASE_GRANTED_TOPIC
from ..replicated.tables.fill_leases import KEY_BYTES_PER_WEIGHT, FillLease

#: Maximum number of waiting callers per node, for all keys together.
WAITING_MAX = 20_000
#: Number of expired leases that a node remembers, to tell their waiting callers that the computation did not fail.
EXPIRED_MAX = 10_000
#: Delay before a failed `Fill` is retried.
RETRY_S = 0.2

#: `(key, token, log index of the grant)` of a lease that was granted to this node. See `ReturnLeases`.
Grant = tuple[str, int, int]


class Caller:
    """One read in the wait list of a key."""

    __slots__ = ("claim", "deadline_ms", "fill", "last", "lease_ms", "outcome", "timer", "until")

    def __init__(self, lease_ms: int, claim: str, until: float, deadline_ms: int, fill: int | None) -> None:
        self.deadline_ms = deadline_ms
        #: If set, the caller waits only for the lease with this token. It then decides whether to wait for the next.
        self.fill = fill
        self.lease_ms = lease_ms
        #: The request's `Idempotency-Key`, or empty. A lease taken with this key belongs only to this request.
        self.claim = claim
        #: The time until which this caller waits for the value, by the event loop's clock.
        self.until = until
        self.outcome: asyncio.Future[FillResult] = asyncio.get_running_loop().create_future()
        self.timer: asyncio.TimerHandle | None = None
        #: The outcome to report at the deadline: `filling` (another caller has the lease), or the last error.
        #: `keep_waiting` sets it before it starts the timer.
        self.last: FillResult | Exception

    def settle(self, result: FillResult | Exception) -> bool:
        """Sets the caller's result or exception. Returns False if the caller is no longer waiting."""
        if self.outcome.done():
            return False
        if isinstance(result, Exception):
            self.outcome.set_exception(result)
        else:
            self.outcome.set_result(result)
        return True

    def keep_waiting(self, last: FillResult | Exception) -> bool:
        """Keeps the caller waiting, with `last` as its outcome at the deadline. Returns False if the wait is over."""
        if self.outcome.done():
            return False
        self.last = last
        loop = asyncio.get_running_loop()
        if self.until <= loop.time():
            self.settle(last)
            return False
        if self.timer is None:
            self.timer = loop.call_at(self.until, self._on_deadline)
        return True

    def await_result(self) -> None:
        """Delays the deadline until the next `keep_waiting`. Otherwise this caller could leave just before it gets
        the lease. The other callers would count that unused lease as a failed computation."""
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None

    def _on_deadline(self) -> None:
        self.settle(self.last)


class WaitList(Struct, eq=False):
    """The callers that wait for one key, in order of arrival."""

    callers: dict[Caller, None] = {}
    asking: bool = False
    #: Another `Fill` is needed, because something has changed since the last one was proposed.
    news: bool = False

    def unsettled(self) -> tuple[Caller, ...]:
        """A settled caller stays in the list until its task runs. A lease for that caller would go unused."""
        return tuple([each for each in self.callers if not each.outcome.done()])


class HeldLease(Struct, eq=False):
    """A lease that callers at this node hold."""

    token: int
    #: Number of callers that got the lease and have not called `undo`. Each retry of a request counts as a caller.
    callers: int = 0


class FillCoordinator:
    """The wait lists and fill leases of one node.

    Args:
        asker: identifies this boot of the node. Leases are granted to this name.
        background: runs the tasks that must continue after their request has ended.
    """

    def __init__(self, node: CacheReplica, asker: str, background: Background) -> None:
        self._node = node
        self._asker = asker
        self._background = background
        self._wait_lists: dict[str, WaitList] = {}
        #: Leases that callers at this node hold, by key.
        self._held_leases: dict[str, HeldLease] = {}
        #: Leases of this node that no caller has, queued to be given back.
        self._to_return: Cancellations[Grant] = Cancellations(
            node,
            ReturnLeases,
            background,
            size_of=lambda grant: 1 + len(grant[0]) // KEY_BYTES_PER_WEIGHT,
        )
        #: The tokens of the leases that have expired last.
        self._expired: OrderedDict[int, None] = OrderedDict()
        #: Tasks that have a `Fill` in progress.
        self._fill_tasks: set[asyncio.Task[Any]] = set()
        node.on_stop(self._finish_fills)
        #: Number of waiting callers, and number of leases that were passed to callers since the start.
        self.waiting = 0
        self.granted = 0
        node.subscribe(LEASE_GRANTED_TOPIC, self._on_lease_granted)
        node.subscribe(LEASE_ENDED_TOPIC, self._on_lease_ended)
        node.subscribe(LEASE_EXPIRED_TOPIC, self._on_lease_expired)
        node.subscribe(RESTORED_TOPIC, lambda _: self._on_restored())
        node.subscribe(CLOSED_TOPIC, self._fail_all)
        node.subscribe(UNAVAILABLE_TOPIC, self._on_unavailable)

    @property
    def owed(self) -> int:
        """The number of leases that still have to be given back."""
        return len(self._to_return)

    def is_claimed_by(self, key: str, claim: str) -> bool:
        """Returns True if the key has a fill lease with this claim."""
        lease = self._node.machine.inner.store.fill_lease(key)
        return lease is not None and lease.claim == claim

    async def read(
        self,
        key: str,
        *,
        lease_ms: int,
        wait_s: float,
        claim: str = "",
        deadline_ms: int = 0,
        fill: int | None = None,
    ) -> FillResult:
        """Reads `key`, and takes its fill lease or waits if the key is missing.

        The result is the value, or has the field `lease` (this caller must compute the value), or has `filling`
        (another caller has the lease after `wait_s`, or has another lease than `fill`). Call `undo` if a `lease` does
        not reach the client.

        Raises:
            ApiError: 429 if this node has too many waiting callers, or if the limit or the room allows no new lease.
            RaftError: see `RaftReplica.propose`. The `Fill` is retried until `wait_s` has passed.
        """
        if self._node.closed is not None:
            raise self._node.closed
        if self.waiting >= WAITING_MAX:
            detail = f"{WAITING_MAX} reads are waiting at this node; try another node or retry later."
            raise refused("quota", detail, limit="node_waiting_max", limit_value=WAITING_MAX)
        caller = Caller(lease_ms, claim, asyncio.get_running_loop().time() + wait_s, deadline_ms, fill)
        wait_list = self._wait_lists.setdefault(key, WaitList())
        wait_list.callers[caller] = None
        self.waiting += 1
        self._request_fill(key, wait_list)
        # Callers share a `Fill`, which may last until the latest of their deadlines. So each needs its own timer.
        timer = StepTimer(
            wait_s + self._node.config.request_timeout_ms / 1000,
            self._node.deadlines.extension(deadline_ms, wait_ms=round(1000 * wait_s)),
            partial(self._on_timeout, caller),
        )
        try:
            return await caller.outcome
        except asyncio.CancelledError:
            self._on_cancelled(key, caller)
            raise
        finally:
            timer.cancel()
            self._leave(key, wait_list, caller)

    def _on_timeout(self, caller: Caller) -> None:
        if self._node.leader == NO_NODE:
            caller.settle(self._node.why_no_leader())
        else:
            caller.settle(OutcomeUnknown("no quorum confirmed the read in time"))

    def _leave(self, key: str, wait_list: WaitList, caller: Caller) -> None:
        self.waiting -= 1
        if caller.timer is not None:
            caller.timer.cancel()
        del wait_list.callers[caller]
        self._maybe_forget(key, wait_list)

    def _maybe_forget(self, key: str, wait_list: WaitList) -> None:
        if not wait_list.callers and not wait_list.asking and self._wait_lists.get(key) is wait_list:
            del self._wait_lists[key]

    def undo(self, key: str, token: int) -> None:
        """Records that a caller did not receive its lease. Gives the lease back if no other caller has it."""
        given = self._held_leases.get(key)
        if given is None or given.token != token:
            return
        given.callers -= 1
        if not given.callers:
            del self._held_leases[key]
            self._return_if_unused(key)

    def _on_cancelled(self, key: str, caller: Caller) -> None:
        """Calls `undo` if the caller was cancelled after it got a lease, but before it could use the result."""
        outcome = caller.outcome
        if outcome.done() and not outcome.cancelled() and outcome.exception() is None:
            token = outcome.result().get("lease")
            if token is not None:
                self.undo(key, token)

    def _return_if_unused(self, key: str) -> None:
        """Queues this node's lease of `key` to be given back, unless a caller has it or is about to get it."""
        if not self._node.machine.has_state:
            return  # `_on_restored` checks all leases.
        wait_list = self._wait_lists.get(key)
        lease = self._node.machine.inner.store.fill_lease(key)
        grant_index = None if lease is None else lease.grant_index_of(self._asker)
        if lease is None or grant_index is None or (wait_list is not None and wait_list.asking):
            return
        given = self._held_leases.get(key)
        if given is None or given.token != lease.token:
            self._to_return.add(key, (key, lease.token, grant_index))

    # Proposing fills

    def _request_fill(self, key: str, wait_list: WaitList) -> None:
        wait_list.news = True
        if not wait_list.asking:
            wait_list.asking = True
            self._spawn(self._fill_loop(key, wait_list))

    async def _fill_loop(self, key: str, wait_list: WaitList) -> None:
        """Proposes fills for `key` until no caller waits or nothing has changed since the last fill."""
        try:
            while wait_list.news and (callers := wait_list.unsettled()):
                wait_list.news = False
                claimant = self._claimant(key, callers) if self._node.machine.has_state else callers[0]
                claimant.await_result()
                deadline_ms = max([caller.deadline_ms for caller in callers])
                command = self._fill_command(key, claimant)
                try:
                    if self._lacks_room(command):
                        await self._read_without_lease(command, wait_list, callers, deadline_ms)
                        continue
                    result = await propose(self._node, command, deadline_ms=deadline_ms)
                    self._on_result(key, wait_list, callers, claimant.claim, result)
                except RaftError as error:
                    # There is no leader, or the outcome is unknown. Retry: a repeated `Fill` gets the same lease.
                    if any([caller.keep_waiting(error) for caller in callers]):
                        wait_list.news = True
                        await asyncio.sleep(RETRY_S)
        except Exception as error:
            # Also fail the callers that arrived in the meantime, because no other task would serve them.
            _settle(tuple(wait_list.callers), error)
            raise
        finally:
            wait_list.asking = False
            self._maybe_forget(key, wait_list)
            self._return_if_unused(key)

    def _claimant(self, key: str, callers: tuple[Caller, ...]) -> Caller:
        """Returns the caller for the next `Fill`: the one whose claim matches the current lease, or the first."""
        lease = self._node.machine.inner.store.fill_lease(key)
        if lease is not None and lease.claim:
            for caller in callers:
                if caller.claim == lease.claim:
                    return caller
        return callers[0]

    def _fill_command(self, key: str, caller: Caller) -> Fill:
        # An earlier attempt of this request may have got the lease through another node. Both nodes then share it.
        return Fill(key, self._node.id, caller.lease_ms, self._asker, caller.claim, beside=bool(caller.claim))

    def _lacks_room(self, command: Fill) -> bool:
        machine = self._node.machine
        if not machine.has_state or machine.limits.room is None:
            return False
        return lease_refusal(machine.inner.store, command.key, command.claim or "") is not None

    async def _read_without_lease(
        self, command: Fill, wait_list: WaitList, callers: tuple[Caller, ...], deadline_ms: int
    ) -> None:
        """Gives the callers the value, or rejects them if the key is missing. Raises `RaftError`."""
        result = await propose(self._node, replace(command, lease_ms=0), deadline_ms=deadline_ms)
        if result["hit"]:
            _settle(callers, result)
        elif rejection := lease_refusal(self._node.machine.inner.store, command.key, command.claim or ""):
            _settle(callers, error_of(rejection))
        else:
            # The replica is current now. It has room again, or it has a lease that a caller can get or wait for.
            wait_list.news = True

    def _on_result(
        self, key: str, wait_list: WaitList, callers: tuple[Caller, ...], claim: str, result: FillResult
    ) -> None:
        """Distributes the result of a `Fill` that was proposed with `claim`."""
        if "reason" in result:
            limit = result["limit_value"]
            _settle(callers, refused("quota", f"The limit of {limit} fill leases is reached; retry later."))
            return
        token = result.get("lease")
        if token is None and "filling" not in result:
            _settle(callers, result)
            return
        lease = self._node.machine.inner.store.fill_lease(key)
        if lease is not None:
            result = {**result, "fill": lease.token}
        filling = result
        if token is not None:
            filling = {**result, "filling": True}
            del filling["lease"]
            filling.pop("replayed", None)
            if lease is None or lease.token != token:
                # The lease ended after the `Fill` was applied, so propose another `Fill`.
                wait_list.news = True
            else:
                self._pass_lease(key, token, claim, result, callers)
        elif self._claimant(key, callers).claim != claim:
            # The lease belongs to an earlier attempt of a waiting caller. Propose a `Fill` with that caller's claim.
            wait_list.news = True
        for caller in callers:
            if lease is None or caller.fill in (None, lease.token) or (caller.claim and caller.claim == lease.claim):
                caller.keep_waiting(filling)
            else:
                caller.settle({**filling, "expired": True} if caller.fill in self._expired else filling)

    def _pass_lease(self, key: str, token: int, claim: str, result: FillResult, callers: tuple[Caller, ...]) -> None:
        """Passes the lease to all callers with this claim. If `claim` is empty, only one such caller gets it."""
        given = self._held_leases.get(key)
        if given is None or given.token != token:
            given = HeldLease(token)
        elif not claim:
            return
        is_new = not given.callers
        for caller in callers:
            if caller.claim == claim and caller.settle(result):
                given.callers += 1
                if not claim:
                    break
        if is_new and given.callers:
            self._held_leases[key] = given
            self._to_return.forget(key)
            self.granted += 1

    def _spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = self._background.start("fill", coroutine)
        self._fill_tasks.add(task)
        task.add_done_callback(self._fill_tasks.discard)

    # Events of the state machine

    def _on_lease_granted(self, lease: FillLease) -> None:
        if lease.asker == self._asker:
            # Give the lease back if no caller wants it. The caller may have given up before this grant was applied.
            self._to_return.forget(lease.key)
            self._return_if_unused(lease.key)
        elif lease.grant_index_of(self._asker) is None:
            # Forget the lease. It may have moved to another node, because its client retried there.
            self._to_return.forget(lease.key)
            self._held_leases.pop(lease.key, None)

    def _on_lease_ended(self, key: str) -> None:
        self._held_leases.pop(key, None)
        self._to_return.forget(key)
        wait_list = self._wait_lists.get(key)
        if wait_list is not None:
            self._request_fill(key, wait_list)

    def _on_lease_expired(self, token: int) -> None:
        self._expired[token] = None
        if len(self._expired) > EXPIRED_MAX:
            self._expired.popitem(last=False)

    def _on_restored(self) -> None:
        """Checks all leases and wait lists again after a snapshot was installed, because leases may have ended."""
        leases = {lease.key: lease for lease in self._node.machine.inner.store.fill_leases_of(self._asker)}
        self._held_leases = {
            key: held for key, held in self._held_leases.items() if key in leases and leases[key].token == held.token
        }
        self._to_return.clear()
        for key, wait_list in self._wait_lists.items():
            self._request_fill(key, wait_list)
        for key in leases:
            self._return_if_unused(key)

    def _on_unavailable(self, error: RaftError) -> None:
        """Callers wait through an election, but not for this node's disk or link."""
        if isinstance(error, StorageFailed | LinkBlocked):
            self._fail_all(error)

    def _fail_all(self, why: RaftError) -> None:
        """Fails all waiting callers when the node stops serving."""
        for wait_list in self._wait_lists.values():
            _settle(tuple(wait_list.callers), why)

    async def _finish_fills(self) -> None:
        """Waits for the `Fill` commands in progress and gives back unused leases, before this node stops."""
        if self._fill_tasks:
            await asyncio.wait(tuple(self._fill_tasks))
        await self._to_return.flush()


def _settle(callers: tuple[Caller, ...], result: FillResult | Exception) -> None:
    for caller in callers:
        caller.settle(result)
