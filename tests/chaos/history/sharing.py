"""Checks that the cache served reads with and without sharers. Otherwise a run could pass without testing both."""

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import cycle

from bench.nodes import Nodes
from tests.chaos.checkers import Verdict, listed
from tests.chaos.faults import ask
from tests.chaos.history.cache_clients import CLIENTS
from tests.chaos.history.recording import Recording

#: A node stays a sharer for at least a second, so these samples cannot miss one.
SAMPLE_SECONDS = 0.3
LOCAL = "local hits among the http reads"


class Sharing:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        #: The reads since the latest sample, by protocol, and the local hits among them.
        self._latest: Counter[str] = Counter()
        #: The same counts for the times in which no node was a sharer, and in which all nodes were.
        self._by_sharers: dict[int | None, Counter[str]] = {0: Counter(), len(nodes.ids): Counter()}

    def count_read(self, protocol: str, *, was_local: bool) -> None:
        self._latest[protocol] += 1
        self._latest[LOCAL] += was_local

    async def watch(self, recording: Recording) -> None:
        before, numbers = None, cycle(range(len(self._nodes.ids)))
        while recording.is_running:
            sharers = await self._count_sharers(next(numbers))
            if sharers == before and sharers in self._by_sharers:
                self._by_sharers[sharers] += self._latest
            before, self._latest = sharers, Counter()
            await asyncio.sleep(SAMPLE_SECONDS)

    async def _count_sharers(self, number: int) -> int | None:
        with suppress(TimeoutError):
            async with asyncio.timeout(SAMPLE_SECONDS):
                if lines := await ask(self._nodes, number, "/cache/lines?limit=1"):
                    return len(lines["sharers"])
        return None

    def verdicts(self, *, is_full: bool) -> list[Verdict]:
        """A short run may miss one of the two states."""
        return [
            Verdict(
                all(reads[each] for each in (*CLIENTS, LOCAL)) or (False if is_full else None),
                f"reads with {sharers} sharers: {listed(reads)}",
            )
            for sharers, reads in self._by_sharers.items()
        ]
