"""Derives the plan of a run from its seed. This is swarm testing: each seed enables a random subset of the faults
and client behaviours, at random intensity."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

from mufakat_server.raft.driver import TURN_WORK_MAX
from mufakat_server.raft.flow_control import CONTENDED_QUOTA, QUOTA
from mufakat_server.services.redis.staging import SLICE_STEPS

#: The kinds of faults, each with its weight if it is enabled.
FAULT_WEIGHTS = {
    "kill": 4,
    "kill_leader": 4,
    "stop": 3,
    "stop_leader": 2,
    "power_off": 3,
    "power_off_all": 1,
    "freeze": 4,
    "freeze_leader": 3,
    "suspend": 2,
    "cut_node": 3,
    "cut_leader": 3,
    "cut_one_way": 4,
    "cut_pair": 3,
    "cut_clients": 2,
    "reset_connections": 4,
    "lossy": 2,
    "slow_links": 2,
    "slow_disk": 3,
    "hang_disk": 2,
    "full_disk": 2,
    "failing_sync": 2,
    "clock_drifts": 2,
    "clock_stops": 1,
    "clock_jumps": 1,
    "busy": 3,
    "few_descriptors": 1,
    "lost_disk": 2,
    "member_leaves": 2,
    "member_joins": 1,
    "other_lease": 2,
}
#: Bandwidth faults, with the share of seeds that enable them, in permille. They use a separate random number
#: generator, so they do not change the rest of a plan.
SPEED_FAULTS = {"thin_lines": 150, "worn_disk": 150}
#: With these settings, a follower needs a snapshot even after a short absence.
SMALL_SNAPSHOTS = {"MUFAKAT_SNAPSHOT_ENTRIES": "10", "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0"}
#: Client behaviours, each with its probability per request in permille if it is enabled.
BEHAVIOURS = {
    "vanishes": 120,
    "impatient": 120,
    "dawdles_writing": 60,
    "dawdles_reading": 60,
    "pipelines": 100,
    "repeats": 100,
    "overstays": 150,
    "forgets": 80,
    "sends_much": 20,
    "abandons": 120,
    "doubles": 120,
    "gives_up": 200,
    "reuses_keys": 60,
    "streams": 400,
    "asks_much": 200,
    "speaks_redis": 400,
    "does_once": 200,
    "shares": 100,
    "takes_all": 150,
}
#: Redis port of the nodes that host the cache.
REDIS_PORT = 6379
#: Choices for the read lease duration of a node.
LEASES_MS = (150, 400, 600, 1_500)
#: A work budget so small that starting or catching up takes many turns of the Raft driver.
TURN_WORK_FEW = 30
#: Choices for the work of a Redis command between two pauses. With 300, a command with two splices needs a long run.
SLICES_STEPS = (SLICE_STEPS, 1_000, 300)
SERVICES = ("lock", "queue", "cache")
GROUPS: tuple[tuple[str, ...], ...] = (("lock",), ("queue",), ("cache",), SERVICES)
#: Faults that are disabled in runs with the cache. Read leases assume a bounded difference between clock rates at
#: all times (docs/coherence.md). If the leader's clock jumps, or the holder's clock stops, the holder keeps serving
#: after the leader considers the lease expired. Freezing or suspending a node is safe: the node serves nothing in
#: that time, and CLOCK_BOOTTIME keeps running.
OUTSIDE_OF_LEASES = ("clock_stops", "clock_jumps")


#: Clients rely only on this fraction of a TTL or delay: cluster time may run fast, and a leader may stall.
CERTAIN = 0.97


def certain_us(seconds: float) -> int:
    """Returns the microseconds that a TTL or delay certainly lasts, despite clock drift."""
    return round(seconds * CERTAIN * 1_000_000)


@dataclass(slots=True)
class Plan:
    """All random choices of a seed that are made before the run starts."""

    seed: int
    node_count: int
    groups: tuple[str, ...]
    #: Environment variables of the nodes.
    settings: dict[str, str]
    #: Read lease duration of each node. Often all nodes have the same value.
    leases_ms: list[int]
    #: Duration of the fault phase, in simulated seconds.
    duration_s: float
    client_count: int
    key_count: int
    #: After the fault phase, a leader is partitioned for this long. It may also be stopped in that time.
    silence_s: float
    #: Mean pause of a client between two requests.
    think_s: float
    delay_us: tuple[int, int]
    split_permille: int
    #: Maximum deviation of a clock's rate.
    drift_permille: int
    fault_gap_s: float
    fault_length_s: float
    #: Number of cache changes that a node keeps for reconnecting watchers, and that it buffers for one watcher.
    history_max: int
    buffer_max: int
    #: Work budget for applying entries in one turn (`Replica.turn_work_max`).
    turn_work_max: int = TURN_WORK_MAX
    #: Quota of pending proposals for one stream: when it is alone, and when it competes with others
    #: (`raft.flow_control`).
    share: tuple[int, int] = (QUOTA, CONTENDED_QUOTA)
    #: Number of further clients, which use Redis's collections and channels.
    collection_clients: int = 0
    #: Work of a Redis command between two pauses (`services.redis.long_runs`).
    slice_steps: int = SLICE_STEPS
    #: The last fault before healing (`Nemesis.end`), injected while clients are still waiting. Empty means none.
    ending: str = ""
    faults: dict[str, int] = field(default_factory=dict)
    manners: dict[str, int] = field(default_factory=dict)


def draw_plan(seed: int, group: str = "") -> Plan:
    """Returns the plan for `seed`, deterministically. If `group` is given, the nodes host only that group."""
    random, beside = Random(f"plan {seed}"), Random(f"plan beside {seed}")
    heartbeat_ms = random.choice((40, 70, 100))
    timeout_ms = heartbeat_ms * random.choice((4, 6, 8))
    groups = random.choice(GROUPS)
    request_ms = random.choice((600, 1_200, 1_800))
    plan = Plan(
        seed=seed,
        node_count=random.choice((1, 2, 3, 3, 3, 3, 3, 3, 5)),
        groups=(group,) if group else groups,
        settings={
            "MUFAKAT_HEARTBEAT_MS": str(heartbeat_ms),
            "MUFAKAT_ELECTION_TIMEOUT_MIN_MS": str(timeout_ms),
            "MUFAKAT_ELECTION_TIMEOUT_MAX_MS": str(timeout_ms * 2),
            "MUFAKAT_REQUEST_TIMEOUT_MS": str(request_ms),
            "MUFAKAT_LEADER_WAIT_MS": str(random.choice((request_ms // 2, request_ms))),
            "MUFAKAT_SNAPSHOT_ENTRIES": str(random.choice((10, 20, 50, 100_000))),
            "MUFAKAT_WAL_SEGMENT_BYTES": str(random.choice((4_096, 16_384, 1 << 20))),
            "MUFAKAT_LOG_RETAINED_BYTES_MAX": str(random.choice((0, 2_000, 32 << 20))),
            "MUFAKAT_WAITER_GONE_MS": str(random.choice((500, 2_000))),
            "MUFAKAT_PROPOSALS_MAX": str(random.choice((3, 10_000, 10_000))),
            "MUFAKAT_CACHE_LEASE_DRIFT_PERCENT": "5",
        },
        leases_ms=random.choice(([random.choice(LEASES_MS)] * 5, random.choices(LEASES_MS, k=5))),
        duration_s=random.choice((3.0, 5.0, 7.0)),
        silence_s=random.choice((0.0,) * 9 + (9.0,)),
        client_count=random.choice((2, 3, 5, 8)),
        key_count=random.choice((1, 2, 4)),
        think_s=random.choice((0.01, 0.02, 0.1, 0.3)),
        delay_us=random.choice(((50, 300), (200, 3_000), (1_000, 30_000))),
        split_permille=random.choice((0, 0, 50, 300)),
        drift_permille=random.choice((0, 0, 10, 20)),
        fault_gap_s=random.choice((0.3, 0.8, 2.0)),
        fault_length_s=random.choice((0.2, 0.8, 2.5)),
        history_max=beside.choice((2, 20, 10_000)),
        buffer_max=beside.choice((2, 10, 10_000)),
        faults={
            kind: weight * random.choice((1, 1, 2, 5))
            for kind, weight in FAULT_WEIGHTS.items()
            if random.random() < 0.4
        },
        manners={
            kind: permille * random.choice((1, 1, 3))
            for kind, permille in BEHAVIOURS.items()
            if random.random() < 0.6
        },
    )
    random = Random(f"plan {seed}, the rest")
    plan.turn_work_max = random.choice((TURN_WORK_MAX, TURN_WORK_FEW))
    plan.share = beside.choice(((QUOTA, CONTENDED_QUOTA), (3, 1)))
    if "lock" in plan.groups:
        plan.ending = random.choice(("", "kills", "stop", "stop", "cut", "full_disk"))
        if random.random() < 0.4:
            plan.settings |= SMALL_SNAPSHOTS
    speeds = Random(f"plan {seed}, speeds")
    plan.faults |= {kind: 20 for kind, permille in SPEED_FAULTS.items() if speeds.random() * 1000 < permille}
    if "thin_lines" in plan.faults:
        # Send buffers then hold 1,000 bytes (`tests.simulation.reduced_limits`), so a 1 MB request would time out.
        plan.manners.pop("sends_much", None)
    if "cache" in plan.groups:
        plan.settings["MUFAKAT_REDIS_PORT"] = str(REDIS_PORT)
        plan.collection_clients, plan.slice_steps = beside.choice((0, 0, 2, 4)), beside.choice(SLICES_STEPS)
        for kind in OUTSIDE_OF_LEASES:
            plan.faults.pop(kind, None)
    return plan
