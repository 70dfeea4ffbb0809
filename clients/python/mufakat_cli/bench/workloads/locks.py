"""Each client acquires and releases its own lock. The release proves that the lock was still held."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from msgspec import Struct

from mufakat._runtime.clock import now_s

from ..generator import OperationFailed
from ..sender import Sender
from .workload import TTL_SECONDS, Doubt, Plan, Workload


class LockResponse(Struct):
    ok: bool
    token: int = 0


@dataclass(slots=True)
class ClientLock:
    #: The name of the lock, and of its owner.
    key: str
    sender: Sender
    #: The last acknowledged fencing token, and when its request was sent.
    token: int = 0
    sent_s: float = 0.0
    #: True until a release of `token` gets a response.
    is_held: bool = False
    #: Whether `token` may have been released, and whether the lock may have been granted with an unknown token.
    release: Doubt = field(default_factory=Doubt)
    acquire: Doubt = field(default_factory=Doubt)

    @property
    def may_be_held(self) -> bool:
        return self.is_held or self.acquire.exists


class LockWorkload(Workload):
    PROBE = ("lock.status", "key")
    VERIFIED = "Each lock was held until its release, and the fencing tokens rose."

    def __init__(self, plan: Plan, senders: Sequence[Sender]) -> None:
        super().__init__(plan, senders)
        self._locks = [ClientLock(f"{plan.prefix}{each}", self._sender_of(each)) for each in range(plan.clients)]

    async def operate(self, client: int) -> None:
        lock = self._locks[client]
        await self._release(lock)
        await self._acquire(lock)
        await self._release(lock)

    async def finish(self) -> None:
        for lock in self._locks:
            await self._release(lock)
        self.is_verified = True
        for lock in self._locks:
            if lock.acquire.exists:
                await lock.sender.ask("lock.release", {"key": lock.key, "client_id": lock.key}, LockResponse)
                lock.acquire = Doubt()

    def leftover(self) -> str:
        count = sum(lock.may_be_held for lock in self._locks)
        return f"Up to {count} locks `{self._plan.prefix}*`. They expire in {TTL_SECONDS} s." if count else ""

    async def _acquire(self, lock: ClientLock) -> None:
        body, sent_s = {"key": lock.key, "client_id": lock.key, "ttl": TTL_SECONDS}, now_s()
        with lock.acquire.during_write():
            response = await lock.sender.ask("lock.acquire", body, LockResponse)
        if not response.ok:
            raise OperationFailed("lock.acquire: Another program holds the lock.")
        self.checks.acknowledged += 1
        if response.token <= lock.token:
            self.checks.add_loss(f"`{lock.key}` got the fencing token {response.token} after {lock.token}.")
        lock.token, lock.sent_s, lock.is_held = response.token, sent_s, True
        lock.release = Doubt()

    async def _release(self, lock: ClientLock) -> None:
        if not lock.is_held:
            return
        body = {"key": lock.key, "client_id": lock.key, "token": lock.token}
        with lock.release.during_write():
            response = await lock.sender.ask("lock.release", body, LockResponse)
        lock.is_held = False
        if response.ok:
            self.checks.acknowledged += 1
        elif not lock.release.exists:
            self.checks.add_missing(lock.sent_s, f"`{lock.key}` was no longer held with the token {lock.token}.")
