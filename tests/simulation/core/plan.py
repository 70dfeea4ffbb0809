"""Derives the plan of a run from its seed.

This is swarm testing: each seed enables a random subset of the faults, at random intensity. A run with all faults
at once would hide the bugs that need a specific combination.
"""

from dataclasses import dataclass, field
from random import Random

#: The kinds of faults, each with its relative weight if it is enabled.
FAULT_WEIGHTS = {
    "crash": 5,
    "crash_all": 1,
    "crash_at_boundary": 4,
    "crash_leader": 3,
    "pause": 4,
    "pause_leader": 3,
    "cut_node": 3,
    "cut_one_way": 3,
    "cut_halves": 3,
    "swizzle": 2,
    "fsync_error": 2,
    "slow_disk": 3,
    "disk_hang": 2,
    "disk_full": 2,
    "bit_flip": 2,
    "membership": 8,
    "lonely_change": 3,
    "transfer": 4,
    "peer_lost": 3,
    "burst": 3,
    "left_behind": 5,
    "rivals": 6,
}
#: Bandwidth and connection faults. They are drawn separately, so they do not change the rest of a plan.
SPEED_FAULT_WEIGHTS = {
    "thin_line": 4,
    "worn_disk": 4,
    "old_stream": 6,
}

#: Coverage counters that must not stay at zero in a campaign.
FAULTS: tuple[str, ...] = (
    "fault: all nodes crashed at once",
    "fault: bit flip in what is read back",
    "fault: cluster cut in two",
    "fault: configuration changed by a leader that nobody hears",
    "fault: connection loss was told falsely",
    "fault: crash",
    "fault: crash at after apply",
    "fault: crash at after messages",
    "fault: crash at after persist",
    "fault: crash at before messages",
    "fault: disk full",
    "fault: disk hangs",
    "fault: follower left behind",
    "fault: fsync failed",
    "fault: message cut off",
    "fault: message delayed",
    "fault: message doubled",
    "fault: message lost",
    "fault: message of an earlier connection read late",
    "fault: messages reordered",
    "fault: node cut off",
    "fault: one-way cut",
    "fault: pause",
    "fault: rival leaders",
    "fault: slow disk",
    "fault: swizzle",
    "fault: thin line",
    "fault: unsynced record kept",
    "fault: unsynced record lost",
    "fault: unsynced record torn",
    "fault: worn disk",
)


@dataclass(slots=True)
class Plan:
    """All random choices of a seed that are made before the run starts."""

    seed: int
    node_count: int
    heartbeat_ms: int
    election_timeout_min_ms: int
    election_timeout_max_ms: int
    pre_vote: bool
    check_quorum: bool
    delay_min_us: int
    delay_max_us: int
    slow_max_us: int
    loss_permille: int
    duplicate_permille: int
    slow_permille: int
    reorder: bool
    disk_min_us: int
    disk_max_us: int
    clock_spread_permille: int
    #: A node takes a snapshot after this many entries. 0 means never.
    snapshot_every: int
    #: Number of entries that stay in the log although a snapshot covers them.
    retain: int
    snapshot_write_us: int
    #: Longest time for which a node collects messages before it runs a turn.
    batching_us: int
    #: If True, only the last of the writes that one fsync made durable is reported to the core.
    group_completions: bool
    append_entries_max: int
    append_bytes_max: int
    inflight_messages_max: int
    inflight_bytes_max: int
    uncommitted_bytes_max: int
    committed_entries_max: int
    learner_lag_max: int
    client_count: int
    think_us: int
    key_count: int
    read_permille: int
    value_bytes: int
    #: Duration of read leases. 0 disables them.
    lease_ms: int
    fault_gap_us: int
    fault_length_us: int
    faults: dict[str, int] = field(default_factory=dict)
    #: If True, each start of a node enables PreVote at random, as during a rolling change of the setting.
    pre_vote_mixed: bool = False
    #: Throughput of a slow link or disk, and the amount of log that a leader keeps for a lagging follower.
    slow_bytes_per_ms: int = 0
    catch_up_bytes_max: int = 128 << 20
    #: The number of entries that one turn applies at most.
    turn_work_max: int = 1_000


