"""Counts what happens in the middle of large commits (`services.cache.replicated.large_commits`).

Plans with `sizes` turn ordinary commands into large commits, and the nemesis aims its faults at their `MOMENTS`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from mufakat_server.raft.events import OPENING_TOPIC, RESTORED_TOPIC
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.simulation.world import World

MOMENTS = ("undecided", "unsettled")
EVENTS = ("leader killed", "new leader", "snapshot taken", "snapshot installed", "own snapshot loaded")
LARGE_COMMITS = tuple(f"large commit: {event} while {moment}" for event in EVENTS for moment in MOMENTS)


def _moment_of(machine: CacheMachine) -> str:
    store = machine.store
    return "" if store.large is None else MOMENTS[store.large.progress.is_decided]


def moment_at_leader(world: World) -> str:
    """Returns one of `MOMENTS`, or "" if there is no leader or no large commit."""
    leader = world.leader("cache")
    machine = leader and leader.context.nodes["cache"].machine
    return _moment_of(machine.inner) if machine and machine.has_state else ""


@contextmanager
def large_commits_counted(world: World) -> Iterator[None]:
    start, snapshot = RaftNode.start, CacheMachine.snapshot

    def count(event: str, machine: CacheMachine) -> None:
        if moment := _moment_of(machine):
            world.count(f"large commit: {event} while {moment}")

    def counted_snapshot(machine, version=0) -> Iterator[list[Any]]:
        count("snapshot taken", machine)
        return snapshot(machine, version)

    def observed_start(node: RaftNode) -> None:
        own_index, led_terms = node.core.log.snapshot.index, set[int]()

        def on_opening(_: object) -> None:
            if node.core.state.term not in led_terms:
                led_terms.add(node.core.state.term)
                count("new leader", node.machine.inner)

        def on_restored(restored: Any) -> None:
            count("snapshot installed" if restored.index > own_index else "own snapshot loaded", node.machine.inner)

        if node.group == "cache":
            node.subscribe(RESTORED_TOPIC, on_restored)
            node.subscribe(OPENING_TOPIC, on_opening)
            world.loop.process.on_death.append(
                lambda: node.leads and node.machine.has_state and count("leader killed", node.machine.inner)
            )
        start(node)

    with patch.object(RaftNode, "start", observed_start), patch.object(CacheMachine, "snapshot", counted_snapshot):
        yield
