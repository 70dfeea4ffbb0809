"""Skips idle time, so that a simulated hour with nothing but heartbeats takes almost no real time.

    ...──requests──│╌╌╌╌╌╌╌╌ skipped ╌╌╌╌╌╌╌╌│──a short margin──│ the next event that is due ──...

A skip advances the clocks that applications and request timeouts use. It also advances each Raft group's cluster
time: the replicated clock by which locks, message delays and cached values expire. The clock for elections and
leases (`Environment.clock_ms`) stands still during a skip, so the nodes do not notice the missing heartbeats.

The timers in `TASKS` and `CALLS` are postponed by the skipped time. A skip never goes past any other pending event.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, cast

from mufakat_server.raft.core.types import Role
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.queue.replica import features_of, store_of
from mufakat_server.services.queue.replicated.moves.apply import is_blocked

from .loop import Timer

if TYPE_CHECKING:
    from .world import World

#: Only the simulation sees a replica as a `RaftNode`. All other code outside Raft uses the interface `Replica`.
Node = RaftNode[ReplicatedMachine]

#: Interval between the checks for a possible skip.
CHECK_US = 5_000
#: A skip ends this long before a lock, message delay or cached value expires. A leader checks for expiry when its
#: wake-up timer fires. The skip postpones that timer, so the next check may come up to this long after the skip.
BEFORE_END_US = 100_000
#: No time is skipped for this long after a fault or an election, so that groups elect leaders and nodes catch up.
SETTLE_US = 5_000_000

#: Periodic tasks of nodes that give the same result if they run late.
TASKS = {
    "Joining.run",
    "Outages.run",
    "PeerLink._keep_connected",
    "PeerLink._post",
    "RedisListener.look",
    "carry_out_moves",
    "drop_absent_waiters",
    "fire_schedules",
    "record_history",
    "raise_versions",
    "watch_availability",
    "measure_loop_lag",
    "report_dates",
    "review_schedules",
    "watch_data",
}
#: Exceptions among `TASKS`: they are not postponed, but run right after a skip. They compare the wall clock with the
#: due times of messages. If they were postponed, a message that is due at the end of a skip would be late.
CLOCK_READERS = {"fire_schedules", "report_dates"}
#: Callbacks that may also run late: timers of nodes and of the client library, and retries of a TCP connect.
CALLS = {
    "aiohttp.helpers._weakref_handle",
    "aiohttp.web_protocol.RequestHandler._process_keepalive",
    "mufakat_server.common.net.listener.Listener._check_all",
    "mufakat._connection.websocket.WebSocketLink._check_timeouts",
    "mufakat_server.raft.runtime.alarm.Alarm._on_timer",
    "mufakat_server.raft.health.monitor.Monitor._on_tick",
    "mufakat_server.raft.transport.stream.Stream._ping",
    "mufakat_server.services.protocols.http.stream.stream.Stream._ping",
    "mufakat_server.services.simulation.network.Network.connect.<locals>.ask",
}


class Skipping:
    """Skips the idle time of a `World`. Creating the object starts the periodic checks."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._loop = world.loop
        self._not_before_us = 0
        #: The processes, leaders and partitions at the last check.
        self._before: object = None
        self._check()

    def _check(self) -> None:
        loop = self._loop
        now = self._cluster_state()
        if now != self._before:
            self._before, self._not_before_us = now, loop.now_us + SETTLE_US
        next_us = self._not_before_us
        if next_us <= loop.now_us and self._is_settled():
            next_us = self._due_us()
            if next_us > loop.now_us:
                self._skip((next_us - loop.now_us) // 1000)
        loop.at(max(next_us, loop.now_us) + CHECK_US, self._check)

    def _cluster_state(self) -> object:
        nodes = [(node.process, node.is_frozen) for node in self._world.nodes.values()]
        states = [each.core.state for group in self._world.groups for each in self._awake(group)]
        return nodes, [(state.term, state.leader) for state in states], tuple(self._world.cuts)

    def _is_settled(self) -> bool:
        """Returns True if no request is pending and the replicas are caught up. Ignores replicas without a leader."""
        for group in self._world.groups:
            replicas = self._awake(group)
            if any(replica.proposals.count or replica.reads.count for replica in replicas):
                return False
            heard = [replica for replica in replicas if replica.core.state.leader]
            if len({index for each in heard for index in (each.core.log.last_index, each.applier.applied_index)}) > 1:
                return False
        return True

    def _due_us(self) -> int:
        """Returns the time of the next event that must not be postponed."""
        now_us = self._loop.now_us
        dues = [at_us for at_us, each in self._loop.pending() if not self._may_be_late(each)]
        if self._loop.until_us is not None:
            dues.append(self._loop.until_us)
        for replica in self._leading():
            end_ms = replica.machine.next_due_ms()
            if end_ms is not None:
                left_ms = end_ms - replica.core.cluster_time_ms(replica.now_ms())
                dues.append(now_us + left_ms * 1000 - BEFORE_END_US)
        dues += self._background_due_us()
        return min(dues, default=now_us)

    def _background_due_us(self) -> Iterator[int]:
        """Yields the times at which the queue's leader must run a move or a sweep, or release scheduled messages."""
        for node in self._world.nodes.values():
            context = node.context
            if context is None or node.is_frozen or "queue" not in context.nodes:
                continue
            replica: Replica[Any] = context.nodes["queue"]
            if replica.leads:
                store, features = store_of(replica), features_of(replica)
                if features.sweeps.running or not all(is_blocked(store, each) for each in features.moves.running()):
                    yield self._loop.now_us
                for next_ms in (features.schedules.next_ms(), store.dates.next_due_ms()):
                    if next_ms is not None:
                        yield self._loop.now_us + next_ms * 1000 - context.host_state.wall_clock.now_us()

    def _skip(self, by_ms: int) -> None:
        for leader in self._leading():
            leader.core.cluster_time.base_ms += by_ms
            # Advance the followers' cluster time too, as heartbeats would, because one of them may become leader.
            for each in self._awake(leader.group):
                if each.core.cluster_time.received_term == leader.core.state.term:
                    each.core.cluster_time.received_ms += by_ms
        self._loop.skip(by_ms * 1000, lambda timer: timer.creator not in CLOCK_READERS and self._may_be_late(timer))

    def _awake(self, group: str) -> list[Node]:
        nodes = self._world.nodes.values()
        awake = [node.context for node in nodes if node.context is not None and not node.is_frozen]
        replicas = [cast(Node, context.nodes[group]) for context in awake if group in context.nodes]
        return [each for each in replicas if each.machine.has_state]

    def _leading(self) -> list[Node]:
        return [
            each for group in self._world.groups for each in self._awake(group) if each.core.state.role is Role.LEADER
        ]

    def _may_be_late(self, due: Timer | Callable[..., None]) -> bool:
        call: Any = due
        if isinstance(due, Timer):
            if due.creator in TASKS and due.process.name in self._world.nodes:
                return True
            call = due._callback  # type: ignore[attr-defined]  # private attribute of `Handle`
        return f"{call.__module__}.{getattr(call, '__qualname__', '')}" in CALLS
