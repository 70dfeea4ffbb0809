"""Simulated lock clients, and the check of mutual exclusion.

A client certainly holds a lock from the `ok` response until it starts the release or the TTL ends. The TTL is
counted from the time of the request, because the hold cannot have begun earlier. The check requires:

- These intervals never overlap for conflicting owners, and fencing tokens increase.
- At most one hold completes the work of a once-per-period lock.
- The holders of a lock with slots (a semaphore) never have more slots than any of them allows.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from tests.simulation.clients.client import Attempt, Client, NotDone, Unknown
from tests.simulation.harness.plan import certain_us

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

FOR_EVER_US = 10**15
TTLS_S: tuple[float | None, ...] = (0.3, 0.8, 2.0, 5.0)
WAITS_S = (0.0, 0.3, 1.0, 3.0)
#: Interval at which a new once-per-period job becomes due.
ONCE_US = 1_000_000
#: The values of `slots` with which clients request each semaphore.
SLOTS = (2, 3, 3, 4)
#: Wait times for the requests that a client abandons.
LONG_WAITS_S = (1.0, 3.0, 8.0)


@dataclass(slots=True)
class LockRecord:
    """The lock history of all clients in a run."""

    holds: list[Hold] = field(default_factory=list)
    #: Holds that their client will never release, by key and owner. None means that the client knew of the hold. A
    #: list has the attempts of a request whose outcome is unknown.
    lost: dict[tuple[str, str], list[Attempt] | None] = field(default_factory=dict)
    #: Attempts after which the owner did not receive the lock, by key and owner.
    refused: dict[tuple[str, str], list[Attempt]] = field(default_factory=dict)
    #: Keys and owners of non-waiting requests that were reported as not executed and were never retried.
    never: set[tuple[str, str]] = field(default_factory=set)
    #: Owners that take all their locks in one request. They hold nothing while they wait, so they cannot deadlock.
    together: set[str] = field(default_factory=set)
    #: For each once-per-period key, the tokens of the holds that successfully marked the work as done.
    done: dict[str, set[int]] = field(default_factory=dict)
    #: For each semaphore, the known holds as (start in microseconds, end in microseconds, `take`, `slots`).
    shares: dict[str, list[tuple[int, int, int, int]]] = field(default_factory=dict)


@dataclass(slots=True)
class Hold:
    """A hold as its client sees it. Times are microseconds of true simulated time."""

    key: str
    owner: str
    token: int
    exclusive: bool
    asked_us: int
    told_us: int
    #: The client relies on holding the lock until this time.
    until_us: int
    ttl_s: float | None

    def extend(self, asked_us: int, ttl_s: float) -> None:
        self.until_us = max(self.until_us, asked_us + certain_us(ttl_s))


class LockClient(Client):
    """A lock owner that requests one lock at a time and can hold several locks."""

    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        self.held: dict[str, Hold] = {}
        self._lives = 0
        #: Key and owner of each request that ended without a result from the state machine.
        self._interrupted: set[tuple[str, str]] = set()

    async def ask(self, path: str, body: dict[str, Any], **options: Any) -> dict[str, Any]:
        try:
            return await super().ask(path, body, **options)
        except NotDone, Unknown:
            self._interrupted.add((body.get("key", ""), body.get("client_id", "")))
            raise

    @property
    def owner(self) -> str:
        """The current owner name. It changes when the client abandons its holds or a request with an unknown
        outcome."""
        return f"{self.name}.{self._lives}"

    async def act(self) -> None:
        if self.has("does_once"):
            await self._do_once()
            return
        if self.has("shares"):
            await self._share()
            return
        if self.run.plan.key_count > 1 and self.has("takes_all"):
            await self._take_all()
            return
        key = f"lock{self.random.randrange(self.run.plan.key_count)}"
        was_held = key in self.held
        try:
            await self._act_on(key)
        except Unknown:
            # The owner may hold the lock now, and will never release it.
            self.run.locks.lost[key, self.owner] = None if was_held else self.tries
            self._forget()
            raise

    async def _act_on(self, key: str) -> None:
        hold, owner = self.held.get(key), self.owner
        if hold is None:
            try:
                await self._acquire(key)
            finally:
                if key not in self.held:
                    self.run.locks.refused.setdefault((key, owner), []).extend(self.tries)
        elif self.has("forgets"):
            self._forget()
        elif hold.ttl_s is not None and self.random.random() < 0.3:
            await self._renew(hold)
        elif self.random.random() < 0.2:
            await self._validate(hold)
        else:
            if self.has("overstays"):
                await asyncio.sleep(self.random.random() * 3)
            await self._release(hold)

    async def _do_once(self) -> None:
        """Acquires the lock of the current once-per-period job, unless the job is done, and usually marks it as
        done."""
        random, owner = self.random, self.new_key()
        key, wait_s = f"once{self.now_us // ONCE_US}", random.choice(WAITS_S)
        body = {"key": key, "client_id": owner, "ttl": random.choice((0.3, 0.8, 2.0)), "wait": wait_s, "period": "p"}
        told = await self.settle("/lock/acquire", body, wait_s=wait_s, key=self.new_key())
        if not told["ok"]:
            self.world.count(f"once: {told['reason']}")
            return
        await asyncio.sleep(random.random() * 0.3)
        token, is_done = told["token"], random.random() < 0.7
        body = {"key": key, "client_id": owner, "token": token, "done": is_done}
        told = await self.settle("/lock/release", body, key=self.new_key())
        if told["ok"] and is_done:
            self.run.locks.done.setdefault(key, set()).add(token)

    async def _share(self) -> None:
        random, owner = self.random, self.new_key()
        key, slots, ttl_s = f"shared{random.randrange(2)}", random.choice(SLOTS), random.choice((0.3, 0.8, 2.0))
        take = random.randint(1, slots)
        wait_s, asked_us = random.choice(WAITS_S), self.now_us
        body = {"key": key, "client_id": owner, "ttl": ttl_s, "wait": wait_s, "slots": slots, "take": take}
        told = await self.settle("/lock/acquire", body, wait_s=wait_s, key=self.new_key())
        if not told["ok"]:
            return
        told_us = self.now_us
        await asyncio.sleep(random.random() * 0.3)
        until_us = min(self.now_us, asked_us + certain_us(ttl_s))
        self.run.locks.shares.setdefault(key, []).append((told_us, until_us, take, slots))
        self.world.count("slots taken")
        await self.settle("/lock/release", {"key": key, "client_id": owner, "token": told["token"]})

    async def _take_all(self) -> None:
        """Acquires two locks in one request and holds them briefly. Other clients take the same locks one by one."""
        random, owner = self.random, self.new_key()
        keys = random.sample([f"lock{number}" for number in range(self.run.plan.key_count)], 2)
        ttl_s, wait_s, asked_us = random.choice((0.3, 0.8, 2.0)), random.choice(WAITS_S), self.now_us
        body = {"locks": [{"key": key} for key in keys], "client_id": owner, "ttl": ttl_s, "wait": wait_s}
        self.run.locks.together.add(owner)
        told = await self.settle("/lock/acquire_many", body, wait_s=wait_s, key=self.new_key())
        if not told["ok"]:
            self._check_cycle(told)
            return
        if [each["key"] for each in told["locks"]] != keys:
            self.run.fail(f"{owner} asked for {keys}, and was granted {told}")
        until_us = asked_us + certain_us(ttl_s)
        holds = [
            Hold(each["key"], owner, each["token"], True, asked_us, self.now_us, until_us, ttl_s)
            for each in told["locks"]
        ]
        self.run.locks.holds += holds
        self.world.count("several locks granted")
        await asyncio.sleep(random.random() * 0.3)
        for hold in holds:
            hold.until_us = min(hold.until_us, self.now_us)
            await self.settle("/lock/release", {"key": hold.key, "client_id": owner, "token": hold.token})

    def _check_cycle(self, told: dict[str, Any]) -> None:
        for step in told.get("cycle", ()):
            if step["owner"] in self.run.locks.together:
                self.run.fail(f"{step['owner']} takes its locks together, and is part of a deadlock: {told}")

    def leave(self) -> None:
        self._forget()

    def _forget(self) -> None:
        """Abandons all holds and continues under a new owner name."""
        for held in self.held:
            self.run.locks.lost[held, self.owner] = None
        self.held.clear()
        self._lives += 1

    async def _acquire(self, key: str) -> None:
        random = self.random
        if self.has("abandons"):
            await self._wait_and_leave(key)
            return
        if self.has("doubles"):
            await self._acquire_twice(key)
            return
        ttl_s, wait_s = random.choice(TTLS_S), random.choice(WAITS_S)
        if wait_s and random.random() < 0.3:
            # No TTL: if the client disconnects during the wait, the node must undo the grant.
            ttl_s = None
        exclusive = random.random() < 0.8
        body = {"key": key, "client_id": self.owner, "mode": "X" if exclusive else "S"}
        if ttl_s is not None:
            body["ttl"] = ttl_s
        if wait_s:
            body["wait"] = wait_s
        asked_us = self.now_us
        idempotent = self.new_key() if random.random() < 0.7 else None
        if self.has("gives_up"):
            told = await self._ask_once(body, wait_s, idempotent)
        else:
            told = await self.settle("/lock/acquire", body, wait_s=wait_s, key=idempotent)
        if told["ok"]:
            self._on_granted(key, exclusive, asked_us, ttl_s, told)
            if idempotent is not None and self.has("reuses_keys"):
                self.process.start(self._reuse(idempotent, body), f"{self.name} reuses a key")
        else:
            await self._on_refused(key, told)

    async def _ask_once(self, body: dict[str, Any], wait_s: float, idempotent: str | None) -> dict[str, Any]:
        """Sends one attempt without retry. If it was not executed, changes the owner name, so a late grant is
        noticed."""
        self.tries = []
        try:
            return await self.ask("/lock/acquire", body, wait_s=wait_s, key=idempotent)
        except NotDone:
            if not wait_s:
                self.run.locks.never.add((body["key"], self.owner))
            self._forget()
            raise

    async def _wait_and_leave(self, key: str) -> None:
        """Waits for a lock without a TTL and disconnects at a random time. The node must release an undelivered
        grant."""
        random, self.tries = self.random, []
        wait_s, asked_us = random.choice(LONG_WAITS_S), self.now_us
        body = {"key": key, "client_id": self.owner, "wait": wait_s}
        idempotent = self.new_key() if random.random() < 0.5 else None
        leaves_s = wait_s * random.random() ** 2
        told = await self.ask("/lock/acquire", body, wait_s=wait_s, key=idempotent, leaves_s=leaves_s)
        if told["ok"]:
            self._on_granted(key, True, asked_us, None, told)

    async def _acquire_twice(self, key: str) -> None:
        """Sends two concurrent requests and abandons one of them. A grant to the other request must stay valid."""
        random, self.tries = self.random, []
        wait_s, asked_us = random.choice(LONG_WAITS_S), self.now_us
        body = {"key": key, "client_id": self.owner, "wait": wait_s}
        keys = [self.new_key() if random.random() < 0.5 else None for _ in range(2)]
        leaves_s: list[float | None] = [wait_s * random.random() ** 2, None]
        random.shuffle(leaves_s)
        asking = (
            self.ask("/lock/acquire", body, wait_s=wait_s, key=idempotent, leaves_s=each_s)
            for idempotent, each_s in zip(keys, leaves_s, strict=True)
        )
        told = await asyncio.gather(*asking, return_exceptions=True)
        granted = [each for each in told if isinstance(each, dict) and each["ok"]]
        if granted:
            # The lock may have been granted, released for the abandoned request, and granted again to the other.
            self._on_granted(key, True, asked_us, None, max(granted, key=lambda each: each["token"]))
            return
        for each in told:
            if isinstance(each, BaseException) and not isinstance(each, NotDone):
                raise each

    async def _reuse(self, idempotent: str, body: dict[str, Any]) -> None:
        """Reuses an idempotency key for a different request, which the node must reject."""
        other = {"key": body["key"], "client_id": f"{self.name}.other", "ttl": 0.1}
        try:
            told = await self.ask("/lock/acquire", other, key=idempotent)
        except NotDone, Unknown:
            return
        if told.get("reason") != "idempotency_key_reused":
            self.run.fail(f"{idempotent} was used for another request, and answered {told}")

    async def _on_refused(self, key: str, told: dict[str, Any]) -> None:
        """Checks a rejected acquire. Like an operator, force-releases any abandoned hold that has no TTL."""
        if told["reason"] == "deadlock":
            self.world.count("deadlock told")
            self._check_cycle(told)
            # A partitioned node cannot cancel a wait that was granted. That hold can be part of a real cycle.
            cycle = told["cycle"]
            may_hold = len(cycle) > 1 and (cycle[-1]["waits_for_key"], self.owner) in self._interrupted
            if not self.held and not may_hold:
                self.run.fail(f"{self.owner} was told of a deadlock over {key}, and holds nothing: {told}")
        for holder in told.get("holders", ()):
            owner = holder["owner"]
            if (key, owner) in self.run.locks.never:
                self.run.fail(f"{owner} was told that nothing was done, and holds {key} at {self.now_us}")
            if holder["expires_in_s"] is None and self.run.locks.lost.get((key, owner), ()) is None:
                self.world.count("forgotten lock is given back")
                now_us = self.now_us
                for hold in self.run.locks.holds:
                    if hold.key == key and hold.owner == owner:
                        hold.until_us = min(hold.until_us, now_us)
                with suppress(NotDone, Unknown):
                    await self.ask("/lock/force_release", {"key": key, "client_id": owner})

    def _on_granted(
        self, key: str, exclusive: bool, asked_us: int, ttl_s: float | None, told: dict[str, Any]
    ) -> None:
        until_us = FOR_EVER_US if ttl_s is None else asked_us + certain_us(ttl_s)
        hold = Hold(key, self.owner, told["token"], exclusive, asked_us, self.now_us, until_us, ttl_s)
        self.held[key] = hold
        self.run.locks.holds.append(hold)
        self.world.count("lock granted")

    async def _renew(self, hold: Hold) -> None:
        ttl_s, asked_us = self.random.choice(TTLS_S), self.now_us
        # A renewal can shorten the hold. Until the response arrives, only the earlier end is certain.
        until_us, hold.until_us = hold.until_us, min(hold.until_us, asked_us + certain_us(ttl_s))
        named = {"key": hold.key, "client_id": hold.owner, "token": hold.token}
        path, body = ("/lock/renew", named) if hold.token % 3 else ("/lock/renew_many", {"locks": [named]})
        told = await self.settle(path, {**body, "ttl": ttl_s}, key=self.new_key())
        if told["ok"]:
            hold.extend(asked_us, ttl_s)
            self.world.count("lock renewed")
        else:
            self._lost(hold, min(until_us, hold.until_us))

    async def _validate(self, hold: Hold) -> None:
        told = await self.settle("/lock/validate", {"key": hold.key, "token": hold.token})
        if not told["ok"]:
            self._lost(hold, hold.until_us)

    async def _release(self, hold: Hold) -> None:
        until_us, hold.until_us = hold.until_us, min(hold.until_us, self.now_us)
        del self.held[hold.key]
        body = {"key": hold.key, "client_id": hold.owner, "token": hold.token}
        told = await self.settle("/lock/release", body, key=self.new_key() if self.random.random() < 0.5 else None)
        if not told["ok"] and not told.get("replayed"):
            self._lost(hold, until_us, was_given_back=True)

    def _lost(self, hold: Hold, until_us: int, *, was_given_back: bool = False) -> None:
        """Handles a response which reports that the hold has ended. Fails the run if the hold ended too early."""
        if self.now_us < until_us:
            self.run.fail(
                f"{hold.owner} was told at {self.now_us} that it does not hold {hold.key} (token {hold.token}), and "
                f"its ttl had not ended before {until_us}"
            )
        hold.until_us = min(hold.until_us, self.now_us)
        if not was_given_back:
            self.held.pop(hold.key, None)

    def on_repeated(self, path: str, answer: dict[str, Any], again: dict[str, Any]) -> None:
        if path == "/lock/acquire" and answer["ok"] and again["ok"] and answer["token"] != again["token"]:
            self.run.fail(f"one key was told two tokens: {answer['token']} and {again['token']}")


def check_locks(run: Run) -> None:
    """Checks that the responses which the lock clients received are consistent with each other."""
    for key, tokens in run.locks.done.items():
        if len(tokens) > 1:
            run.fail(f"{key} was done {len(tokens)} times, with the tokens {sorted(tokens)}")
    for key, shares in run.locks.shares.items():
        for now_us, *_ in shares:
            held = [(take, slots) for since_us, until_us, take, slots in shares if since_us <= now_us < until_us]
            taken, lowest = sum(take for take, _ in held), min((slots for _, slots in held), default=0)
            if taken > lowest:
                run.fail(f"{taken} of {lowest} slots of {key} were taken at {now_us}")
    by_key: dict[str, list[Hold]] = {}
    for hold in run.locks.holds:
        by_key.setdefault(hold.key, []).append(hold)
    for holds in by_key.values():
        holds.sort(key=lambda each: each.told_us)
        for position, hold in enumerate(holds):
            for later in holds[position + 1 :]:
                _check_pair(run, hold, later)


def _check_pair(run: Run, hold: Hold, later: Hold) -> None:
    is_same = hold.owner == later.owner and hold.token == later.token
    excludes = hold.owner != later.owner and (hold.exclusive or later.exclusive)
    if excludes and hold.until_us > later.told_us and later.until_us > later.told_us:
        run.fail(f"{hold.key} was held by two at {later.told_us}: {hold} and {later}")
    if later.asked_us > hold.told_us and later.token <= hold.token and not is_same:
        run.fail(f"tokens of {hold.key} do not rise: {hold} and then {later}")


class LockProbe(Client):
    def __init__(self, run: Run) -> None:
        super().__init__(run, "locks")

    async def all_take_locks(self) -> bool:
        """Returns True if a lock can be acquired through every node."""
        for node in self.world.nodes:
            self.node = node
            try:
                body = {"key": f"lock of {node}", "client_id": self.name, "ttl": 0.1}
                told = await self.ask("/lock/acquire", body)
            except NotDone, Unknown:
                return False
            if not told["ok"]:
                return False
        return True


async def locks_are_free(run: Run, client: Client) -> bool:
    """Returns True if no lock has a holder or a waiter. Force-releases the holds that `may_be_lost` allows."""
    for number in range(run.plan.key_count):
        key = f"lock{number}"
        try:
            told = await client.ask_get(f"/lock/status?key={key}")
            for holder in told["holders"]:
                if may_be_lost(run, key, holder["owner"]):
                    run.world.count("lock that nobody gives back")
                    await client.ask("/lock/force_release", {"key": key, "client_id": holder["owner"]})
        except NotDone, Unknown:
            return False
        if told["held"] or told["queue_length"]:
            return False
    return True


def may_be_lost(run: Run, key: str, owner: str) -> bool:
    """Returns True if a hold of this owner is allowed to stay forever: the client abandoned the hold, a node wrote
    the grant to a client that had disconnected, or a node died after it received the request."""
    if (key, owner) in run.locks.never:
        return False
    lost = run.locks.lost.get((key, owner), [])
    if lost is None or any(b'"token":' in each.written for each in lost):
        return True
    tries = lost + run.locks.refused.get((key, owner), [])
    return any(at_us >= each.asked_us for each in tries for at_us in run.world.nodes[each.node].deaths_us)
