"""Tests on simulated nodes that a nearly full disk stops the sends at all nodes, but not the consumers."""

import pytest

from mufakat_server.services.base.node.space.disk import MARGIN_BYTES
from mufakat_server.services.base.node.space.reports import GroupReports
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import call, leader_first, post, sqs
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS

pytestmark = pytest.mark.long


@pytest.fixture
def world():
    with mufakat_world(seed=5, groups=("queue",), settings=FEW_HEARTBEATS) as world:
        world.until_all_serve()
        world.sleep(3)
        yield world
        assert world.failures == []


def shorten(world, node):
    node.disk.free_bytes = MARGIN_BYTES - (1 << 20)
    world.sleep(6)


def push(world, node="n1", key=None, **body):
    headers = None if key is None else {"Idempotency-Key": key}
    return world.run(post(world, node, "/queue/push", headers, queue="q", payload=1, **body))


@pytest.mark.parametrize("position", [0, 1], ids=["leader", "follower"])
def test_sends_stop_at_all_nodes_until_the_space_returns(world, position):
    short = leader_first(world, "queue")[position]
    push(world)
    shorten(world, short)
    world.sleep(30)

    rejected = [push(world, name, key="k") for name in world.nodes]
    call(world, "/queue/ack", msg_id=call(world, "/queue/deq", queue="q")["msg_id"])
    call(world, "/queue/purge", queue="q")
    world.heal()
    world.sleep(1)

    assert all(each["reason"] == "quota" and f"disk of {short.name}" in each["detail"] for each in rejected)
    assert push(world, key="k") == {"ok": True, "msg_id": "2"}


def test_all_nodes_reject_sends_before_the_log_names_the_short_disk(world, monkeypatch):
    """Regression: on a small disk, the entry waited behind sends that took the rest of the space."""
    monkeypatch.setattr(GroupReports, "_change", lambda *_: None)

    shorten(world, world.nodes["n1"])

    assert [push(world, name)["reason"] for name in world.nodes] == ["quota"] * 3


def test_the_log_counts_towards_the_margin_and_a_snapshot_drops_consumed_messages(world):
    node = world.nodes["n1"]
    replica = node.context.nodes["queue"]
    for _ in range(3):
        call(world, "/queue/push", queue="q", payload="x" * 1_000_000)
    call(world, "/queue/purge", queue="q")

    shorten(world, node)
    assert push(world)["ok"] and replica.snapshotter.taken == 0
    node.disk.free_bytes = MARGIN_BYTES // 2
    world.sleep(6)

    assert not push(world)["ok"] and replica.snapshotter.taken == 1


def test_every_kind_of_send_is_rejected(world):
    url = world.run(sqs(world, "n1", "CreateQueue", QueueName="q"))["QueueUrl"]
    push(world)
    held = call(world, "/queue/deq", queue="q", visibility=600)["msg_id"]
    shorten(world, world.nodes["n2"])
    call(world, "/queue/schedule", name="s", queue="q", payload=1, every=1)
    world.sleep(3)

    responses = [
        push(world, dedup_id="new"),
        push(world, not_before="2000-01-01T00:00:00Z"),
        world.run(post(world, "n1", "/queue/enq_batch", messages=[{"payload": 1}])),
        world.run(post(world, "n1", "/queue/ack", msg_id=held, then=[{"payload": "larger"}])),
        world.run(sqs(world, "n1", "SendMessage", QueueUrl=url, MessageBody="1")),
    ]

    assert all("is nearly full" in str(each) for each in responses), responses
    assert world.leader("queue").context.nodes["queue"].machine.inner.store.next_id == 2
    call(world, "/queue/ack", msg_id=held, then=[{"payload": 2}])


def test_retry_of_an_executed_send_gets_its_response(world):
    leader, follower, _ = leader_first(world, "queue")
    first = [push(world, leader.name, key="k"), push(world, leader.name, dedup_id="d")]
    shorten(world, leader)

    again = [push(world, follower.name, key="k"), push(world, follower.name, dedup_id="d")]

    assert again == [{**first[0], "replayed": True}, {**first[1], "duplicate": True}]


def test_sends_resume_after_the_node_with_the_short_disk_has_stopped(world):
    leader, short, _ = leader_first(world, "queue")
    shorten(world, short)
    assert not push(world, leader.name)["ok"]

    short.kill()
    world.sleep(16)

    assert push(world, leader.name)["ok"]


def test_a_short_disk_that_only_a_follower_hears_of_stops_no_sends(world):
    leader, short, third = leader_first(world, "queue")
    shorten(world, short)

    world.cut(short.name, leader.name)
    world.sleep(17)

    assert push(world, leader.name)["ok"] and push(world, third.name)["ok"]
    world.mend()
    world.sleep(6)
    assert [push(world, name)["reason"] for name in world.nodes] == ["quota"] * 3


def test_a_node_without_a_leader_does_not_report_a_shortage_that_has_ended(world):
    """Its clients must try another node, which they do not after a 429."""
    leader, short, isolated = leader_first(world, "queue")
    shorten(world, short)

    world.isolate(isolated.name)
    short.heal()
    world.sleep(6)

    assert push(world, leader.name)["ok"]
    assert push(world, isolated.name)["reason"] == "no_quorum"
