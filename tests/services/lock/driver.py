"""Test driver and helpers for the lock state machine."""

from itertools import count

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, CancelWait, DropWaiters, Release
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.lock.replicated.outcomes import OUTCOME_TOPIC, WaitOutcome
from tests.helpers import eventually
from tests.services.cluster import Cluster
from tests.services.log import Log, MachineLog


class Driver(MachineLog):
    """Applies lock commands through short helper methods."""

    def __init__(self, machine: LockMachine | None = None) -> None:
        super().__init__(machine if machine is not None else LockMachine())
        self._waiter_numbers = count(1)
        self.version = KNOWN

    def entry(self, after_ms: int = 0) -> ApplyContext:
        context = super().entry(after_ms)
        context.version = self.version
        return context

    @property
    def events(self) -> list[tuple[str, WaitOutcome]]:
        """The notifications that the last entry sent to waiting requests."""
        return [event for event in self.context.events if event[0] == OUTCOME_TOPIC]

    def advance(self, after_ms: int) -> list[tuple[str, WaitOutcome]]:
        super().advance(after_ms)
        return self.events

    def acquire(
        self,
        owner: str,
        mode: str = "X",
        *,
        key: str = "k",
        ttl_ms: int | None = None,
        wait_ms: int = 0,
        waiter: str | None = None,
        node: str = "node1",
        boot: str = "boot1",
        period: str = "",
        slots: int = 0,
        take: int = 1,
    ) -> dict:
        if waiter is None:
            waiter = f"w-{owner}-{next(self._waiter_numbers)}" if wait_ms else ""
        return self.apply(Acquire(key, owner, mode == "X", ttl_ms, wait_ms, waiter, node, boot, period, slots, take))

    def acquire_many(self, owner: str, keys: str, *, ttl_ms: int | None = None, wait_ms: int = 0) -> dict:
        """Acquires one lock per letter of `keys`, where upper case means exclusive. The waiter id is `owner`."""
        locks = tuple((key.lower(), key.isupper()) for key in keys)
        return self.apply(AcquireMany(locks, owner, ttl_ms, wait_ms, owner if wait_ms else "", "node1", "boot1"))

    def wait(self, owner: str, mode: str = "X", *, waiter: str | None = None, wait_ms: int = 60_000, **more):
        """Acquires a lock and asserts that the request has to wait. The waiter id defaults to `owner`."""
        answer = self.acquire(owner, mode, wait_ms=wait_ms, waiter=waiter or owner, **more)
        assert answer["waiting"] is True

    def release(self, owner: str, key: str = "k", *, done: bool = False) -> dict:
        return self.apply(Release(key, owner, done=done))

    def cancel(self, owner: str, waiter: str, key: str = "k") -> dict:
        return self.apply(CancelWait(key, owner, waiter))

    def drop_waiters(self, node: str, boot_kept: str = "") -> dict:
        return self.apply(DropWaiters(node, boot_kept))

    def line(self, key: str = "k") -> list[str]:
        return [waiter["owner"] for waiter in self.machine.status(key)["waiters"]]

    def held_by(self, owner: str) -> list[str]:
        keys = self.machine.page("", "", 100)
        return [key for key in keys if owner in [each["owner"] for each in self.machine.status(key)["holders"]]]

    def told(self) -> dict[str, dict]:
        """Returns the notifications of the last entry by waiter id."""
        return {told.waiter: told.answer for _, told in self.events}


def copied(machine: LockMachine) -> LockMachine:
    """Returns a state machine restored from a snapshot of `machine`."""
    copy = LockMachine()
    copy.restore(list(record) for record in machine.snapshot())
    return copy


def everything(machine: LockMachine) -> tuple:
    """Returns all state on which replicas must agree."""
    return (
        list(machine.snapshot()),
        machine.next_due_ms(),
        machine.statistics(),
        machine.used(),
        [machine.status(key) for key in machine.page("", "", 1 << 30)],
    )


class LockLog(Log):
    """A lock log that also stores the results of idempotency keys."""

    def __init__(self) -> None:
        super().__init__("lock")

    def holders(self) -> list[str]:
        return [held["owner"] for held in self.machine.inner.status("k")["holders"]]


async def in_line(cluster: Cluster, count: int, key: str = "k") -> None:
    await eventually(lambda: cluster.machine.status(key)["queue_length"] == count)
