"""Tests what nodes with empty or reverted disks do under MUFAKAT_BOOTSTRAP and MUFAKAT_REPLACE_EMPTY."""

from copy import deepcopy

import pytest

from mufakat_server.raft.admission.answers import RETURNED_MS_MAX
from mufakat_server.raft.core import founding
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.services.simulation.world import mufakat_world
from tests.helpers import admission_problem
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS
from tests.simulation.fixtures.http_requests import acquire, ask

pytestmark = pytest.mark.long

#: Longer than every timer of the admission, together with an election.
WAIT_S = RETURNED_MS_MAX / 1000 + 2


def lock_world(seed=1, nodes=3, **settings):
    settings = {f"MUFAKAT_{name.upper()}": value for name, value in settings.items()}
    return mufakat_world(seed=seed, nodes=nodes, groups=("lock",), settings=FEW_HEARTBEATS | settings)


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
        world.sleep(WAIT_S)

        assert [replica(world, name).condition.admitted for name in ("n1", "n2")] == [founds, founds]
        if not founds:
            assert "n3" in admission_problem(replica(world, "n1"))
            world.mend()
            world.sleep(WAIT_S)
            assert "no leader that could admit it" in admission_problem(replica(world, "n1"))


def test_by_default_two_lost_disks_grant_no_lock_that_a_stopped_node_holds():
    with lock_world() as world:
        acquire(world, "n3")
        world.nodes["n3"].kill()

        wipe(world, "n1", "n2")
        world.sleep(WAIT_S)

        assert world.leader("lock") is None
        assert "no reply from: n3." in admission_problem(replica(world, "n1"))


@pytest.mark.catches("wiped_disk_takes_part_at_once")
def test_wiped_node_does_not_elect_a_node_that_lacks_a_granted_lock():
    with lock_world() as world:
        wait_bound(world)
        leader = world.leader("lock")
        lagging, wiped = (name for name in world.nodes if name != leader.name)
        world.isolate(lagging)
        acquire(world, leader.name)
        leader.kill()

        wipe(world, wiped)
        world.mend()
        world.sleep(5)

        assert world.leader("lock") is None
        leader.start()
        assert not acquire(world, lagging, client_id="another")["ok"]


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
        assert all(reason in admission_problem(replica(world, name)) for name in world.nodes)


def test_empty_node_at_the_address_of_the_survivor_does_not_speak_for_it():
    """An outdated name of a pod can lead to another pod."""
    with lock_world() as world:
        other = world.add_node()
        other.start()
        cluster = f"n1={world.address('n1')},n2={world.address('n2')},n3={world.address(other.name)}"
        world.nodes["n3"].kill()
        for name in ("n1", "n2"):
            world.nodes[name].variables["MUFAKAT_CLUSTER"] = cluster

        wipe(world, "n1", "n2")
        world.sleep(5)

        assert "no reply from: n3." in admission_problem(replica(world, "n1"))


@pytest.mark.parametrize("seed", range(3))
def test_each_disk_is_lost_in_turn_and_replaced_without_a_command(seed):
    with lock_world(seed, replace_empty="true") as world:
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
        world.sleep(WAIT_S)

        assert "mufakat member remove n2" in admission_problem(replica(world, "n2"))


def test_replacement_waits_until_all_other_voters_respond():
    with lock_world(nodes=5, replace_empty="true") as world:
        wait_bound(world, 5)
        world.nodes["n5"].kill()
        world.sleep(3)

        wipe(world, "n2")
        world.sleep(WAIT_S)

        assert admission_problem(replica(world, "n2")).endswith("replaced automatically when n5 responds again")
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
        world.sleep(WAIT_S)

        assert replica(world, "n1").core.configuration == before


@pytest.mark.parametrize("restarts", [False, True])
def test_admitted_nodes_without_entries_do_not_elect_each_other(restarts, monkeypatch):
    """n1 and n2 are a majority of the initial members, and the real group has failed before they got any entry."""
    with lock_world() as world:
        for _ in range(2):
            added = world.add_node()
            added.variables["MUFAKAT_JOIN_AS"] = world.address(added.name)
            added.start()
        wait_bound(world, 5)
        receive = RaftNode.receive
        for name in ("n1", "n2"):
            world.nodes[name].lose_disk()
            for change in ({"remove": {"id": name}}, {"add": {"id": name, "address": world.address(name)}}):
                world.run(ask(f"{world.url('n3')}/admin/members", change))

        def lose_entries(node, message):
            if node.id not in ("n1", "n2") or message.sender in ("n1", "n2"):
                receive(node, message)

        with monkeypatch.context() as patch:
            patch.setattr(RaftNode, "receive", lose_entries)
            for name in ("n1", "n2"):
                world.nodes[name].start()
            world.sleep(0.5)
            world.until(
                lambda: replica(world, "n1").condition.admitted and replica(world, "n2").condition.admitted,
                10,
                "admitted",
            )
            world.sleep(0.1)
            for name in ("n3", "n4", "n5", *(("n1", "n2") if restarts else ())):
                world.nodes[name].kill()
        for name in ("n1", "n2") if restarts else ():
            world.nodes[name].start()
        world.sleep(10)

        assert world.leader("lock") is None
        world.heal()
        wait_bound(world, 5)


