"""Defines all scenarios that `make bench` measures.

A scenario is a question and the loads that answer it. It runs every combination of the field values that it lists.
Other fields keep the defaults of `Case`. To measure something new, add a scenario to `SCENARIOS`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from typing import Any

from bench.systems import LOCK_CYCLE, QUEUE_BATCH, QUEUE_CYCLE, READ, WRITE

OURS = "mufakat"
#: The numbers of users with which two systems or two commits are compared.
PEER_USERS = (1, 64)


@dataclass(frozen=True, kw_only=True)
class Case:
    """One load for one system."""

    #: Name of the scenario, or of the other system in `make bench-peers`.
    scenario: str
    #: The operation, as defined in `bench.systems`.
    work: str
    system: str = OURS
    nodes: int = 3
    #: The protocol of Mufakat: "http" or "stream".
    way: str = "http"
    #: The nodes that receive requests: "all", or only the "leader". The first user always asks the leader.
    spread: str = "all"
    #: Number of connections, or of concurrent requests if the protocol is "stream".
    users: int = 64
    value_bytes: int = 100
    #: Number of preloaded keys, messages or locks.
    state: int = 0


class Scenario:
    """A set of cases. `values` lists the values for each field of `Case`; the last field varies fastest."""

    def __init__(self, name: str, question: str, **values: tuple[Any, ...]) -> None:
        self.name = name
        self.question = question
        self.values = values

    def cases(self) -> Iterator[Case]:
        for combination in product(*self.values.values()):
            yield Case(scenario=self.name, **dict(zip(self.values, combination, strict=True)))


SCENARIOS = (
    Scenario(
        "users", "How much do so many users get done, beside handlers that do nothing?",
        work=(LOCK_CYCLE, WRITE, READ, QUEUE_CYCLE, QUEUE_BATCH), users=(10, 100, 1_000),
        system=(OURS, "bare aiohttp"),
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
