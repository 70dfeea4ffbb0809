"""Tests what nodes with empty disks do under MUFAKAT_BOOTSTRAP and MUFAKAT_REPLACE_EMPTY."""

import pytest

from mufakat_server.services.simulation.world import mufakat_world
from tests.simulation.test_world import acquire

pytestmark = pytest.mark.long


def lock_world(seed=1, nodes=3, **settings):
    settings = {f"MUFAKAT_{name.upper()}": value for name, value in settings.items()}
    return mufakat_world(seed=seed, nodes=nodes, groups=("lock",), settings=settings)


def replica(world, name):
    return world.nodes[name].context.nodes["lock"]


def wait_bound(world, count=3):
    def is_bound():
        leader = world.leader("lock")
        if leader is None or not world.all_serve():
            return False
        configuration = replica(world, leader.name).core.configuration
        incarnations = {name: replica(world, name).incarnation for name in world.nodes}
        return len(configuration.voters) == count and dict(configuration.incarnations) == incarnations

    world.until(is_bound, 60, "all nodes are voters with their present disks")
    world.sleep(1)


def wipe(world, *names):
    for name in names:
        world.nodes[name].lose_disk()
    for name in names:
        world.nodes[name].start()


@pytest.mark.parametrize(("bootstrap", "founds"), [("majority", True), ("all", False), ("backup", False)])
def test_two_lost_disks_while_the_survivor_is_unreachable(bootstrap, founds):
    with lock_world() as world:
        wait_bound(world)
        for node in world.nodes.values():
            node.variables |= {"MUFAKAT_BOOTSTRAP": bootstrap, "MUFAKAT_REPLACE_EMPTY": "true"}
        world.isolate("n3")

        wipe(world, "n1", "n2")
        world.sleep(30)

        assert [replica(world, name).admitted for name in ("n1", "n2")] == [founds, founds]
        if not founds:
            assert "n3" in replica(world, "n1").not_ready_reason
            world.mend()
            world.sleep(30)
            assert "no leader that could admit it" in replica(world, "n1").not_ready_reason


@pytest.mark.parametrize(
    ("variable", "value", "reason"),
    [
        ("MUFAKAT_BOOTSTRAP", "all", ""),
        ("MUFAKAT_BOOTSTRAP", "backup", "waits for `mufakat restore FILE`"),
        ("MUFAKAT_JOIN", "true", "MUFAKAT_JOIN forbids a new group"),
    ],
)
def test_all_disks_are_empty(variable, value, reason):
    with lock_world() as world:
        for node in world.nodes.values():
            node.variables[variable] = value

        wipe(world, *world.nodes)
        world.sleep(5)

        assert world.all_serve() == (not reason)
        assert all(reason in replica(world, name).not_ready_reason for name in world.nodes)


def test_empty_node_at_the_address_of_the_survivor_does_not_speak_for_it():
    """An outdated name of a pod can lead to another pod."""
    with lock_world(bootstrap="all") as world:
        other = world.add_node()
        other.start()
        cluster = f"n1={world.address('n1')},n2={world.address('n2')},n3={world.address(other.name)}"
        world.nodes["n3"].kill()
        for name in ("n1", "n2"):
            world.nodes[name].variables["MUFAKAT_CLUSTER"] = cluster

        wipe(world, "n1", "n2")
        world.sleep(5)

        assert replica(world, "n1").not_ready_reason.endswith("no reply from: n3")


@pytest.mark.parametrize("seed", range(3))
def test_each_disk_is_lost_in_turn_and_replaced_without_a_command(seed):
    with lock_world(seed, bootstrap="all", replace_empty="true") as world:
        wait_bound(world)
        token = acquire(world, "n1")["token"]

        for name in (world.leader("lock").name, *world.nodes):
            wipe(world, name)
            wait_bound(world)

        assert not acquire(world, "n2", client_id="another")["ok"]
        assert acquire(world, "n2", "B")["token"] > token


def test_wiped_member_stays_rejected_without_the_setting():
    with lock_world() as world:
        wait_bound(world)
        world.nodes["n2"].variables["MUFAKAT_JOIN_AS"] = world.address("n2")

        wipe(world, "n2")
        world.sleep(10)

        assert "mufakat member remove n2" in replica(world, "n2").not_ready_reason


def test_replacement_waits_until_all_other_voters_respond():
    with lock_world(nodes=5, replace_empty="true") as world:
        wait_bound(world, 5)
        world.nodes["n5"].kill()
        world.sleep(3)

        wipe(world, "n2")
        world.sleep(10)

        assert replica(world, "n2").not_ready_reason.endswith("replaced automatically when n5 responds again")
        assert len(replica(world, "n1").core.configuration.voters) == 5
        world.nodes["n5"].start()
        wait_bound(world, 5)


@pytest.mark.parametrize("is_running", [True, False])
def test_second_node_with_a_members_id_does_not_replace_it(is_running):
    with lock_world(replace_empty="true") as world:
        wait_bound(world)
        before = replica(world, "n1").core.configuration
        twin = world.add_node()
        cluster = f"n1={world.address('n1')},n2={world.address('n2')},n3={world.address(twin.name)}"
        twin.variables |= {"MUFAKAT_NODE_ID": "n3", "MUFAKAT_CLUSTER": cluster}
        if not is_running:
            world.nodes["n3"].kill()

        twin.start()
        world.sleep(10)

        assert replica(world, "n1").core.configuration == before
