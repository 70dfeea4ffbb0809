"""Defines the loads that the load generator measures.

A scenario is a question and the cases that answer it. It has every combination of the field values that it lists.
Other fields keep the defaults of `Case`. Scenarios may share a case, which is then measured only once.
"""

from dataclasses import dataclass
from itertools import product
from typing import Any

from bench.systems import LOCK_CYCLE, QUEUE_BATCH, QUEUE_CYCLE, READ, WRITE

OURS = "Mufakat"
ETCD, REDIS, REPLICATED_REDIS, RABBITMQ = PEERS = (
    "etcd 3.5", "Redis 7.0 alone", "Redis 7.0 with replicas", "RabbitMQ 3.10",
)  # fmt: skip
#: The numbers of users with which two systems or two commits are compared.
PEER_USERS = (1, 64)
USERS = (1, 8, 64, 512)
SINGLE_WORKS = (WRITE, READ, LOCK_CYCLE, QUEUE_CYCLE)
WORKS = (*SINGLE_WORKS, QUEUE_BATCH)


@dataclass(frozen=True, kw_only=True)
class Case:
    """One load for one system."""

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

    def __init__(self, question: str, *, rounds: int = 5, **values: tuple[Any, ...]) -> None:
        self.question = question
        self.rounds = rounds
        self.values = values
        self.cases = [Case(**dict(zip(values, each, strict=True))) for each in product(*values.values())]


def beside(*peers: str) -> Scenario:
    return Scenario("How fast are other systems?", work=WORKS, users=PEER_USERS, system=(OURS, *peers))


#: The scenarios of docs/performance.md.
REPORTED = {
    "users": Scenario("How do throughput and latency grow with the users?", work=WORKS, users=USERS),
    "nodes": Scenario("What do more nodes cost?", work=SINGLE_WORKS, nodes=(1, 3, 5)),
    "way": Scenario("What does the stream save?", work=SINGLE_WORKS, users=USERS[-1:], way=("http", "stream")),
    "value size": Scenario("What do larger values cost?", work=(WRITE, READ), value_bytes=(100, 64_000)),
    "peers": beside(*PEERS),
}
SCENARIOS = {
    **REPORTED,
    "spread": Scenario("Does it matter which node a client asks?", work=SINGLE_WORKS, spread=("leader", "all")),
    # Each round would preload the data again, which takes minutes.
    "state": Scenario(
        "Do stored locks, keys and messages slow a cluster down?", rounds=1,
        work=(LOCK_CYCLE, WRITE, QUEUE_CYCLE), state=(1_000, 10_000, 100_000, 1_000_000),
    ),
}  # fmt: skip
