"""Clients that watch a key prefix of the cache and reconnect to random nodes.

A connection ends when it breaks, when it is silent for too long, or when the watcher closes it. The watcher then
reconnects, usually with the id of its last event. `tests.simulation.checkers.cache_checker` checks the received
events.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

from mufakat_server.services.simulation.world import CLIENT_PORT
from tests.simulation.checkers.cache_history import Watch, WatchEvent
from tests.simulation.clients.client import PATIENCE_S, RETRY_S, Client
from tests.simulation.clients.http_connection import ConnectionClosed, Wire

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

PREFIXES = ("", "", "key", "tagged", "key0.")
#: Choices for how long a watcher stays connected and tolerates silence. Nodes send a heartbeat after 10 s.
STAYS_S = (0.5, 5.0, 30.0)
SILENCE_S, SILENCE_HEALED_S = (1.0, 12.0, 12.0), 3.0
#: Probability that a watcher stops reading after an event, and the longest such pause.
SLOW, SLOW_S = 0.02, 1.0
#: Probability that a watcher reconnects without the id of its last event.
ANEW = 0.1
#: Phases of a run in which watchers no longer reconnect.
LATE = frozenset({"equal", "stopped", "judged"})


class Watcher(Client):
    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        self.watch = Watch(name, self.random.choice(PREFIXES))
        run.caches.watches.append(self.watch)
        #: Id of the last event received. The watcher resumes from it.
        self._last_id = ""

    async def _run(self) -> None:
        while self.run.phase not in LATE:
            try:
                await self._watch_once()
            except OSError, ConnectionClosed:
                self.world.count("cache: a watcher's stream broke")
            self.watch.is_current = False
            await asyncio.sleep(self.random.uniform(*RETRY_S))

    async def _watch_once(self) -> None:
        """Watches over one connection. Raises `OSError` (including `TimeoutError`) or `ConnectionClosed` if it
        breaks."""
        node = self.world.nodes[self.any_node()]
        if self._last_id and self.random.random() < ANEW:
            self._last_id = ""
        if not self._last_id:
            self.watch.last.clear()
            self.watch.told.append(WatchEvent("lost", self.now_us))
        async with asyncio.timeout(PATIENCE_S):
            wire = await Wire.connect(node.host.address, CLIENT_PORT)
        try:
            headers = {"Last-Event-ID": self._last_id} if self._last_id else {}
            async with asyncio.timeout(PATIENCE_S):
                answer = await wire.get(f"/cache/watch?prefix={self.watch.prefix}", headers)
            self.world.count(f"cache: watch {answer.status}")
            if answer.status == 200:
                await self._follow(wire)
        finally:
            wire.abort()

    async def _follow(self, wire: Wire) -> None:
        """Reads events until the stream ends, is silent for too long, or the watcher decides to disconnect."""
        random, name = self.random, ""
        until_us = self.now_us + round(random.choice(STAYS_S) * 1_000_000)
        async with aclosing(wire.events()) as events:
            while self.now_us < until_us or self.run.healed_us is not None:
                silence_s = random.choice(SILENCE_S) if self.run.healed_us is None else SILENCE_HEALED_S
                async with asyncio.timeout(silence_s):
                    event = await anext(events, None)
                if event is None:
                    break
                if event[1]:
                    name = event[1]
                    self._on_event(*event)
                if random.random() < SLOW and self.run.healed_us is None:
                    self.world.count("cache: a watcher reads late")
                    wire.transport.pause_reading()
                    await asyncio.sleep(random.random() * SLOW_S)
                    wire.transport.resume_reading()
            else:
                return
        if name != "end":
            self.run.fail(f"{self.name}: a stream ended behind {name!r}, and its end was not told")

    def _on_event(self, told_id: str, name: str, data: dict[str, Any]) -> None:
        watch, position = self.watch, (0, 0)
        if name != "end":
            self._last_id = told_id
            index, _, number = told_id.partition("-")
            position = int(index), int(number)
        known = {field: data[field] for field in ("key", "version", "previous_version", "reason") if field in data}
        watch.told.append(WatchEvent(name, self.now_us, position, **known))
        self.world.count(f"cache: told {name} {data.get('reason', '')}")
        if name == "ready":
            watch.is_current = True
        elif name == "gap":
            watch.last.clear()
        elif name != "end":
            watch.last[data["key"]] = data["version"]