def draw_plan(seed: int) -> Plan:
    random = Random(f"plan {seed}")
    heartbeat_ms = random.choice((10, 20, 50))
    timeout_min_ms = heartbeat_ms * random.choice((3, 3, 4))
    quick = random.random() < 0.6
    faults = {
        kind: weight * random.choice((1, 1, 2, 5))
        for kind, weight in FAULT_WEIGHTS.items()
        if random.random() < 0.45
    }
    if random.random() < 0.06:
        faults = {}
    disk_max_us = random.choice((0, 200, 2_000, 10_000, 40_000, 150_000))
    slow_bytes_per_ms, catch_up_bytes_max = _draw_speeds(seed, heartbeat_ms, faults)
    return Plan(
        seed=seed,
        node_count=random.choice((1, 2, 3, 3, 3, 3, 3, 4, 4, 5, 5, 5, 6, 7)),
        heartbeat_ms=heartbeat_ms,
        election_timeout_min_ms=timeout_min_ms,
        election_timeout_max_ms=timeout_min_ms * 2,
        pre_vote=random.random() < 0.85,
        check_quorum=random.random() < 0.8,
        delay_min_us=random.choice((50, 500)),
        delay_max_us=random.choice((600, 3_000, heartbeat_ms * 700)),
        slow_max_us=timeout_min_ms * random.choice((1_000, 4_000)),
        loss_permille=random.choice((0, 0, 10, 50, 200)),
        duplicate_permille=random.choice((0, 0, 20, 100, 300)),
        slow_permille=random.choice((0, 0, 10, 50, 200)),
        reorder=random.random() < 0.6,
        disk_min_us=random.choice((0, 50, disk_max_us // 2)),
        disk_max_us=disk_max_us,
        clock_spread_permille=random.choice((0, 0, 10, 100)),
        snapshot_every=random.choice((0, 4, 4, 7, 7, 15, 40)),
        retain=random.choice((0, 0, 0, 3, 20, 1_000)),
        snapshot_write_us=random.choice((100, 5_000, 60_000)),
        batching_us=random.choice((0, 0, 0, 300, 2_000)),
        group_completions=random.random() < 0.5,
        append_entries_max=random.choice((1, 2, 8, 1024)),
        append_bytes_max=random.choice((50, 400, 1 << 20)),
        inflight_messages_max=random.choice((1, 2, 8, 64)),
        inflight_bytes_max=random.choice((100, 1_000, 8 << 20)),
        uncommitted_bytes_max=random.choice((300, 3_000, 32 << 20)),
        committed_entries_max=random.choice((1, 3, 2048)),
        learner_lag_max=random.choice((0, 2, 64)),
        client_count=random.choice((1, 2, 4, 8)),
        think_us=heartbeat_ms * random.choice((300, 2_000, 8_000)),
        key_count=random.choice((1, 2, 5)),
        read_permille=random.choice((100, 300, 600)),
        value_bytes=random.choice((1, 20, 400)),
        lease_ms=random.choice((0, timeout_min_ms, timeout_min_ms * 2)),
        fault_gap_us=timeout_min_ms * (1_000 if quick else 4_000),
        fault_length_us=timeout_min_ms * random.choice((1_000, 3_000, 8_000)),
        faults=faults,
        pre_vote_mixed=random.random() < 0.2,
        slow_bytes_per_ms=slow_bytes_per_ms,
        catch_up_bytes_max=catch_up_bytes_max,
        turn_work_max=random.choice((2, 1_000)),
    )


def _draw_speeds(seed: int, heartbeat_ms: int, faults: dict[str, int]) -> tuple[int, int]:
    """Adds some of `SPEED_FAULT_WEIGHTS` to `faults`, and returns `slow_bytes_per_ms` and `catch_up_bytes_max`."""
    random = Random(f"speeds {seed}")
    if faults:
        faults.update((kind, weight) for kind, weight in SPEED_FAULT_WEIGHTS.items() if random.random() < 0.3)
    bytes_per_heartbeat = random.choice((300, 1_000, 10_000))
    return max(1, bytes_per_heartbeat // heartbeat_ms), random.choice((128 << 20, 128 << 20, 2_000, 8_000))
