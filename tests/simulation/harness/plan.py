"""Derives the plan of a run from its seed. This is swarm testing: each seed enables a random subset of the faults
and client behaviours, at random intensity."""

from random import Random
from types import SimpleNamespace

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.raft.node.driver import TURN_WORK_MAX
from mufakat_server.raft.requests.flow_control import CONTENDED_QUOTA, QUOTA
from mufakat_server.services.cache.local.sharing import WINDOW_MS
from mufakat_server.services.protocols.redis.staging.changes import SLICE_STEPS
from tests.simulation.harness.busy_host import draw_load
from tests.simulation.mixed.mix import CLIENTS as MIXED_CLIENTS
from tests.simulation.mixed.mix import Mix, draw_mix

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
#: Faults after which the other nodes must still give their clients a result, if they are a majority.
CONFINED = frozenset({
    "kill", "kill_leader", "stop", "stop_leader", "power_off", "freeze", "freeze_leader", "suspend", "cut_node",
    "cut_leader", "other_lease",
})  # fmt: skip
#: Bandwidth faults, with the share of seeds that enable them, in permille. They use a separate random number
#: generator, so they do not change the rest of a plan.
SPEED_FAULTS = {"thin_lines": 150, "worn_disk": 150}
#: Faults of real networks, and the share of the ordinary seeds with at least three nodes that have them. These seeds
#: also have the phase of `tests.simulation.harness.lasting_faults`.
NETWORK_FAULTS, REAL_NETWORK_SHARE = ("black_hole", "swapped_addresses", "no_lookups"), 0.4
#: Share of the seeds in which all nodes are suspended together, and the choices for the length of that sleep.
SLEEP_SHARE, SLEEPS_S = 0.2, (1.0, 3.0, 6.0)
#: Faults that last for the whole fault phase, so that the nodes find them, and the share of the seeds with one.
SICKNESSES, SICK_SHARE = ("hang_disk", "slow_disk", "slow_links", "lossy_links", "throttled", "wrong_clock"), 0.3
#: Share of the seeds in which nodes get arbitrary verdicts. Safety must not depend on a verdict.
MISJUDGED_SHARE = 0.2
#: Share of the seeds with the queue in which workers of the library run during the faults.
WORKERS_SHARE = 0.5
#: Share of the seeds with frequent clock jumps.
JUMPS_SHARE = 0.15
#: Share of the seeds in which requests have deadlines (`raft.requests.deadlines`).
DEADLINES_SHARE = 0.4
#: The longest step of such a request. Two steps must fit into the time that a patient client waits.
STEP_MS_MAX = 3_000
#: With these settings, a follower needs a snapshot even after a short absence.
SMALL_SNAPSHOTS = {"MUFAKAT_SNAPSHOT_ENTRIES": "10", "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0"}
DEFAULT_TIMEOUTS = {
    f"MUFAKAT_{name.upper()}": str(getattr(load_settings({}), name))
    for name in ("heartbeat_ms", "election_timeout_min_ms", "election_timeout_max_ms")
}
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
#: Choices for the read lease duration of a node. With the default, the leader changes between short and long leases.
LEASES_MS = ("150", "400", "", "1500")
#: A work budget so small that starting or catching up takes many turns of the Raft driver.
TURN_WORK_FEW = 30
#: Choices for the work of a Redis command between two pauses. With 300, a command with two splices needs a long run.
SLICES_STEPS = (SLICE_STEPS, 1_000, 300)
#: Share of the seeds with the cache in which ordinary Redis commands count as large.
LARGE_SHARE = 0.6
#: Choices for the sizes in these seeds, by module in `services` and name. None keeps the real size.
SIZES = {
    "protocols.redis.writes.log_commands.PART_WEIGHT": (500, 1_550, 3_000),
    "protocols.redis.writes.long_write.PART_BYTES_MAX": (150, None, None),
    "protocols.redis.writes.batch.PIECE_BYTES": (100, None),
    "protocols.redis.writes.writer.BATCH_BYTES_MAX": (400, None, None),
    "protocols.redis.writes.messages.SECTION_BYTES": (60, 200, None),
    "protocols.redis.writes.link.FRAME_BYTES": (80, None),
    "protocols.redis.writes.link.WINDOW_BYTES": (600, None),
    "protocols.redis.writes.link.PROBE_MS": (10, None),
    "cache.replicated.large_commits.SETTLED_PER_ENTRY_MAX": (1, 1, 2),
    "cache.replicated.uploads.PIECE_BYTES": (100,),
    "cache.replicated.tables.kept_replies.REPLIES_BYTES_MAX": (60, None, None),
    "cache.writing.WHOLE_BYTES_MAX": (60, None, None),
}
#: Share of the seeds with the cache in which nodes become sharers.
SHARING_SHARE = 0.8
SERVICES = ("lock", "queue", "cache")
#: In place of a service: nodes host the cache, and only the clients of `transaction_clients.py` run.
TRANSACTIONS = "transactions"
#: In place of a service: nodes host the cache, and only the clients of `tests.simulation.mixed` run.
MIXED = "mixed"
#: Further `SIZES` of mixed seeds. With them, dead lines stay for a while, and eviction takes several entries.
MIXED_SIZES = {
    "cache.replicated.expiry_and_invalidation.SWEPT_PER_ENTRY_MAX": (1, None),
    "cache.replicated.expiry_and_invalidation.EVICTED_PER_ENTRY_MAX": (2, None),
}
#: In place of a service: nodes host the queue, and keep most payloads on disk (`tests.simulation.harness.payloads`).
PAYLOADS = "payloads"
#: The groups that the nodes host in each of these modes.
MODES = {TRANSACTIONS: ("cache",), MIXED: ("cache",), PAYLOADS: ("queue",)}
#: Choices for the limits in payload seeds, by module and name. Most payloads of the clients have 16 to 60 bytes.
PAYLOAD_LIMITS: dict[str, tuple[float, ...]] = {
    "services.queue.replicated.model.limits.LARGE_PAYLOAD_BYTES": (1, 2, 2, 18),
    "services.queue.replicated.indexes.message_table.SEGMENT_BITS": (2, 4),
    "services.queue.local.loading.AHEAD_MAX": (0, 3, 256),
    "services.queue.local.loading.AHEAD_BYTES_MAX": (100, 1_000),
    "services.queue.local.loading.CACHE_BYTES_MAX": (0, 200, 5_000),
    "services.queue.local.consuming.POPS_AHEAD": (1, 64),
    "services.queue.local.consuming.UNREADABLE_DELAY_MS": (500,),
    "raft.storage.payloads.FILE_BYTES": (200, 600, 2_000),
    "raft.storage.payloads.SMALL_FILE_BYTES": (40, 90),
    "raft.storage.payloads.SMALL_FILES_MAX": (2, 8),
    "raft.storage.payloads.BUCKET_BITS": (2, 10),
    "raft.payloads.keeper.UNUSED_BYTES_MIN": (50, 500),
    "raft.payloads.reading.RESTORE_PAUSE_SECONDS": (0.5,),
    "raft.payloads.verifying.FIRST_PAUSE_MS": (0, 3_000),
    "raft.payloads.verifying.PASS_PAUSE_MS": (500, 3_000),
    "raft.messaging.peer_messages.FETCH_BYTES_MAX": (100, 1_000),
    "raft.snapshots.transfer.POLL_SECONDS": (0.005, 0.1),
}
GROUPS: tuple[tuple[str, ...], ...] = (("lock",), ("queue",), ("cache",), SERVICES)
#: Faults that are disabled in runs with the cache. Read leases assume a bounded difference between clock rates at
#: all times (docs/internals/coherence.md). If the holder's clock stops, it keeps serving after the leader considers
#: the lease expired. Freezing or suspending a node is safe: the node serves nothing in that time, and CLOCK_BOOTTIME
#: keeps running.
OUTSIDE_OF_LEASES = ("clock_stops",)
#: Clients rely only on this fraction of a TTL or delay: cluster time may run fast, and a leader may stall.
CERTAIN = 0.97


