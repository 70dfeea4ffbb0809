"""Runs random commands on the lock state machine and on its reference model, and compares them."""

import random

from msgspec.structs import astuple, replace

from mufakat_server.services.base.replicated.versions import DATED_PERIODS_SINCE, KNOWN, MIXED_SLOTS_SINCE
from mufakat_server.services.lock.replicated.commands import (
    Acquire,
    AcquireMany,
    CancelWait,
    CancelWaits,
    DropWaiters,
    ForceRelease,
    Release,
    Renew,
)
from mufakat_server.services.lock.replicated.records import Hold, Waiter
from tests.services.lock.driver import Driver, copied, everything
from tests.services.lock.reference_model import ReferenceLocks


class Comparison:
    """Runs the state machine and the reference model side by side."""

    def __init__(self, swept_max: int = 1_000, *, joins: bool = False, version: int = KNOWN) -> None:
        self.driver = Driver()
        self.driver.joins, self.driver.version = joins, version
        self.twin = ReferenceLocks(swept_max)
        self.twin.mixes_slots = version >= MIXED_SLOTS_SINCE
        self.twin.remembers_dates = version >= DATED_PERIODS_SINCE
        #: Number of steps after which an expired hold or waiter was still unswept.
        self.behind = 0
        #: Number of waiting acquires so far. It also serves as the waiter id.
        self.waits = 0
        self.longest_line = 0
        #: Largest number of commands in one entry.
        self.longest_entry = 0
        #: Largest number of slots of one lock that were in use at once.
        self.most_taken = 0
        #: Number of steps after which the holders of a lock had different values of `slots`.
        self.mixed = 0
        self.deadlocks = 0
        #: The command of the last step.
        self.last: object = None

    def step(self, passed_ms: int, command) -> None:
        self.last = command
        if command == "restore":
            copy = copied(self.driver.machine)
            assert everything(copy) == everything(self.driver.machine)
            self.driver.machine = copy
            return
        if command == "advance":
            self.driver.advance(passed_ms)
            self.twin.advance(self.driver.time_ms)
        elif command == "raise":
            self.step(passed_ms, "advance")
            self.driver.machine.on_raised(self.driver.version, KNOWN)
            self.driver.version = KNOWN
            self.step(0, "restore")
            self.driver.advance(0)
            self.twin.begin_mixing_slots()
            self.twin.remembers_dates = True
        else:
            command = self.last = self.named(command)
            answer = self.driver.apply(command, passed_ms)
            part = self.driver.context.part
            self.longest_entry = max(self.longest_entry, 1 + part)
            assert essence(answer) == self.twin.apply(self.driver.time_ms, command, part)
            self.check_cycle(answer)
        told = [(told.waiter, essence(told.answer)) for _, told in self.driver.events]
        assert told == self.twin.events
        assert [(id, essence(answer)) for id, answer in self.driver.context.decided] == self.twin.decided
        self.check_state()

    def named(self, command):
        """Gives a waiting acquire a sequential id, so that a random `CancelWait` can refer to it."""
        if not isinstance(command, Acquire | AcquireMany) or not command.wait_ms:
            return command
        self.waits += 1
        return replace(command, waiter=str(self.waits))

    def check_cycle(self, answer: dict) -> None:
        cycle = answer.get("cycle", [])
        self.deadlocks += bool(cycle)
        for step, following in zip(cycle, cycle[1:] + cycle[:1], strict=True):
            assert step["held_by"] == following["owner"]

    def check_state(self) -> None:
        records = list(self.driver.machine.snapshot())
        holds = [record for record in records if record[0] == "hold"]
        assert [Hold(*record[1:]) for record in holds] == [
            Hold(**{**hold, "unheard": tuple(hold["unheard"])}) for hold in self.twin.holds
        ]
        places = [Waiter(*record[1:]) for record in records if record[0] == "waiter"]
        line = list({wait["id"]: wait for wait in reversed(self.twin.line)}.values())[::-1]
        assert [(place.id, place.key, place.owner) for place in places] == [
            (wait["id"], wait["key"], wait["owner"]) for wait in line
        ]
        assert [([each._asdict() for each in place.listeners], *astuple(place)[-5:-1]) for place in places] == [
            (wait["requests"], wait["period"], wait["slots"], wait["take"], wait["many"][1:]) for wait in line
        ]
        assert not any(place.period in self.twin.done_periods(place.key) for place in places)
        for _, token, key, _, exclusive, *_ in holds:
            beside = [other for other in holds if other[2] == key and other[1] != token]
            beside = [other for other in beside if other[6] is None or other[6] > self.driver.time_ms]
            assert not (exclusive and beside), "an exclusive hold is alone"
        self.check_slots()
        self.longest_line = max(self.longest_line, len(self.twin.line))
        known = {each["key"] for each in self.twin.holds + self.twin.line}
        assert self.driver.machine.page("", "", 10) == sorted(known)
        kept = {wait["key"] for wait in line if not wait["many"]} - {hold["key"] for hold in self.twin.holds}
        assert all(next(wait for wait in self.twin.line if wait["key"] == key)["many"] for key in kept), (
            "a free lock has waiters only if the first needs several locks"
        )
        self.check_shown()
        dues = [hold["expires_ms"] for hold in self.twin.holds if hold["expires_ms"] is not None]
        dues += [request["deadline_ms"] for wait in line for request in wait["requests"]]
        assert sum(self.driver.machine._tables.boots.values()) == sum(len(wait["requests"]) for wait in line)
        assert self.driver.machine.next_due_ms() == min(dues, default=None)

    def check_slots(self) -> None:
        """Asserts that the holders of a semaphore together do not exceed the `slots` of any of them."""
        for key in {hold["key"] for hold in self.twin.holds}:
            holds = self.twin.on(key)
            assert len(set(map(self.twin.kind, holds))) <= 1
            self.mixed += len({hold["slots"] for hold in holds}) > 1
            taken = sum(hold["take"] for hold in holds)
            assert all(taken <= hold["slots"] for hold in holds if hold["slots"])
            self.most_taken = max(self.most_taken, taken if holds and holds[0]["slots"] else 0)

    def check_shown(self) -> None:
        """Asserts that queries show no expired hold, whether or not it has been swept."""
        machine = self.driver.machine
        live = {hold["key"] for hold in self.twin.holds if not self.twin.has_ended(hold)}
        self.behind += any(map(self.twin.has_ended, self.twin.holds)) or any(map(self.twin.is_late, self.twin.line))
        assert {row["key"] for row in machine.summaries(machine.page("", "", 10))} == live
        for hold in self.twin.holds:
            shown = machine.status(hold["key"])["holders"]
            assert (hold["token"] in [row["token"] for row in shown]) == (not self.twin.has_ended(hold))
            assert machine.status(hold["key"]).get("done_period", "") == self.twin.done_period(hold["key"])
            assert machine.validate(hold["key"], hold["token"])["ok"] == (not self.twin.has_ended(hold))


