"""Implements `AcquireMany`, which grants several locks to one owner atomically.

Each lock has a wait list. A request that must wait joins the lists of all its locks in one log entry. Any two such
requests are therefore in the same order in every list, so they cannot deadlock with each other. The lists are in
order of arrival, unless another order avoids a deadlock. A request is granted when it is first in every list and
conflicts with no current holder. The owner then has one *hold* (a granted lock) per key, and renews and releases
each hold separately. Cancelling the request ends all its holds.
"""

from mufakat_server.raft.state_machine import ApplyContext

from .commands import AcquireMany
from .queries import Answer
from .records import Hold, Waiter
from .wait_lists import OUTCOME_TOPIC, WaitOutcome, granted_all
from .waiters import Waiters, new_waiter, refuse_deadlock

OWN_LOCK = "You hold one of these locks yourself; release it before you ask for several."


class MultiLock(Waiters):
    """The part of `LockMachine` that applies `AcquireMany`."""

    def _acquire_many(self, context: ApplyContext, command: AcquireMany) -> Answer:
        self._give_up_other_place(context, command)
        tables, asked = self._tables, new_waiter(context, command)
        waiters = asked.per_key()
        for each in waiters:
            # Remove expired holds and waiters. This can change other locks, so do it for all keys before any check.
            self._lock(context, each.key)
        locks = [tables.locks.get(each.key) for each in waiters]
        held = [self._hold_in(lock, asked.owner) for lock in locks if lock is not None]
        holds = [hold for hold in held if hold is not None]
        if len(holds) == len(waiters) and all(map(_covers, holds, waiters)):
            return self._ask_again_all(context, holds, command)
        if holds or any(
            lock is not None and (self._is_waited_for(context, lock, each) or not lock.admits(each))
            for lock, each in zip(locks, waiters, strict=True)
        ):
            if command.wait_ms <= 0:
                refusal = self.refusal_of_all("locked", asked.wanted)
                return {**refusal, "key": holds[0].key, "detail": OWN_LOCK} if holds else refusal
            return self._wait_for_all(context, command, asked, holds)
        if any(lock is not None and lock.holder_count >= self._limit["holders_per_key_max"] for lock in locks):
            return self._full("quota", "holders_per_key_max")
        if tables.hold_count + len(waiters) > self._limit["holds_max"]:
            return self._full("quota", "holds_max")
        if tables.bytes >= self._limit["bytes_max"]:
            return self._full("quota", "bytes_max")
        waiter = command.waiter
        answer = self._hold_all(context, asked, (waiter,) if waiter else ())
        if waiter:
            context.events.append((OUTCOME_TOPIC, WaitOutcome(waiter, command.key, command.owner, answer)))
        return answer

    def _wait_for_all(self, context: ApplyContext, command: AcquireMany, asked: Waiter, holds: list[Hold]) -> Answer:
        """Adds the request to all its wait lists, or rejects it as a deadlock. It is a deadlock if the owner holds
        one of the locks, or already waits for one of them in a different request (other locks or other modes)."""
        for each in asked.per_key():
            waiter = self._live_waiter(context, each.key, each.owner)
            if waiter is not None and self._is_same(waiter, asked):
                return self._join(context, command, self._tables.waiters[waiter.id])
            if waiter is not None or any(hold.key == each.key for hold in holds):
                return refuse_deadlock(context, [each])
        return self._add_waiter(context, asked)

    def _ask_again_all(self, context: ApplyContext, holds: list[Hold], command: AcquireMany) -> Answer:
        answers = [self._ask_again(context, hold, command) for hold in holds]
        answer = granted_all([self._tables.holds[hold.token] for hold in holds])
        return {**answer, "waiter": answers[0]["waiter"]} if "waiter" in answers[0] else answer

    def _repeat_many(self, context: ApplyContext, command: AcquireMany, stored: Answer) -> Answer | None:
        """Returns the result for a retried `AcquireMany`, whose first result was `stored`.

        Returns None if the command must run again. Returns `not_held` if a granted lock was released or has expired.
        """
        asked = new_waiter(context, command)
        if stored.get("waiting"):
            waiter = self._live_waiter(context, command.key, command.owner)
            if waiter is None or not self._is_same(waiter, asked):
                return None
            return self._join(context, command, self._tables.waiters[waiter.id])
        if not stored["ok"]:
            is_taken = stored["reason"] in ("locked", "timeout")
            return self.refusal_of_all(stored["reason"], asked.wanted) if is_taken else stored
        found = [self._tables.holds.get(row["token"]) for row in stored["locks"]]
        holds = [hold for hold in found if hold is not None and not self._tables.has_expired(hold)]
        if len(holds) < len(found):
            return {"ok": False, "reason": "not_held"}
        for position, hold in enumerate(holds):
            if hold.unheard and command.waiter not in hold.unheard:
                unheard = self._unheard_with(hold, command.waiter)
                holds[position] = self._tables.change_hold(hold, expires_ms=hold.expires_ms, unheard=unheard)
        return granted_all(holds)

    def _is_same(self, waiter: Waiter, asked: Waiter) -> bool:
        """Returns True if the existing waiter and the request want the same locks in the same modes."""
        return set(self._tables.waiters[waiter.id].wanted) == set(asked.wanted)


def _covers(hold: Hold, asked: Waiter) -> bool:
    return hold.exclusive or not (asked.exclusive or hold.slots)
