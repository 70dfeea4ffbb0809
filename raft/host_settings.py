"""Defines what an application passes to `raft.host.Host`, and derives the configuration of each replica from that."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from time import perf_counter, process_time
from typing import Generic, NamedTuple

from mufakat_server.common import clock, lookups
from mufakat_server.common.net.tls import Tls
from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.system.cpu_pressure import SchedulerCounts, cpu_limit_ms, scheduler_counts
from mufakat_server.common.system.runtime import Tasks
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.common.threads import SYSTEM_THREADS, Threads

from .admission.applicant import JoinSettings
from .capabilities import FullReplica
from .config import NodeConfig
from .core.config import CoreConfig
from .core.types import Entry, NodeId
from .health.verdict import STUCK_MS
from .hooks import ServiceHooks
from .runtime.alarm import unnoticed_jump_ms
from .state_machine import FIRST_VERSION, StateMachineT
from .storage import CorruptStorage, Recovered, UnknownFormat
from .storage.files import Files, RealFiles


class StoredGroup(NamedTuple):
    """The data that the host has found for a group."""

    directory: Path
    recovered: Recovered


class ReadLeases(NamedTuple):
    """The durations of a group's read leases, and the share of a lease by which two clocks may drift apart."""

    long_ms: int
    short_ms: int
    drift_percent: int


NO_LEASES = ReadLeases(0, 0, 0)


@dataclass(frozen=True, slots=True)
class GroupSettings(Generic[StateMachineT]):  # noqa: UP046  # the type variable is covariant
    """One Raft group of the application. `Host.open` calls the first three functions in this order."""

    #: Returns an empty state machine. The replica fills the machine from the stored data after its start.
    machine: Callable[[StoredGroup], StateMachineT]
    #: Raises UnknownFormat if the state machine cannot read the stored data.
    check: Callable[[StoredGroup], Awaitable[None]] | None = None
    #: Creates the service's local parts. Their listeners then miss no event, because no entry is applied yet.
    attach: Callable[[FullReplica[StateMachineT]], ServiceHooks] | None = None
    #: Called by `Host.start` before the replica's first turn. Starts the service's background tasks in `Host.tasks`.
    on_start: Callable[[FullReplica[StateMachineT], Tasks], None] | None = None
    #: Called with the group's directory if its data is damaged or too new. The host then runs the other groups.
    #: Without this function, `Host.open` raises the error.
    on_damaged: Callable[[Path, CorruptStorage | UnknownFormat], None] | None = None
    #: Called with an entry that was slow to apply, and with its duration in seconds.
    on_slow_entry: Callable[[Entry, float], None] | None = None
    #: With read leases, `attach` must return hooks that have `withheld`.
    leases: ReadLeases = NO_LEASES


@dataclass(frozen=True, slots=True)
class HostEnvironment:
    """The clocks, randomness, files, threads and name server of a host. The defaults use the real system."""

    #: The clock for leases and timeouts, in milliseconds.
    clock_ms: clock.Clock = clock.now_ms
    #: The same clock, for measuring outages. Unlike `clock_ms`, it includes the idle time that a simulation skips.
    steady_ms: clock.Clock = clock.now_ms
    #: This host's wall clock, in microseconds since 1970. Clients' dates use `HostState.wall_clock` instead.
    wall_us: Callable[[], int] = clock.wall_us
    #: Measures durations in seconds. Used for metrics and logging, and to time short Lua scripts.
    stopwatch_s: Callable[[], float] = perf_counter
    #: The processor time of all threads, its limit, and the counters of the scheduler. They only explain pauses.
    cpu_s: Callable[[], float] = process_time
    cpu_limit_ms: Callable[[], int | None] = cpu_limit_ms
    scheduler_counts: Callable[[], SchedulerCounts] = scheduler_counts
    #: The node's only random number generator. Threads use it too.
    random: Random = SYSTEM_RANDOM
    #: The file system of the data directory.
    files: Files = RealFiles()  # noqa: RUF009 - it has no state
    #: Threads for blocking disk I/O.
    threads: Threads = SYSTEM_THREADS
    #: Asks the name server for the addresses of another node.
    look_up: lookups.LookUp = lookups.look_up