def essence(answer: dict) -> dict:
    """Reduces a result to the fields that the reference model also returns."""
    if answer.get("ok") is False:
        return {"ok": False, "reason": answer["reason"]}
    if "locks" in answer:
        return {**answer, "locks": [{"ok": True, **row} for row in answer["locks"]]}
    return {name: value for name, value in answer.items() if name not in ("released", "released_count", "dropped")}


def crowded(choose: random.Random, comparison: Comparison, ttls_ms=(None, None, 5, 100)):
    """Returns a random command. Most are waiting acquires, or releases of existing holds."""
    pick = choose.randrange(100)
    key = choose.choice(["k1", "k1", "k2", "k3"])
    owner = choose.choice("abcdef")
    held = comparison.twin.holds
    if pick < 8:
        keys = choose.sample(["k1", "k2", "k3"], choose.choice([2, 2, 3]))
        locks = tuple((key, choose.random() < 0.6) for key in keys)
        boot, wait_ms = choose.choice(["old", "new"]), choose.choice([0, 50, 500, 500])
        return AcquireMany(locks, owner, choose.choice(ttls_ms), wait_ms, "", choose.choice(["node1", "node2"]), boot)
    if pick < 55:
        wait_ms = choose.choice([0, 5, 50, 500, 500])
        node = choose.choice(["node1", "node2"])
        ttl_ms = choose.choice(ttls_ms)
        boot, period = choose.choice(["old", "new"]), choose.choice(["", "", "2026-12-20", "2026-12-20", "am"])
        slots = choose.choice([0, 0, 0, 2, 3, 3])
        take = choose.randint(1, slots or 1)
        exclusive = not slots and choose.random() < 0.4
        return Acquire(key, owner, exclusive, ttl_ms, wait_ms, "", node, boot, period, slots, take)
    if pick < 80 and held:
        hold = choose.choice(held)
        token = choose.choice([None, hold["token"], hold["token"] - 1])
        return Release(hold["key"], hold["owner"], token, choose.random() < 0.3)
    if pick < 88 and held:
        hold = choose.choice(held)
        token = choose.choice([None, hold["token"], hold["token"] - 1])
        return Renew(hold["key"], hold["owner"], choose.choice([1, 20, 200]), token)
    if pick < 94:
        recent = str(choose.randrange(max(1, comparison.waits - 8), comparison.waits + 2))
        waits = [wait for wait in comparison.twin.line if any(each["id"] == recent for each in wait["requests"])] + [
            hold for hold in held if recent in hold["unheard"]
        ]
        if not waits:
            return "advance"
        cancelled = (waits[0]["key"], waits[0]["owner"], recent)
        return choose.choice([CancelWait(*cancelled), CancelWaits((cancelled, cancelled))])
    if pick < 95:
        return ForceRelease(key, choose.choice([None, owner]))
    if pick < 96:
        return DropWaiters("node1", "new")
    return choose.choice(["advance", "restore"])
