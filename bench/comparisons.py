"""Defines the systems and workloads that `make bench-peers` compares with Mufakat.

To add a comparison, add a `Row` to a `Peer`, or add a new `Peer`.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from bench.systems import LOCK_ACQUIRE, LOCK_CYCLE, QUEUE_BATCH, QUEUE_CYCLE, QUEUE_PUT, READ, WRITE, System
from bench.systems.baseline import Floor
from bench.systems.etcd import Etcd
from bench.systems.moto import Moto
from bench.systems.nats import Nats
from bench.systems.rabbitmq import RabbitMQ
from bench.systems.redis import Redis


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One comparison. It compares latency if there is one user, and throughput otherwise."""

    #: Unique name, stored in `Point.scenario`.
    name: str
    ours: str
    theirs: str
    users: int = 64
    value_bytes: int = 100
    spread: str = "all"
    #: Target ratio, or empty if there is no target.
    aim: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """Another system that Mufakat is compared with."""

    system: System
    #: Protocol used for the other system.
    way: str
    #: Protocol used for Mufakat.
    our_way: str = "http"
    #: If true and the system is not installed, only Mufakat is measured.
    is_optional: bool = False
    #: Rows for the project's performance targets.
    aims: Sequence[Row] = ()
    #: Operations that both systems support, each with its loads as (users, value size in bytes).
    same: Mapping[str, Sequence[tuple[int, int]]]

    def rows(self) -> Iterator[Row]:
        yield from self.aims
        for work, loads in self.same.items():
            for users, value_bytes in loads:
                name = f"{work} beside {self.system.name}: {users:,} x {value_bytes:,} bytes"
                yield Row(name=name, ours=work, theirs=work, users=users, value_bytes=value_bytes)


FLOOR = Peer(
    system=Floor(),
    way="http",
    aims=(
        Row(name="acquires beside a bare aiohttp handler", aim="at least 0.55", ours=LOCK_ACQUIRE, theirs=WRITE),
        Row(name="cache hits beside a bare aiohttp handler", aim="at least 0.8", ours=READ, theirs=READ),
    ),
    same={},
)
ETCD = Peer(
    system=Etcd(),
    way="http",
    aims=(
        Row(name="a write with one client beside etcd's put, at the leader", aim="at most 1",
            ours=LOCK_ACQUIRE, theirs=WRITE, users=1, spread="leader"),
        Row(name="a write with one client beside etcd's put, through a follower", aim="at most 1",
            ours=LOCK_ACQUIRE, theirs=WRITE, users=1, spread="follower"),
        Row(name="a cache put with one client beside etcd's put", aim="at most 1",
            ours=WRITE, theirs=WRITE, users=1, spread="leader"),
        Row(name="acquire+release cycles beside etcd lock/unlock", aim="at least 1.8",
            ours=LOCK_CYCLE, theirs=LOCK_CYCLE),
        Row(name="acquires beside etcd put", aim="at least 2", ours=LOCK_ACQUIRE, theirs=WRITE),
        Row(name="cache puts beside etcd put", aim="at least 2", ours=WRITE, theirs=WRITE),
    ),
    same={
        WRITE: ((1, 1_000), (64, 1_000), (1_000, 100)),
        READ: ((1, 100), (64, 100)),
        LOCK_CYCLE: ((1, 100),),
    },
)  # fmt: skip
NATS = Peer(
    system=Nats(),
    way="nats",
    aims=(Row(name="queue cycles beside NATS R3", aim="at least 2", ours=QUEUE_CYCLE, theirs=QUEUE_CYCLE),),
    same={
        QUEUE_CYCLE: ((1, 100), (64, 1_000), (1_000, 100)),
        QUEUE_PUT: ((1, 100), (64, 100), (64, 1_000)),
        QUEUE_BATCH: ((1, 100), (64, 100)),
    },
)
REDIS = Peer(
    system=Redis(replicated=False),
    way="resp",
    same={
        WRITE: ((1, 100), (64, 100), (64, 1_000)),
        READ: ((1, 100), (64, 100)),
        LOCK_CYCLE: ((1, 100), (64, 100)),
        QUEUE_CYCLE: ((1, 100), (64, 100)),
    },
)
REDIS_REPLICATED = Peer(
    system=Redis(replicated=True),
    way="resp",
    same={WRITE: ((1, 100), (64, 100)), LOCK_CYCLE: ((64, 100),), QUEUE_CYCLE: ((64, 100),)},
)
RABBITMQ = Peer(
    system=RabbitMQ(),
    way="amqp",
    same={
        QUEUE_CYCLE: ((1, 100), (64, 100), (64, 1_000)),
        QUEUE_PUT: ((1, 100), (64, 100), (64, 1_000)),
        QUEUE_BATCH: ((1, 100), (64, 100)),
    },
)
MOTO = Peer(
    system=Moto(),
    way="boto3",
    our_way="boto3",
    is_optional=True,
    aims=(Row(name="send, receive, delete by boto3 beside moto", ours=QUEUE_CYCLE, theirs=QUEUE_CYCLE, users=1),),
    same={},
)
PEERS = (FLOOR, ETCD, NATS, REDIS, REDIS_REPLICATED, RABBITMQ, MOTO)
