"""A protocol that records the events of a simulated connection."""

import asyncio
from collections.abc import Callable
from typing import Any


class Recorder(asyncio.Protocol):
    """Records the data and the events that it receives from its transport."""

    def __init__(self, *, keeps_open: bool = False) -> None:
        self.told: list[Any] = []
        self.received = bytearray()
        self.transport: Any = None
        self.lost: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self.news = asyncio.Event()
        self._keeps_open = keeps_open

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        self._note("made")

    def data_received(self, data: bytes) -> None:
        assert data and isinstance(data, bytes)
        self.received += data
        self.news.set()

    def eof_received(self) -> bool:
        self._note("eof")
        return self._keeps_open

    def pause_writing(self) -> None:
        self._note("pause")

    def resume_writing(self) -> None:
        self._note("resume")

    def connection_lost(self, error: BaseException | None) -> None:
        self._note("lost")
        self.lost.set_result(error)

    async def until(self, holds: Callable[[], bool]) -> None:
        while not holds():
            self.news.clear()
            await self.news.wait()

    def _note(self, word: str) -> None:
        self.told.append(word)
        self.news.set()
