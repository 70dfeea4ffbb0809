"""Nodes of today on data of `fc3f489`: as long as a member is away it may come back with that release, so the group
goes on by its rules; once all members know better, all of them go over in one step."""

from collections.abc import Iterator
from pathlib import Path

import aiohttp
import pytest

from mufakat_server.raft.state_machine import EARLIEST_VERSION
from mufakat_server.services.offline.restore import load_backup
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.replicated.versions import KNOWN
from mufakat_server.services.simulation.world import World
from tests.released.data.opening import ROOT, asked, opened, running, unpacked, versions

pytestmark = pytest.mark.long


@pytest.fixture(params=["log", "snapshot"])
def world(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[World]:
    """`n3` does not run."""
    unpacked(ROOT / f"fc3f489-{request.param}.tar.xz", tmp_path)
    world = opened(tmp_path)
    with running(world, ("n1", "n2")):
        world.sleep(3)
        yield world


def states(world: World, group: str) -> set[tuple[int, tuple[bytes, ...]]]:
    """Of the nodes that run: how far each is, and what it holds."""
    nodes = [node.here.nodes[group] for node in world.nodes.values() if node.here is not None]
    return {(node.applier.applied_index, tuple(node.machine.snapshot())) for node in nodes}


def check_gone_over(world: World) -> None:
    world.until(lambda: world.all_serve() and versions(world) == {KNOWN}, 30, "all go by the rules of today")
    for group in world.groups:
        world.until(lambda group=group: len(states(world, group)) == 1, 5, f"all nodes hold the same of {group}")
    assert world.failures == []


def test_a_member_that_is_away_keeps_the_group_at_the_rules_of_then(world: World) -> None:
    """They refuse what is new, and a queue that was full is full. The rest works, with all that a client can do."""
    full = asked(world, "/queue/push", {"queue": "full", "payload": 1})
    new = asked(world, "/queue/purge", {"queue": "full"})
    granted = asked(world, "/lock/acquire", {"key": "k", "client_id": "me", "wait": 5, "ttl": 60})
    held = {"key": "k", "client_id": "me", "token": granted["token"]}
    renewed = asked(world, "/lock/renew", {**held, "ttl": 90})
    other = asked(world, "/lock/release", {**held, "token": granted["token"] - 1})
    released = [asked(world, "/lock/release", held, "once") for _ in range(2)]
    read = asked(world, "/cache/read", key="absent", lease_ttl=5, wait=1)

    assert versions(world) == {EARLIEST_VERSION}
    assert asked(world, "/queue/stats", queue="bytes")["bytes"] == 16 * len('"' + 90 * "x" + '"')
    assert (full["reason"], full["detail"]) == ("quota", "this queue holds at most 8 messages; consume some first")
    assert (new["reason"], new["detail"]) == (
        "not_ready",
        "Not every node of the group knows this yet; upgrade all of them first.",
    )
    assert (granted["ok"], renewed["ok"], "lease" in read) == (True, True, True)
    assert (other["reason"], [each["ok"] for each in released]) == ("not_held", [True, True])

    world.nodes["n3"].start()
    check_gone_over(world)

    # Dead letters do not count any more.
    assert asked(world, "/queue/push", {"queue": "full", "payload": 1})["ok"]
    assert asked(world, "/queue/purge", {"queue": "full"})["ok"]


def test_nothing_that_fc3f489_cannot_read_is_in_the_log(world: World) -> None:
    """The length of leases is agreed once no member of that release can come back; no life is given before either."""

    def configurations() -> set[tuple[str, int]]:
        nodes = [node.here.nodes["cache"] for node in world.nodes.values() if node.here is not None]
        return {(node.core.configuration.life, node.core.configuration.lease_ms) for node in nodes}

    before = configurations()
    world.nodes["n3"].start()
    check_gone_over(world)
    world.until(lambda: len(configurations()) == 1 and all(all(each) for each in configurations()), 10, "all agree")

    assert before == {("", 0)}


def test_a_backup_of_that_time_says_by_which_rules_it_goes(world: World, tmp_path: Path) -> None:
    """Its node is of today, and its state of then."""

    async def back_up() -> bytes:
        url = world.url("n1") + "/admin/backup?group=queue"
        async with aiohttp.ClientSession() as session, session.get(url) as response:
            return await response.read()

    path = tmp_path / "queue.backup"
    path.write_bytes(world.run(back_up()))
    machine = SERVICES["queue"].replicated()
    machine.restore(load_backup(path).chunks)

    queue = machine.inner.store.queues["full"]
    assert (queue.ready, len(queue.in_flight), len(queue.dead)) == (4, 1, 3)
    assert queue.settings.dead_ttl_ms == 0


def test_who_goes_away_while_it_waits_is_granted_nothing(world: World) -> None:
    """Though the command of today that says so for many is not known to all."""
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


def test_a_node_that_joins_before_that_goes_by_the_same_rules(world: World) -> None:
    """Its disk is empty: the leader that takes it in says how the log began."""
    new = world.add_node()
    for group in world.groups:
        member = {"id": new.name, "address": world.address(new.name), "group": group}
        assert asked(world, "/admin/members", {"add": member})["ok"]

    def has_joined() -> bool:
        return new.here is not None and all(replica.admitted for replica in new.here.nodes.values())

    new.start()
    world.until(has_joined, 20, "it joins")
    for group in world.groups:
        world.until(lambda group=group: len(states(world, group)) == 1, 5, f"all nodes hold the same of {group}")
    joined = versions(world)
    new.kill()
    new.start()
    world.nodes["n3"].start()

    assert joined == {EARLIEST_VERSION}
    check_gone_over(world)
