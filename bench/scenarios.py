"""Defines the loads that the benchmarks measure.

A scenario is a question and the cases that answer it. It has every combination of the field values that it lists.
Other fields keep the defaults of `Case`. Scenarios may share a case, which is then measured only once.
"""

from dataclasses import dataclass, replace
from itertools import product
from typing import Any

from bench.systems import (
    CONTENDED_LOCK,
    FEW_WRITES,
    FIRST_READ,
    HALF_WRITES,
    LOCK_CYCLE,
    QUEUE_BATCH,
    QUEUE_CYCLE,
    READ,
    REDIS_FEW_WRITES,
    SEND,
    WRITE,
)

OURS = "Mufakat"
#: `bench/native/go.mod` pins these versions.
ETCD, NATS = NATIVE_PEERS = ("etcd 3.7", "NATS 2.15")
REDIS, REPLICATED_REDIS, RABBITMQ = OTHER_PEERS = ("Redis 7.0 alone", "Redis 7.0 with replicas", "RabbitMQ 3.10")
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
    #: The nodes of each Raft group.
    nodes: int = 3
    #: True if each service has its own nodes.
    is_separated: bool = False
    #: True if `bench.native` generates the load, which uses Mufakat's stream. Otherwise `bench.users` does, by HTTP.
    is_native: bool = False
    #: Number of concurrent operations.
    users: int = 64
    value_bytes: int = 100
    #: Operations per second, or 0 for as many as possible. Only `bench.native` keeps a rate.
    rate: int = 0


class Scenario:
    """A set of cases. `values` lists the values for each field of `Case`; the last field varies fastest."""

    def __init__(self, question: str, **values: tuple[Any, ...]) -> None:
        self.question = question
        self.values = values
        self.cases = [Case(**dict(zip(values, each, strict=True))) for each in product(*values.values())]


def beside(*peers: str) -> Scenario:
    return Scenario("How fast are Redis and RabbitMQ?", work=WORKS, users=PEER_USERS, system=(OURS, *peers))


#: The scenarios of the Python generator. `make bench ONLY=name` prints the table of one.
SCENARIOS = {
    "users": Scenario("How do throughput and latency grow with the users?", work=WORKS, users=USERS),
    "value size": Scenario("What do larger values cost?", work=(WRITE, READ), value_bytes=(100, 64_000)),
    "others": beside(*OTHER_PEERS),
}


def _native(work: str, users: int, **fields: int) -> Case:
    return Case(work=work, users=users, is_native=True, **fields)


#: The main comparison, with etcd and NATS.
STREAM_CASES = (
    _native(WRITE, 1), _native(WRITE, 8), _native(WRITE, 256), _native(READ, 64), _native(FIRST_READ, 64),
    _native(FEW_WRITES, 64), _native(HALF_WRITES, 64), _native(LOCK_CYCLE, 1), _native(LOCK_CYCLE, 64),
    _native(CONTENDED_LOCK, 16), _native(SEND, 1), _native(SEND, 256), _native(QUEUE_CYCLE, 64),
)  # fmt: skip
#: All rows of its table. The last stays out of the chart, because one Redis server does not replicate.
PEER_CASES = (*STREAM_CASES, _native(REDIS_FEW_WRITES, 64))
#: Loads that all systems can sustain. The users only limit the operations that are in progress.
FIXED_RATES = [
    _native(WRITE, 256, rate=1_000),
    _native(LOCK_CYCLE, 256, rate=500),
    _native(SEND, 256, rate=1_000),
    _native(QUEUE_CYCLE, 256, rate=200),
]
#: With these values, a long run writes enough for a snapshot.
SUSTAINED = [_native(WRITE, 256, value_bytes=4_000), _native(QUEUE_CYCLE, 256, value_bytes=4_000)]


def of_peer(case: Case) -> Case:
    """Returns the same load for etcd, NATS or Redis, whichever has the operation."""
    if case.work == REDIS_FEW_WRITES:
        return replace(case, system=REDIS)
    return replace(case, system=NATS if case.work in (SEND, QUEUE_CYCLE) else ETCD)


#: In the section `scaling`, a third of the users each write to the cache, take locks and send messages.
ALL_SERVICES = "all services"
#: The processors that each node may use in that section. Nine nodes and their load then fit on two processors.
CPU_QUOTA = 0.15
SCALING_WORKS = (READ, WRITE, ALL_SERVICES)
SCALING_USERS = (10, 100, 1_000)
SCALING_SETUPS = {"1 node": (1, False), "3 nodes": (3, False), "5 nodes": (5, False), "9 nodes, separated": (3, True)}


def scaling_case(setup: str, work: str, users: int) -> Case:
    nodes, is_separated = SCALING_SETUPS[setup]
    return Case(work=work, users=users, nodes=nodes, is_separated=is_separated, is_native=True)
