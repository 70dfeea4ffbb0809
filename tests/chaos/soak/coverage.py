"""Checks that the load and the faults have the intended effects. Otherwise a run could pass without testing them."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from typing import Any

from bench.nodes import Nodes
from tests.chaos.checkers import Verdict
from tests.chaos.faults import Injected, ask
from tests.chaos.soak.schedule import SICKNESSES, SURVIVOR

PAUSE_SECONDS = 1


class Coverage:
    def __init__(self, nodes: Nodes, *, is_full: bool) -> None:
        self._nodes = nodes
        #: The verdict for an effect that did not occur. A short run, or a single protocol, may miss one.
        self.if_missing = False if is_full else None
        #: The number of samples with each cause of a sickness, and with each number of sharers.
        self._causes: Counter[str] = Counter()
        self._sharers: Counter[int] = Counter()

    async def watch(self, until: asyncio.Future[Any]) -> None:
        while not until.done():
            if status := await ask(self._nodes, SURVIVOR, "/status"):
                self._causes.update({each["cause"] for each in status["sick"].values()})
            if lines := await ask(self._nodes, SURVIVOR, "/cache/lines?limit=1"):
                self._sharers[len(lines["sharers"])] += 1
            await asyncio.sleep(PAUSE_SECONDS)

    def sharing(self) -> Verdict:
        """Reads must take both paths: that of a sharer, and that of another node."""
        share = sum(self._sharers.elements()) / (len(self._nodes.ids) * self._sharers.total() or 1)
        return Verdict(0 < share < 1 or self.if_missing, f"a node was a sharer in {share:.0%} of the samples")

    def sicknesses(self, faults: Sequence[Injected]) -> list[Verdict]:
        injected = {each.kind for each in faults}
        return [
            Verdict(self._causes[cause] > 0 or self.if_missing, f"{kind}: reported in {self._causes[cause]} samples")
            for kind, cause in SICKNESSES.items()
            if kind in injected
        ]