def certain_us(seconds: float) -> int:
    """Returns the microseconds that a TTL or delay certainly lasts, despite clock drift."""
    return round(seconds * CERTAIN * 1_000_000)


class Plan(SimpleNamespace):
    """All random choices of a seed that are made before the run starts. With `group`, nodes host only that group."""

    def __init__(self, seed: int, group: str = "") -> None:
        random = Random(f"plan {seed}")
        heartbeat_ms = random.choice((40, 70, 100))
        timeout_ms = heartbeat_ms * random.choice((4, 6, 8))
        groups = random.choice(GROUPS)
        request_ms = random.choice((600, 1_200, 1_800))
        self.seed = seed
        self.node_count = random.choice((1, 2, 3, 3, 3, 3, 3, 3, 5))
        self.groups = MODES.get(group, (group,)) if group else groups
        #: Environment variables of the nodes.
        self.settings = {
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
        }
        #: Read lease duration of each node. Often all nodes have the same value.
        self.leases_ms = random.choice(([random.choice(LEASES_MS)] * 5, random.choices(LEASES_MS, k=5)))
        #: Duration of the fault phase, in simulated seconds.
        self.duration_s = random.choice((3.0, 5.0, 7.0))
        #: After the fault phase, a leader is partitioned for this long. It may also be stopped in that time.
        self.silence_s = random.choice((0.0,) * 9 + (9.0,))
        self.client_count = random.choice((2, 3, 5, 8))
        self.key_count = random.choice((1, 2, 4))
        #: Mean pause of a client between two requests.
        self.think_s = random.choice((0.01, 0.02, 0.1, 0.3))
        self.delay_us = random.choice(((50, 300), (200, 3_000), (1_000, 30_000)))
        self.split_permille = random.choice((0, 0, 50, 300))
        #: Maximum deviation of a clock's rate.
        self.drift_permille = random.choice((0, 0, 10, 20))
        self.fault_gap_s = random.choice((0.3, 0.8, 2.0))
        self.fault_length_s = random.choice((0.2, 0.8, 2.5))
        self.faults = {
            kind: weight * random.choice((1, 1, 2, 5))
            for kind, weight in FAULT_WEIGHTS.items()
            if random.random() < 0.4
        }
        self.manners = {
            kind: permille * random.choice((1, 1, 3))
            for kind, permille in BEHAVIOURS.items()
            if random.random() < 0.6
        }
        self._draw_extras(seed)
        if group == TRANSACTIONS:
            self._keep_only_transactions()
        #: The further choices of a mixed seed.
        self.mix: Mix | None = None
        self._draw_sizes(seed)
        if group == MIXED:
            self._mix_features()
        #: The reduced `PAYLOAD_LIMITS`. Empty except in a payload seed.
        self.payload_limits: dict[str, float] = {}
        if group == PAYLOADS:
            self._keep_payloads_on_disk()
        self._draw_host(seed)
        self._draw_sickness(may_last=group not in MODES)
        self._draw_sharing()
        self._draw_network(is_ordinary=not group)
        #: True if bad workers are tried after the faults, and if they also run during the faults.
        self.tries_workers = "queue" in self.groups and group != PAYLOADS
        self.has_workers = self.tries_workers and Random(f"plan {seed}, workers").random() < WORKERS_SHARE

    @property
    def all_clients(self) -> int:
        if self.mix:
            return len(MIXED_CLIENTS)
        return self.client_count + self.collection_clients + self.transaction_clients

    @property
    def timeout_ms(self) -> int:
        """The minimum election timeout on a quiet host."""
        return int(self.settings["MUFAKAT_ELECTION_TIMEOUT_MIN_MS"])

    @property
    def compacts_soon(self) -> bool:
        """Whether a follower needs a snapshot even after a short absence."""
        return SMALL_SNAPSHOTS.items() <= self.settings.items() and not self.aims_snapshots

    def _keep_only_transactions(self) -> None:
        """Makes the run short, and makes late nodes frequent."""
        self.client_count, self.collection_clients, self.transaction_clients = 0, 0, 3
        self.node_count = max(self.node_count, 3)
        self.duration_s, self.silence_s = 3.0, 0.0
        self.think_s, self.fault_gap_s = min(self.think_s, 0.1), min(self.fault_gap_s, 0.8)
        self.late_us = Random(f"plan {self.seed}, late").choice((0, 20_000, 40_000, 80_000))
        self.manners.pop("sends_much", None)

    def _mix_features(self) -> None:
        """Replaces the clients, and makes the run short."""
        random = Random(f"plan {self.seed}, mix")
        self.mix = draw_mix(self.seed, random)
        self.client_count = self.collection_clients = self.transaction_clients = 0
        self.node_count = random.choice((1, 3, 3, 3, 3, 3, 3, 5))
        self.duration_s, self.silence_s, self.think_s = 3.0, 0.0, random.choice((0.04, 0.08))
        self.fault_gap_s = min(self.fault_gap_s, 0.8)
        self.manners.pop("sends_much", None)
        if self.mix.is_calm:
            self.faults = {kind: weight for kind, weight in FAULT_WEIGHTS.items() if kind in CONFINED}
            self.fault_gap_s, self.fault_length_s, self.lost_frames, self.late_us = 2.0, 2.5, 0.0, 0
        if self.sizes:
            self.sizes |= {name: size for name, choices in MIXED_SIZES.items() if (size := random.choice(choices))}

    def _keep_payloads_on_disk(self) -> None:
        """Makes the run short, and makes snapshots, their transfer and damaged payload files frequent."""
        random = Random(f"plan {self.seed}, payloads")
        self.payload_limits = {name: random.choice(choices) for name, choices in PAYLOAD_LIMITS.items()}
        self.catch_up_bytes_max = random.choice((1_000, 8_000, 128 << 20))
        self.node_count = random.choice((1, 2, 3, 3, 3, 3, 3, 3, 3, 5))
        self.client_count, self.key_count = min(self.client_count, 3), min(self.key_count, 2)
        self.duration_s, self.silence_s = 4.0, 0.0
        self.think_s, self.fault_gap_s = min(self.think_s, 0.1), min(self.fault_gap_s, 0.8)
        self.settings |= SMALL_SNAPSHOTS
        self.manners.pop("sends_much", None)
        # A node must be away for some time to need a snapshot.
        self.fault_length_s = max(self.fault_length_s, 0.8)
        weight = 1 + sum(self.faults.values()) // 4
        self.faults |= {"power_off": weight, "cut_node": weight}
        if random.random() < 0.4:
            self.faults["lost_disk"] = weight
        if self.node_count >= 3 and random.random() < 0.6:
            # Every second fault is damage. The other faults stay as frequent as they were.
            self.faults["damaged_payloads"] = sum(self.faults.values())
            self.fault_gap_s /= 2
        #: Range of the duration of a sync. If syncs take no time, no fault or request meets a half-written snapshot.
        self.sync_s = random.choice(((0.0, 0.0), (0.001, 0.01), (0.005, 0.03)))
        #: Maximum time for which the freeing of files waits for earlier reads. The next snapshot may begin meanwhile.
        self.freeing_delay_s = random.choice((0.0, 0.2))
        if self.node_count >= 3 and random.random() < 0.6:
            self.faults["disturbed_copy"] = sum(self.faults.values())
            self.duration_s, self.fault_gap_s, self.fault_length_s = 6.0, 0.8, 0.8

    def _draw_sizes(self, seed: int) -> None:
        """Makes large commits frequent, together with changes of the leader and snapshots."""
        random = Random(f"plan {seed}, sizes")
        #: The reduced `SIZES`.
        self.sizes: dict[str, int] = {}
        #: True if a snapshot of the cache waits for a decided large commit. That state is too short to hit by chance.
        self.aims_snapshots = False
        #: Share of the forwarded Redis frames that are lost in the fault phase. Broken connections lose too few.
        self.lost_frames = 0.0
        if "cache" not in self.groups or random.random() >= LARGE_SHARE:
            return
        self.sizes = {name: size for name, choices in SIZES.items() if (size := random.choice(choices))}
        if "sends_much" in self.manners:
            # A value of 1 MB would take 10,000 entries.
            self.sizes.pop("cache.writing.WHOLE_BYTES_MAX", None)
        self.slice_steps = random.choice((300, 600))
        self.faults |= {"kill_leader": 20, "cut_node": 10, "reset_connections": 10}
        if random.random() < 0.7:
            self.settings |= SMALL_SNAPSHOTS
            self.aims_snapshots = bool(self.transaction_clients) and random.random() < 0.5
        self.lost_frames = random.choice((0.0, 0.1))

    def _draw_host(self, seed: int) -> None:
        """Draws the load, the sleep and the clock jumps of the host, and whether the timeouts adapt."""
        random, settings = Random(f"plan {seed}, host"), self.settings
        adapts = random.random() < 0.5
        load = draw_load(seed)
        # A load without faults needs a long run, and would add nothing to a mixed seed or a payload seed.
        self.load = load = None if (self.mix or self.payload_limits) and load and load.is_alone else load
        #: All nodes are suspended once for this long. 0 means never.
        self.sleep_s = random.choice(SLEEPS_S) if random.random() < SLEEP_SHARE else 0.0
        if random.random() < JUMPS_SHARE:
            self.faults["clock_jumps"] = 20
        if load and load.is_alone:
            settings |= DEFAULT_TIMEOUTS
            adapts |= load.grows
            if load.kind == "pauses of the leader":
                # These pauses are frequent enough to make the leader sick. They must still cause no timeout.
                settings["MUFAKAT_SICK_LEADER_TRANSFER"] = "false"
            self.faults, self.late_us = {}, 0
            self.duration_s = load.timeouts * self.timeout_ms / 1000
            self.think_s = max(self.think_s, 0.1)
            # A load that grew during a sleep would be a sudden change for the nodes.
            self.sleep_s = 0.0 if load.grows else random.choice((0.0, *SLEEPS_S))
        if self.mix and self.mix.is_calm:
            self.load, self.sleep_s = None, 0.0
            self.faults.pop("clock_jumps", None)
        settings["MUFAKAT_ELECTION_TIMEOUT_LIMIT_MS"] = "5000" if adapts else "0"

    def _draw_sickness(self, *, may_last: bool) -> None:
        random = Random(f"plan {self.seed}, sickness")
        #: One of `SICKNESSES`, or empty.
        self.sickness = ""
        if self.node_count < 3 or self.load or (self.mix and self.mix.is_calm):
            return
        if random.random() < MISJUDGED_SHARE:
            self.faults["wrong_verdict"] = 1 + sum(self.faults.values()) // 2
        if may_last and random.random() < SICK_SHARE:
            self.sickness, self.duration_s = random.choice(SICKNESSES), 9.0
            # A node is sick only while the others are healthy, so other faults must be rare.
            self.fault_gap_s, self.think_s = 3.0, max(self.think_s, 0.1)

    def _draw_sharing(self) -> None:
        random = Random(f"plan {self.seed}, sharing")
        #: True if very few reads make a node a sharer. It leaves after a window without reads.
        self.shares = "cache" in self.groups and random.random() < SHARING_SHARE
        self.sharing_window_ms = random.choice((50, 200, 1_000)) if self.shares else WINDOW_MS
        #: The probability that a node proposes an arbitrary `SetSharing` or `MarkUsed` at a pulse.
        self.sharing_commands = random.choice((0.0, 0.3, 1.0, 1.0)) if self.shares else 0.0
        if self.shares:
            self.settings["MUFAKAT_CACHE_SHARING_READS_MIN"] = random.choice(("1", "1", "2"))

    def _draw_network(self, *, is_ordinary: bool) -> None:
        random = Random(f"plan {self.seed}, names")
        #: True if the nodes know each other by name, and `NETWORK_FAULTS` occur.
        self.has_real_network = is_ordinary and self.node_count >= 3 and random.random() < REAL_NETWORK_SHARE
        if not self.has_real_network:
            return
        if random.random() < 0.5:
            self.settings["MUFAKAT_CLUSTER_ID"] = "simulated"
        if not (self.load and self.load.is_alone):
            weight = 1 + sum(self.faults.values()) // 4
            self.faults = dict.fromkeys(("kill_leader", *NETWORK_FAULTS), weight) | self.faults

    def _draw_extras(self, seed: int) -> None:
        """Draws further choices from separate generators, so that adding one does not change the choices above."""
        rest = Random(f"plan {seed}, the rest")
        #: Work budget for applying entries in one turn (`Replica.turn_work_max`).
        self.turn_work_max = rest.choice((TURN_WORK_MAX, TURN_WORK_FEW))
        #: The last fault before healing (`Nemesis.end`), injected while clients are still waiting. Empty means none.
        self.ending = rest.choice(("", "kills", "stop", "stop", "cut", "full_disk")) if "lock" in self.groups else ""
        if "lock" in self.groups and rest.random() < 0.4:
            self.settings |= SMALL_SNAPSHOTS

        if Random(f"plan {seed}, deadlines").random() < DEADLINES_SHARE:
            self.settings["MUFAKAT_REQUEST_TIMEOUT_LIMIT_MS"] = str(STEP_MS_MAX)
            # Requests with and without a deadline then share batches and wait lists.
            self.manners["sets_deadline"] = 700

        speeds = Random(f"plan {seed}, speeds")
        self.faults |= {kind: 20 for kind, permille in SPEED_FAULTS.items() if speeds.random() * 1000 < permille}
        if "thin_lines" in self.faults:
            # Send buffers then hold 1,000 bytes (`reduced_limits.py`), so a 1 MB request would time out.
            self.manners.pop("sends_much", None)

        beside, has_cache = Random(f"plan beside {seed}"), "cache" in self.groups
        #: Number of cache changes that a node keeps for reconnecting watchers, and that it buffers for one watcher.
        self.history_max = beside.choice((2, 20, 10_000))
        self.buffer_max = beside.choice((2, 10, 10_000))
        #: Quota of pending proposals for one stream: when it is alone, and when it competes with others
        #: (`raft.requests.flow_control`).
        self.share = beside.choice(((QUOTA, CONTENDED_QUOTA), (3, 1)))
        #: Number of further clients, which use Redis's collections and channels.
        self.collection_clients = beside.choice((0, 0, 2, 4)) if has_cache else 0
        #: Work of a Redis command between two pauses (`services.protocols.redis.staging.long_runs`).
        self.slice_steps = beside.choice(SLICES_STEPS) if has_cache else SLICE_STEPS
        #: Number of further clients, which run multi-key transactions.
        self.transaction_clients = beside.choice((0, 1, 2)) if has_cache else 0
        #: Extra delay of the messages from other nodes to one follower of the cache, in the fault phase.
        self.late_us = beside.choice((0, 0, 40_000)) if self.transaction_clients else 0
        if has_cache:
            self.settings["MUFAKAT_REDIS_PORT"] = str(REDIS_PORT)
            for kind in OUTSIDE_OF_LEASES:
                self.faults.pop(kind, None)
