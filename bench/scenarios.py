"""Defines all scenarios that `make bench` measures.

A scenario is a question and the loads that answer it. It runs every combination of the field values that it lists.
Other fields keep the defaults of `Case`. To measure something new, add a scenario to `SCENARIOS`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from typing import Any

from bench.systems import LOCK_CYCLE, QUEUE_BATCH, QUEUE_CYCLE, READ, WRITE


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One load. `bench.results.Point` documents the fields."""

    scenario: str
    work: str
    system: str = "mufakat"
    nodes: int = 3
    way: str = "http"
    spread: str = "all"
    users: int = 64
    #: 1 means a closed loop. A lower value means an open loop at that fraction of the preceding closed-loop rate.
    load: float = 1.0
    value_bytes: int = 100
    state: int = 0


class Scenario:
    """A set of cases. `values` lists the values for each field of `Case`; the last field varies fastest."""

    def __init__(self, name: str, question: str, **values: tuple[Any, ...]) -> None:
        self.name = name
        self.question = question
        #: The fields that vary between the cases.
        self.fields = tuple(values)
        self._values = values

    def cases(self) -> Iterator[Case]:
        for combination in product(*self._values.values()):
            yield Case(scenario=self.name, **dict(zip(self.fields, combination, strict=True)))


SCENARIOS = (
    Scenario(
        "users", "How much do so many users get done, beside handlers that do nothing?",
        work=(LOCK_CYCLE, WRITE, READ, QUEUE_CYCLE, QUEUE_BATCH), users=(10, 100, 1_000),
        system=("mufakat", "bare aiohttp"),
    ),
    Scenario(
        "load", "How long does work take below the highest rate, if clients do not wait for each other?",
        work=(LOCK_CYCLE, WRITE, QUEUE_CYCLE), users=(256,), load=(1.0, 0.25, 0.5, 0.75),
    ),
    Scenario("nodes", "What do more nodes cost, and what do they bring?",
        nodes=(1, 3, 5), work=(LOCK_CYCLE, WRITE, READ)),
    Scenario("spread", "Does it matter which node one asks?",
        work=(LOCK_CYCLE, WRITE, READ, QUEUE_CYCLE), spread=("leader", "all")),
    Scenario("way", "What does the stream save?",
        work=(LOCK_CYCLE, WRITE, READ, QUEUE_CYCLE), users=(1, 32, 512), way=("http", "stream")),
    Scenario("value size", "What do larger values cost?",
        work=(WRITE, READ), value_bytes=(100, 1_000, 16_000, 64_000)),
    Scenario("state", "Does it become slower with what it holds already: locks, keys, messages?",
        work=(LOCK_CYCLE, WRITE, QUEUE_CYCLE), state=(1_000, 10_000, 100_000, 1_000_000)),
)  # fmt: skip
