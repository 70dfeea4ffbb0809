"""A name server for `common.lookups` that a test can change, stop and delay."""

import asyncio
import socket


class NameServer:
    def __init__(self, **records: list[str]) -> None:
        self.records = records
        #: The name of each lookup.
        self.asked: list[str] = []
        self.is_hanging = self._is_failing = False
        self._healed = asyncio.Event()

    def hang(self) -> None:
        self.is_hanging = True
        self._healed.clear()

    def fail(self) -> None:
        self._is_failing = True

    def heal(self) -> None:
        self.is_hanging = self._is_failing = False
        self._healed.set()

    async def look_up(self, host: str) -> list[str]:
        self.asked.append(host)
        if self.is_hanging:
            await self._healed.wait()
        if self._is_failing:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if host not in self.records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return list(self.records[host])
