"""Each client writes and reads its own key.

Every write has the condition that the key still has the last known version. So each write verifies the previous one,
and a delayed write cannot replace a newer value. All values have one size, so only a key's first write needs room.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count
from math import inf

from msgspec import Struct

from mufakat import VersionMismatch
from mufakat._runtime.clock import now_s

from ...errors import CommandFailed
from ..generator import OperationFailed
from ..room import RUN_SHARE_MAX, START_SHARE_MAX, check_room
from ..sender import Sender
from .workload import TTL_SECONDS, Doubt, Plan, Workload

#: A key is created only if the room was checked within this time.
ROOM_AGE_SECONDS_MAX = 3.0


class Written(Struct):
    version: int


class Read(Struct):
    hit: bool
    val: object = None
    version: int | None = None


class Deleted(Struct):
    ok: bool


@dataclass(slots=True)
class ClientKey:
    name: str
    sender: Sender
    #: The last known version. 0 means that the key is absent.
    version: int = 0
    #: The value that the key should have at `version`. None if it is unknown, as after a write without a response.
    value: str | None = None
    #: When the last acknowledged write was sent, or the start if none is acknowledged.
    sent_s: float = field(default_factory=now_s)
    write: Doubt = field(default_factory=Doubt)

    @property
    def may_exist(self) -> bool:
        return self.version > 0 or self.write.exists


class CacheWorkload(Workload):
    PROBE = ("cache.get", "key")
    VERIFIED = "No key was older than its last write."

    def __init__(self, plan: Plan, senders: Sequence[Sender]) -> None:
        super().__init__(plan, senders)
        self._keys = [ClientKey(f"{plan.prefix}{each}", self._sender_of(each)) for each in range(plan.clients)]
        self._numbers = count()
        self._room_checked_s = -inf
        #: Set if a key has vanished from a cache that is too full. The key must not be created again.
        self._no_room: CommandFailed | None = None

    async def check_room(self, *, is_running: bool) -> None:
        began_s = now_s()
        await check_room(
            self._senders[0],
            lines=sum(not key.version for key in self._keys),
            line_bytes=4 * len(self._keys[-1].name) + self._plan.size,
            share_max=RUN_SHARE_MAX if is_running else START_SHARE_MAX,
        )
        self._room_checked_s = began_s

    async def operate(self, client: int) -> None:
        key = self._keys[client]
        if self._no_room is not None:
            raise self._no_room
        if not key.version and now_s() - self._room_checked_s > ROOM_AGE_SECONDS_MAX:
            await self.check_room(is_running=True)
        await self._put(key)
        await self._get(key)

    async def finish(self) -> None:
        if not self.is_verified:
            for key in self._keys:
                if key.version:
                    await self._get(key)
            self.is_verified = True
        for key in self._keys:
            if key.may_exist:
                await key.sender.ask("cache.delete", {"key": key.name}, Deleted)
                key.version, key.write = 0, Doubt()

    def leftover(self) -> str:
        count = sum(key.may_exist for key in self._keys)
        return f"Up to {count} keys `{self._plan.prefix}*`. They expire in {TTL_SECONDS} s." if count else ""

    async def _put(self, key: ClientKey) -> None:
        value, sent_s = self._plan.payload(next(self._numbers)), now_s()
        # As copies, the values do not use the share of protected keys.
        body = {"key": key.name, "val": value, "ttl": TTL_SECONDS, "if_version": key.version, "evictable": True}
        try:
            with key.write.during_write():
                response = await key.sender.ask("cache.put", body, Written)
        except VersionMismatch as mismatch:
            await self._observe(key, mismatch.version)
            raise OperationFailed("cache.put: The key had another version, as after an unknown outcome.") from None
        self.checks.acknowledged += 1
        key.version, key.value, key.sent_s = response.version, value, sent_s

    async def _get(self, key: ClientKey) -> None:
        response = await key.sender.ask("cache.get", {"key": key.name}, Read)
        version = (response.version or 0) if response.hit else 0
        if version == key.version and key.value not in (None, response.val):
            self.checks.add_loss(f"`{key.name}` did not have the value that was written as version {version}.")
            key.value = None
        await self._observe(key, version)

    async def _observe(self, key: ClientKey, version: int) -> None:
        """Checks the version that the cluster reports, and continues from it."""
        if version == key.version:
            return
        if not version and await self._is_full():
            self.checks.expired += 1
        elif not version:
            self.checks.add_missing(key.sent_s, f"`{key.name}` was missing after version {key.version}.")
        elif version < key.version:
            self.checks.add_loss(f"`{key.name}` had version {version} after version {key.version}.")
        # After a stale read, the key may still exist. The cleanup must delete it in any case.
        key.version, key.value, key.write.exists = version, None, True

    async def _is_full(self) -> bool:
        """Returns True if other programs have filled the cache, so that it may have evicted a key."""
        try:
            await self.check_room(is_running=True)
        except CommandFailed as error:
            self._no_room = error
        return self._no_room is not None
