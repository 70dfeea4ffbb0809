"""Tests how current nodes upgrade the data of `fc3f489` from log version 0.

A member that is down might return with the old release, so the group stays at version 0. When all members support a
newer version, they switch at the same log entry.
"""

from collections.abc import Iterator
from pathlib import Path

import aiohttp
import pytest

from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.simulation.world import World
from mufakat_server.services.tools.offline.restore import load_backup
from tests.released.data.opening import ROOT, asked, opened, running, unpacked, versions

pytestmark = pytest.mark.long


@pytest.fixture(params=["log", "snapshot"])
def world(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[World]:
    """A world with the data of `fc3f489`, in which `n3` is down."""
    unpacked(ROOT / f"fc3f489-{request.param}.tar.xz", tmp_path)
    world = opened(tmp_path)
    with running(world, ("n1", "n2")):
        world.sleep(3)
        yield world


def states(world: World, group: str) -> set[tuple[int, tuple[bytes, ...]]]:
    """Returns the distinct pairs of applied index and snapshot among the running nodes."""
    nodes = [node.context.nodes[group] for node in world.nodes.values() if node.context is not None]
    return {(node.applier.applied_index, tuple(node.machine.snapshot())) for node in nodes}


def check_gone_over(world: World) -> None:
    world.until(lambda: world.all_serve() and versions(world) == {KNOWN}, 30, "all go by the rules of today")
    for group in world.groups:
        world.until(lambda group=group: len(states(world, group)) == 1, 5, f"all nodes hold the same of {group}")
    assert world.failures == []


@pytest.mark.nightly_except("snapshot")
def test_group_stays_at_log_version_0_while_a_member_is_down(world: World) -> None:
    """New operations are rejected and a full queue stays full. All other client operations work."""
    full = asked(world, "/queue/push", {"queue": "full", "payload": 1})
    new = asked(world, "/queue/purge", {"queue": "full"})
    granted = asked(world, "/lock/acquire", {"key": "k", "client_id": "me", "wait": 5, "ttl": 60})
    held = {"key": "k", "client_id": "me", "token": granted["token"]}
    renewed = asked(world, "/lock/renew", {**held, "ttl": 90})
    other = asked(world, "/lock/release", {**held, "token": granted["token"] - 1})
    released = [asked(world, "/lock/release", held, "once") for _ in range(2)]
    read = asked(world, "/cache/read", key="absent", lease_ttl=5, wait=1)

    assert versions(world) == {VERSION_0}
    assert asked(world, "/queue/stats", queue="bytes")["bytes"] == 16 * len('"' + 90 * "x" + '"')
    assert (full["reason"], full["detail"]) == ("quota", "this queue holds at most 8 messages; consume some first")
    assert (new["reason"], new["detail"]) == (
        "not_ready",
        "Some nodes of the group do not support this request yet; upgrade all of them first.",
    )
    assert (granted["ok"], renewed["ok"], "lease" in read) == (True, True, True)
    assert (other["reason"], [each["ok"] for each in released]) == ("not_held", [True, True])

    world.nodes["n3"].start()
    check_gone_over(world)

    # Dead letters no longer count towards the queue's limit.
    assert asked(world, "/queue/push", {"queue": "full", "payload": 1})["ok"]
    assert asked(world, "/queue/purge", {"queue": "full"})["ok"]


@pytest.mark.nightly_except("snapshot")
def test_log_contains_nothing_that_fc3f489_cannot_read(world: World) -> None:
    """The lease duration and the group identity are set only when no member can return with that release."""

    def configurations() -> set[tuple[str, int]]:
        nodes = [node.context.nodes["cache"] for node in world.nodes.values() if node.context is not None]
        return {(node.core.configuration.group_id, node.core.configuration.lease_ms) for node in nodes}

    before = configurations()
    world.nodes["n3"].start()
    check_gone_over(world)
    world.until(lambda: len(configurations()) == 1 and all(all(each) for each in configurations()), 10, "all agree")

    assert before == {("", 0)}


@pytest.mark.nightly_except("snapshot")
def test_backup_at_log_version_0_is_restored_with_the_old_rules(world: World, tmp_path: Path) -> None:
    """A current node writes the backup, but its state is still at log version 0."""

    async def back_up() -> bytes:
        url = world.url("n1") + "/admin/backup?group=queue"
        async with aiohttp.ClientSession() as session, session.get(url) as response:
            return await response.read()

    path = tmp_path / "queue.backup"
    path.write_bytes(world.run(back_up()))
    machine = SERVICES["queue"].replicated()
    machine.restore(load_backup(path).machine.snapshot())

    queue = machine.inner.store.queues["full"]
    assert (queue.ready, len(queue.in_flight), len(queue.dead)) == (4, 1, 3)
    assert queue.settings.dead_ttl_ms == 0


@pytest.mark.nightly_except("snapshot")
def test_disconnected_waiter_is_not_granted_the_lock(world: World) -> None:
    """This must work although log version 0 lacks the command that cancels several waiters."""
    asked(world, "/lock/acquire", {"key": "k", "client_id": "one"})
    client = world.new_client()
    body = {"key": "k", "client_id": "two", "wait": 3600}
    waiting = client.start(acquire(world, body), "wait")
    world.until(lambda: bool(asked(world, "/lock/status", key="k")["waiters"]), 5, "it waits")

    client.kill()
    world.until(lambda: not asked(world, "/lock/status", key="k")["waiters"], 5, "it waits no more")
    asked(world, "/lock/release", {"key": "k", "client_id": "one"})

    assert not waiting.done()
    assert not asked(world, "/lock/status", key="k")["held"]


async def acquire(world: World, body: dict) -> None:
    async with aiohttp.ClientSession() as session, session.post(world.url("n1") + "/lock/acquire", json=body):
        pass


@pytest.mark.nightly_except("snapshot")
def test_node_that_joins_before_the_upgrade_uses_log_version_0(world: World) -> None:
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

    assert joined == {VERSION_0}
    check_gone_over(world)
