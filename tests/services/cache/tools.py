"""Shared helpers for the cache tests: a log for one state machine, and a comparable view of its state."""

from copy import deepcopy
from typing import Any

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.cache.local.filling import FillCoordinator
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated.commands import BeginLarge, ConditionalWrite, SetEviction, StagePart
from mufakat_server.services.cache.replicated.directory import STATES
from mufakat_server.services.cache.replicated.line import Line, Transition
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.store import LEASE_ENDED_TOPIC, TRANSITION_TOPIC
from tests.services.cluster import Cluster
from tests.services.log import MachineLog

#: The response of a get for an absent key.
MISS = {"ok": False, "reason": "not_found", "hit": False, "val": None, "state": "I"}
NODES = ("node1", "node2", "node3")


class Log(MachineLog):
    """Applies commands to one cache state machine and exposes the events of the last entry."""

    def __init__(self, machine: CacheMachine | None = None) -> None:
        super().__init__(machine or CacheMachine())

    @property
    def transitions(self) -> list[Transition]:
        return [each for topic, body in self.events if topic == TRANSITION_TOPIC for each in body]

    def restored(self, **bounds: int) -> Log:
        """Returns a copy of this log with a state machine restored from a snapshot."""
        again = Log(copy(self.machine, **bounds))
        again.index, again.time_ms = self.index, self.time_ms
        return again

    def ended(self) -> list[str]:
        """Returns the keys whose fill leases ended in the last entry."""
        return [body for topic, body in self.events if topic == LEASE_ENDED_TOPIC]


def coordinator(cluster: Cluster, node: str = "node1") -> FillCoordinator:
    return local_cache(cluster.hosts[node]).fills


def lines_of(machine: CacheMachine) -> list[Line]:
    """Returns all stored lines, including expired and invalidated lines that are not swept yet."""
    return [*machine.store.lines.unpinned(), *machine.store.pinned.values()]


def observable(machine: CacheMachine) -> dict[str, Any]:
    """Returns all replicated or observable state, including orderings and deadlines."""
    store = machine.store
    deadlines, leases, tags = store.deadlines, store.fill_leases, store.tags
    return {
        "snapshot": list(machine.snapshot()),
        "columns": list(machine.snapshot(KNOWN)),
        "keys": [(key, store.lines[key].version) for key in store.keys],
        "expiring": (store.lines.expiring._counts.copy(), store.lines.expiring._sums_ms.copy()),
        "recency": [list(order) for order in store.lines._orders],
        "scan order": sorted(store.by_checksum.starting_at(0)),
        "pinned": (list(store.pinned), deepcopy(store.lines.usage)),
        "buckets": {time: list(keys) for time, keys in deadlines._buckets.items() if keys},
        "late locks": list(store.late_locks),
        "lease order": list(leases.due),
        "leases": (list(leases.by_key.values()), dict(leases._invalidated), leases._forgotten_index),
        "tags": sorted((tag, list(tags.keys_of(tag))) for part in tags.live.parts for tag in part),
        "dead tags": [(each.tag, each.index, list(each.keys)) for each in tags.to_sweep.values()],
        "due": machine.next_due_ms(),
        "statistics": store.statistics(),
        "census": {node: {s: n for s, n in store.count_by_state(node).items() if s in STATES} for node in NODES},
        "time": store.time_ms,
    }


def copy(machine: CacheMachine, version: int = KNOWN, /, **bounds: int) -> CacheMachine:
    """Returns a state machine restored from a serialized snapshot of `machine`."""
    restored = CacheMachine(**bounds)
    restored.restore(unpack(pack(list(machine.snapshot(version)))))
    return restored


def cache(policy="volatile-first", **limits):
    log = Log(CacheMachine(**limits))
    log.apply(SetEviction(policy))
    return log


def changes(keys, value=b"1", ttl_ms=None):
    return tuple((key, value, ttl_ms, (), False) for key in keys)


def redis_set(keys, value=b"1", ttl_ms=None, **fields):
    return ConditionalWrite((), changes(keys, value, ttl_ms), "node1", wall_ms=1, **fields)


def begin_large(log, staged):
    log.apply(BeginLarge("node1"))
    log.apply(StagePart(changes=staged, wall_ms=1))