@pytest.mark.parametrize("nodes", [1, 3])
def test_founders_that_restart_before_the_first_election_still_create_the_group(nodes):
    with lock_world(nodes=nodes) as world:
        wipe(world, *world.nodes)
        founders = world.nodes.values()
        world.until(lambda: all(each.is_serving for each in founders), 5, "they run")
        world.until(
            lambda: all(replica(world, name).condition.admitted for name in world.nodes), 5, "they are founders"
        )
        world.sleep(0.1)
        assert all(replica(world, name).core.log.last_index == 0 for name in world.nodes)

        for node in founders:
            node.kill()
        world.heal()

        wait_bound(world, nodes)


def test_founder_that_lost_power_before_its_first_write_votes_without_a_leader():
    with lock_world() as world:
        for node in world.nodes.values():
            node.lose_disk()
        n1, n2, n3 = world.nodes.values()
        n3.start()
        world.until(lambda: n3.is_serving, 10, "n3 replies to the founders")
        n3.disk.hang()
        n1.start()
        n2.start()
        wait_ready(world, "n1", "n2")
        acquire(world, "n1")
        n3.power_off()
        n2.power_off()
        world.until(lambda: not replica(world, "n1").leader, 10, "n1 has no leader")

        n3.heal()

        wait_ready(world, "n1", "n3")
        assert not acquire(world, "n3", client_id="another")["ok"]


def add_fourth_member(world, node_count):
    added = world.add_node()
    added.variables["MUFAKAT_JOIN_AS"] = world.address("n4")
    for node in world.nodes.values():
        node.variables |= {"MUFAKAT_ADDED_NODES": f"n4={world.address('n4')}", "MUFAKAT_NODE_COUNT": node_count}
    added.start()
    wait_bound(world, 4)


@pytest.mark.parametrize("node_count", ["0", "3", "4"])
def test_added_member_with_data_prevents_a_new_group(node_count):
    """`kubectl scale` adds a pod, but does not change the count."""
    with lock_world() as world:
        add_fourth_member(world, node_count)

        wipe(world, "n1", "n2", "n3")
        world.sleep(WAIT_S)

        assert "no leader that could admit it" in admission_problem(replica(world, "n1"))


@pytest.mark.parametrize("node_count", ["0", "4"])
def test_silent_added_member_prevents_a_new_group_until_it_is_empty(node_count):
    with lock_world() as world:
        add_fourth_member(world, node_count)
        world.nodes["n4"].kill()

        wipe(world, "n1", "n2", "n3")
        world.sleep(WAIT_S)

        for name in ("n1", "n2", "n3"):
            assert not replica(world, name).condition.admitted
            assert "no reply from: n4." in admission_problem(replica(world, name))
        wipe(world, "n4")
        wait_bound(world, 4)


def test_node_beyond_the_count_need_not_reply():
    with lock_world(added_nodes="n4=10.0.0.4:8000", node_count="3") as world:
        wait_bound(world)

        assert acquire(world, "n1")["ok"]


def test_count_never_excuses_an_initial_member():
    with lock_world(node_count="2") as world:
        world.nodes["n3"].kill()

        wipe(world, "n1", "n2")
        world.sleep(WAIT_S)

        assert "no reply from: n3." in admission_problem(replica(world, "n1"))


# A second group


def entries_of(world, name):
    log = replica(world, name).core.log
    return [log.entry(index) for index in range(log.first_index, log.last_index + 1)]


def wait_ready(world, *names):
    def is_ready(name):
        return world.nodes[name].is_serving and replica(world, name).status().ready

    world.until(lambda: all(map(is_ready, names)), 30, f"{', '.join(names)} are ready")