@dataclass(frozen=True, slots=True, kw_only=True)
class HostOptions:
    """What the host shares with the rest of its process."""

    environment: HostEnvironment = field(default_factory=HostEnvironment)
    metrics: Metrics = field(default_factory=Metrics)
    #: The `known` and the `floor` of the state machines, if they have log versions.
    known: int = FIRST_VERSION
    floor: int = FIRST_VERSION
    #: The certificates of the peer port and of the links, or None for plain connections.
    tls: Tls | None = None
    #: The limits of the peer port for open connections, and for connections that are not accepted yet.
    connections_max: int = 256
    backlog: int = 128
    #: Called with the start and the end of each pause of the process.
    on_pause: Callable[[int, int], None] | None = None


def initial_addresses(settings: Settings) -> dict[NodeId, str]:
    return {node_id: settings.address_of(node_id) for node_id in settings.cluster}


def node_config(settings: Settings, group: str, leases: ReadLeases = NO_LEASES) -> NodeConfig:
    # A short lease keeps the margin of a long one, because a user may have chosen it to cover a clock that stops.
    percent = leases.drift_percent if leases.short_ms else 0
    long_margin_ms = leases.long_ms * percent // 100
    return NodeConfig(
        group=group,
        core=CoreConfig(
            id=settings.node_id,
            heartbeat_ms=settings.heartbeat_ms,
            election_timeout_min_ms=settings.election_timeout_min_ms,
            election_timeout_max_ms=settings.election_timeout_max_ms,
            election_timeout_limit_ms=settings.election_timeout_limit_ms,
            lease_ms=leases.long_ms,
            short_lease_ms=leases.short_ms,
            lease_drift_percent=leases.drift_percent,
            lease_margin_ms_min=max(unnoticed_jump_ms(settings.heartbeat_ms), long_margin_ms),
            # A follower with a stuck disk must keep getting entries until it has its verdict, and rejects its
            # clients.
            inflight_awaited_max=3 * STUCK_MS // settings.heartbeat_ms,
            # The node raises this limit when the interval between snapshots grows (`raft.snapshots.interval`).
            catch_up_bytes_max=max(settings.catch_up_bytes_max, 2 * settings.snapshot_bytes),
        ),
        voters=() if settings.join else tuple(sorted(settings.cluster)),
        addresses=initial_addresses(settings),
        replaces_empty=settings.replace_empty,
        leader_wait_ms=settings.leader_wait_ms,
        request_timeout_ms=settings.request_timeout_ms,
        request_timeout_limit_ms=settings.request_timeout_limit_ms,
        proposals_max=settings.proposals_max,
        proposals_bytes_max=settings.proposals_bytes_max,
        snapshot_entries=settings.snapshot_entries,
        snapshot_bytes=settings.snapshot_bytes,
        snapshot_entries_grow="snapshot_entries" not in settings.given,
        snapshot_bytes_grow="snapshot_bytes" not in settings.given,
        snapshot_retain_bytes_max=settings.log_retained_bytes_max,
    )


def join_settings(settings: Settings, group: str, *, has_shared_folder: bool) -> JoinSettings:
    listed = [*settings.initial_members | settings.added_addresses]
    return JoinSettings(
        address=settings.address_of(settings.node_id),
        founders=initial_addresses(settings),
        added=settings.added_addresses,
        undeployed=frozenset(listed[settings.node_count or len(listed) :]),
        joins=settings.join,
        bootstrap=settings.bootstrap,
        joins_itself=settings.join_as is not None or settings.replace_empty,
        members_file=f"{settings.cluster_id_file}.{group}" if has_shared_folder else "",
    )
