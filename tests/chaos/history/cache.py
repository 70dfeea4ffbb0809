"""Programs that read, write, swap and delete a few keys through all protocols."""

from collections import deque
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any

from bench.users import Address
from tests.chaos.history.cache_clients import CLIENTS, CacheClient
from tests.chaos.history.recording import Caller, Operation, Recording, closing, nanoseconds
from tests.chaos.history.sharing import Sharing

KEYS = 4
#: A node that is cut off blocks its writers. So the readers never write, and can meet a stale value there.
READ_PAUSE_SECONDS = 0.004
#: Busy and quiet phases alternate. Frequent writes make the reads miss, so the nodes become sharers.
PHASE_SECONDS = 15
BUSY_PAUSE_SECONDS, QUIET_PAUSE_SECONDS = 0.03, 2.0
#: A quiet phase has no deletions, because all reads of an absent key need the leader.
BUSY_KINDS, QUIET_KINDS = (*["write", "swap"] * 5, "delete"), ("write", "swap")


class CachePrograms:
    def __init__(self, recording: Recording, addresses: Mapping[str, Sequence[Address]], sharing: Sharing) -> None:
        self._recording = recording
        self._addresses = addresses
        self._sharing = sharing
        self._keys: set[str] = set()
        #: The readers follow the writers, so that a new key is not absent for long.
        self._changed = deque([self._key()], maxlen=2 * KEYS)

    def programs(self) -> list[Coroutine[Any, Any, None]]:
        """Each protocol has a reader and a writer that start at each node."""
        return [
            program(protocol, [*addresses[first:], *addresses[:first]])
            for protocol, addresses in self._addresses.items()
            for first in range(len(addresses))
            for program in (self._keep_reading, self._keep_writing)
        ]

    async def finish(self) -> None:
        """Reads every key again, because its last value must have survived all later faults."""
        caller = Caller(self._recording, "library")
        async with closing(CLIENTS["library"](self._addresses["library"])) as client:
            for key in sorted(self._keys):
                read = await self._read(caller, client, key)
                assert read.outcome == "ok", f"the last read of {key} has failed"

    def _key(self) -> str:
        self._keys.add(key := self._recording.name("key", KEYS))
        return key

    async def _keep_reading(self, protocol: str, addresses: Sequence[Address]) -> None:
        caller = Caller(self._recording, protocol)
        async with closing(CLIENTS[protocol](addresses)) as client:
            while self._recording.is_running:
                await self._read(caller, client, self._recording.chance.choice(self._changed))
                await self._recording.pause(READ_PAUSE_SECONDS)

    async def _keep_writing(self, protocol: str, addresses: Sequence[Address]) -> None:
        recording, caller = self._recording, Caller(self._recording, protocol)
        async with closing(CLIENTS[protocol](addresses)) as client:
            while recording.is_running:
                is_busy = recording.now_ns // nanoseconds(PHASE_SECONDS) % 2 == 0
                key, kind = self._key(), recording.chance.choice(BUSY_KINDS if is_busy else QUIET_KINDS)
                await self._change(caller, client, Operation("cache", key, kind))
                self._changed.append(key)
                await recording.pause(BUSY_PAUSE_SECONDS if is_busy else QUIET_PAUSE_SECONDS)

    async def _read(self, caller: Caller, client: CacheClient, key: str) -> Operation:
        async with caller.call(read := Operation("cache", key, "read")):
            await client.read(read)
            self._sharing.count_read(read.protocol, was_local=client.was_local)
        return read

    async def _change(self, caller: Caller, client: CacheClient, change: Operation) -> None:
        if change.kind == "delete":
            async with caller.call(change):
                await client.delete(change)
            return
        change.value = self._recording.new_value()
        if change.kind == "write":
            async with caller.call(change):
                await client.write(change)
        elif (read := await self._read(caller, client, change.name)).outcome == "ok":
            change.expected = read.value
            async with caller.call(change):
                await client.swap(change, read.version)