@pytest.mark.parametrize(("old_has_identity", "new_has_identity"), [(True, True), (False, True), (False, False)])
def test_new_group_never_overwrites_the_survivor(old_has_identity, new_has_identity, monkeypatch):
    """n3 has never run in the old group, so the survivor does not know its disk."""

    def create(names, has_identity):
        with monkeypatch.context() as patch:
            if not has_identity:
                patch.setattr(founding, "first_configuration", lambda raft: None)
            wipe(world, *names)
            wait_ready(world, *names)

    with lock_world(bootstrap="majority") as world:
        world.nodes["n3"].lose_disk()
        create(("n1", "n2"), old_has_identity)
        acquire(world, "n2")
        world.sleep(0.1)
        before = entries_of(world, "n2")
        world.nodes["n2"].kill()
        create(("n1", "n3"), new_has_identity)

        world.nodes["n2"].start()
        for leader in ("n1", "n3"):
            world.run(ask(f"{world.url('n1')}/admin/transfer_leader", {"to": leader}))
            acquire(world, leader, leader)
            world.sleep(5)

            assert entries_of(world, "n2") == before
            assert "To keep the data of n2, stop all nodes" in replica(world, "n2").status().not_ready_reason


@pytest.mark.parametrize("bootstrap", ["all", "majority"])
@pytest.mark.parametrize("is_stored", [False, True])
def test_founders_agree_on_one_identity_if_the_first_leader_crashes(is_stored, bootstrap):
    with lock_world(bootstrap=bootstrap) as world:
        wipe(world, *world.nodes)
        world.loop.run_while(lambda: world.leader("lock") is None, world.loop.now_us + 10_000_000)
        first = world.leader("lock")
        world.isolate(first.name)
        world.sleep(0.1 * is_stored)
        first.power_off()
        others = [name for name in world.nodes if name != first.name]
        acquire(world, others[0])

        world.heal()
        wait_bound(world)

        assert len({replica(world, name).group_id for name in world.nodes}) == 1
        assert not acquire(world, first.name, client_id="another")["ok"]


@pytest.mark.parametrize(("wiped", "survivors"), [("n1 n2", "n3"), ("n1 n2 n3", "n4 n5")])
def test_evidence_of_the_group_outlasts_the_survivors_and_a_restart(wiped, survivors):
    wiped, survivors = wiped.split(), survivors.split()
    with lock_world(nodes=len(wiped + survivors), bootstrap="majority") as world:
        wipe(world, *wiped)
        world.sleep(2)
        for node in world.nodes.values():
            node.power_off()
        for name in wiped:
            world.nodes[name].heal()
        world.sleep(8)

        assert not any(replica(world, name).condition.admitted for name in wiped)
        reason = admission_problem(replica(world, "n1"))
        assert all(f"`mufakat {command}" in reason for command in ("recover", "restore", "down --wipe"))
        wipe(world, *world.nodes)
        world.until_all_serve()


def test_two_lost_disks_of_five_are_both_replaced():
    with lock_world(nodes=5, replace_empty="true") as world:
        acquire(world, "n1")

        wipe(world, "n2", "n4")

        wait_bound(world, 5)
        assert not acquire(world, "n4", client_id="another")["ok"]


# A disk that went back in time


def revert_a_follower(world):
    """Returns the names of the leader and of the follower, which now lacks the lock A."""
    wait_bound(world)
    leader = world.leader("lock").name
    node = next(node for name, node in world.nodes.items() if name != leader)
    earlier = deepcopy(node.disk.root)
    acquire(world, leader)
    world.sleep(0.1)
    node.kill()
    node.disk.root = earlier
    node.start()
    return leader, node.name


def test_reverted_follower_keeps_its_log_and_stays_out_until_it_is_added_again():
    with lock_world() as world:
        leader, name = revert_a_follower(world)
        world.sleep(3)
        assert dict(replica(world, leader).status().replication_lags)[name] > 0
        for node in world.nodes.values():
            node.kill()
        world.heal()
        world.sleep(6)

        reason = replica(world, name).status().not_ready_reason
        assert "went back in time" in reason and f"`mufakat member remove {name}`" in reason
        assert entries_of(world, name)
        for change in ({"remove": {"id": name}}, {"add": {"id": name, "address": world.address(name)}}):
            world.run(ask(f"{world.url(leader)}/admin/members", change))
        wait_bound(world)
        world.nodes[leader].kill()
        assert not acquire(world, name, client_id="another")["ok"]


def test_reverted_follower_is_replaced_with_the_setting():
    with lock_world(replace_empty="true") as world:
        before = {replica(world, name).incarnation for name in world.nodes}
        leader, name = revert_a_follower(world)

        wait_bound(world)

        assert replica(world, name).incarnation not in before
        world.nodes[leader].kill()
        assert not acquire(world, name, client_id="another")["ok"]
