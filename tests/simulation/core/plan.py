"""Derives the plan of a run from its seed.

This is swarm testing: each seed enables a random subset of the faults, at random intensity. A run with all faults
at once would hide the bugs that need a specific combination.
"""

from random import Random
from types import SimpleNamespace

from tests.simulation.harness.busy_host import COUNTERS, draw_load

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
#: Faults that a node sees as a long pause. They are also drawn separately.
TIME_FAULT_WEIGHTS = {
    "host_sleeps": 3,
    "clock_jumps": 6,
}

#: Coverage counters that must not stay at zero in a campaign.
FAULTS: tuple[str, ...] = (
    *COUNTERS,
    "fault: all nodes crashed at once",
    "fault: bit flip in what is read back",
    "fault: clock jumps",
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
    "fault: host sleeps",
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


class Plan(SimpleNamespace):
    """All random choices of a seed that are made before the run starts."""

    def __init__(self, seed: int) -> None:
        random = Random(f"plan {seed}")
        self.seed = seed
        self.heartbeat_ms = heartbeat_ms = random.choice((10, 20, 50))
        self.election_timeout_min_ms = timeout_ms = heartbeat_ms * random.choice((3, 3, 4))
        self.election_timeout_max_ms = timeout_ms * 2
        self.fault_gap_us = timeout_ms * (1_000 if random.random() < 0.6 else 4_000)
        self.faults = {
            kind: weight * random.choice((1, 1, 2, 5))
            for kind, weight in FAULT_WEIGHTS.items()
            if random.random() < 0.45
        }
        if random.random() < 0.06:
            self.faults = {}
        self.disk_max_us = random.choice((0, 200, 2_000, 10_000, 40_000, 150_000))
        self.node_count = random.choice((1, 2, 3, 3, 3, 3, 3, 4, 4, 5, 5, 5, 6, 7))
        self.pre_vote = random.random() < 0.85
        self.check_quorum = random.random() < 0.8
        self.delay_min_us = random.choice((50, 500))
        self.delay_max_us = random.choice((600, 3_000, heartbeat_ms * 700))
        self.slow_max_us = timeout_ms * random.choice((1_000, 4_000))
        self.loss_permille = random.choice((0, 0, 10, 50, 200))
        self.duplicate_permille = random.choice((0, 0, 20, 100, 300))
        self.slow_permille = random.choice((0, 0, 10, 50, 200))
        self.reorder = random.random() < 0.6
        self.disk_min_us = random.choice((0, 50, self.disk_max_us // 2))
        self.clock_spread_permille = random.choice((0, 0, 10, 100))
        #: A node takes a snapshot after this many entries. 0 means never.
        self.snapshot_every = random.choice((0, 4, 4, 7, 7, 15, 40))
        #: Number of entries that stay in the log although a snapshot covers them.
        self.retain = random.choice((0, 0, 0, 3, 20, 1_000))
        self.snapshot_write_us = random.choice((100, 5_000, 60_000))
        #: Longest time for which a node collects messages before it runs a turn.
        self.batching_us = random.choice((0, 0, 0, 300, 2_000))
        #: If True, only the last of the writes that one fsync made durable is reported to the core.
        self.group_completions = random.random() < 0.5
        #: Options for `CoreConfig`.
        self.limits = {
            "append_entries_max": random.choice((1, 2, 8, 1024)),
            "append_bytes_max": random.choice((50, 400, 1 << 20)),
            "inflight_messages_max": random.choice((1, 2, 8, 64)),
            "inflight_bytes_max": random.choice((100, 1_000, 8 << 20)),
            "uncommitted_bytes_max": random.choice((300, 3_000, 32 << 20)),
            "committed_entries_max": random.choice((1, 3, 2048)),
            "learner_lag_max": random.choice((0, 2, 64)),
        }
        self.client_count = random.choice((1, 2, 4, 8))
        self.think_us = heartbeat_ms * random.choice((300, 2_000, 8_000))
        self.key_count = random.choice((1, 2, 5))
        self.read_permille = random.choice((100, 300, 600))
        self.value_bytes = random.choice((1, 20, 400))
        #: Duration of read leases. 0 disables them.
        self.lease_ms = random.choice((0, timeout_ms, timeout_ms * 2))
        self.fault_length_us = timeout_ms * random.choice((1_000, 3_000, 8_000))
        #: If True, each start of a node enables PreVote at random, as during a rolling change of the setting.
        self.pre_vote_mixed = random.random() < 0.2
        #: The number of entries that one turn applies at most.
        self.turn_work_max = random.choice((2, 1_000))
        self._draw_speeds(seed)
        self._draw_host(seed)

    def _draw_speeds(self, seed: int) -> None:
        speeds = Random(f"speeds {seed}")
        if self.faults:
            self.faults |= {kind: weight for kind, weight in SPEED_FAULT_WEIGHTS.items() if speeds.random() < 0.3}
        #: Throughput of a slow link or disk.
        self.slow_bytes_per_ms = max(1, speeds.choice((300, 1_000, 10_000)) // self.heartbeat_ms)
        self.limits["catch_up_bytes_max"] = speeds.choice((128 << 20, 128 << 20, 2_000, 8_000))

    def _draw_host(self, seed: int) -> None:
        times = Random(f"times {seed}")
        if self.faults:
            self.faults |= {kind: weight for kind, weight in TIME_FAULT_WEIGHTS.items() if times.random() < 0.25}
        #: Upper bound of adaptive timeouts. 0 means fixed timeouts.
        self.election_timeout_limit_ms = self.election_timeout_max_ms * times.choice((0, 0, 2, 6))
        self.load = draw_load(seed)
        if self.load and self.load.is_alone:
            self._keep_only_the_load(times)

    def _keep_only_the_load(self, random: Random) -> None:
        """Selects the product's default timeouts, a reliable network and fast disks."""
        self.heartbeat_ms, self.election_timeout_min_ms, self.election_timeout_max_ms = 50, 600, 800
        self.election_timeout_limit_ms = 5_000 if self.load.grows else random.choice((0, 5_000))
        self.pre_vote = self.check_quorum = True
        self.pre_vote_mixed = self.reorder = False
        self.loss_permille = self.duplicate_permille = self.slow_permille = self.disk_min_us = 0
        self.delay_max_us, self.disk_max_us = min(self.delay_max_us, 3_000), min(self.disk_max_us, 10_000)
        self.lease_ms = self.lease_ms and 600
        self.think_us = 100_000 * self.client_count
        # A load that grew during a sleep would be a sudden change for the nodes.
        self.faults = {} if self.load.grows else random.choice(({}, {"host_sleeps": 1}))
        self.fault_gap_us = 2_000_000
