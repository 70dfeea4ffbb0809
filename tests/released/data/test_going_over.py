"""Tests how current nodes upgrade the data of `fc3f489` from log version 0, while a member is down.

A majority raises the group to the floor. The other members switch to the current rules at the same log entry.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.simulation.world import World
from tests.released.data.opening import ROOT, asked, opened, running, unpacked, versions

pytestmark = pytest.mark.long


@pytest.fixture(params=["log", "snapshot"])
def world(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[World]:
    """A world with the data of `fc3f489`, in which `n3` is down."""
    unpacked(ROOT / f"fc3f489-{request.param}.tar.xz", tmp_path)
    world = opened(tmp_path)
    with running(world, ("n1", "n2")):
        world.until(lambda: versions(world) == {FLOOR}, 10, "the majority raises the groups to the floor")
        yield world


def states(world: World, group: str) -> set[tuple[int, tuple[bytes, ...]]]:
    """Returns the distinct pairs of applied index and snapshot among the running nodes."""
    nodes = [node.context.nodes[group] for node in world.nodes.values() if node.context is not None]
    # A node has no state while it installs the leader's snapshot.
    return {
        (node.applier.applied_index, tuple(node.machine.snapshot() if node.machine.has_state else ()))
        for node in nodes
    }


def check_gone_over(world: World) -> None:
    world.until(lambda: world.all_serve() and versions(world) == {KNOWN}, 30, "all go by the rules of today")
    for group in world.groups:
        world.until(lambda group=group: len(states(world, group)) == 1, 5, f"all nodes hold the same of {group}")
    assert world.failures == []


@pytest.mark.nightly_except("snapshot")
def test_member_that_was_down_reaches_the_same_state(world: World) -> None:
    def configurations() -> set[tuple[str, int]]:
        nodes = [node.context.nodes["cache"] for node in world.nodes.values() if node.context is not None]
        return {(node.core.configuration.group_id, node.core.configuration.lease_ms) for node in nodes}

    # Under the rules of version 0, dead letters count towards the limit of this queue.
    assert asked(world, "/queue/push", {"queue": "full", "payload": 1})["ok"]

    world.nodes["n3"].start()

    check_gone_over(world)
    world.until(lambda: len(configurations()) == 1 and all(all(each) for each in configurations()), 10, "all agree")


@pytest.mark.nightly_except("snapshot")
def test_node_that_joins_replays_the_entries_of_log_version_0(world: World) -> None:
    """The new node has an empty disk, so the leader sends it the initial log version."""
    new = world.add_node()
    for group in world.groups:
        member = {"id": new.name, "address": world.address(new.name), "group": group}
        assert asked(world, "/admin/members", {"add": member})["ok"]

    def has_joined() -> bool:
        return new.context is not None and all(replica.condition.admitted for replica in new.context.nodes.values())

    new.start()
    world.until(has_joined, 20, "it joins")
    for group in world.groups:
        world.until(lambda group=group: len(states(world, group)) == 1, 5, f"all nodes hold the same of {group}")
    joined = versions(world)
    new.kill()
    new.start()
    world.nodes["n3"].start()

    assert joined == {FLOOR}
    check_gone_over(world)
