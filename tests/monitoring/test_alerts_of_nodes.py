"""Causes faults of nodes, networks and disks, and checks which alerts the real metrics fire."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

import aiohttp
import pytest
from aiohttp import web

from mufakat_server.common.net import listening
from mufakat_server.services.server import groups as server_groups
from tests.monitoring.actions import call, leader_first, post, repeating, restart, stop
from tests.monitoring.recording import alert, recorded, recording_of
from tests.services.queue.backlog import backlog_of
from tests.simulation.harness.busy_host import pause_often
from tests.tls import Authority, environ_of

pytestmark = pytest.mark.nightly

#: More than the 10,000 entries by which a node may lag.
MANY_ENTRIES = 10_100


def write_entries(world, node, count):
    """Waits for each response, because concurrent requests would share an entry."""

    async def write():
        async with aiohttp.ClientSession() as session, session.ws_connect(f"{world.url(node.name)}/stream") as stream:
            await stream.receive()
            for number in range(1, count + 1):
                await stream.send_json([[number, "lock.acquire", {"key": f"job:{number}", "client_id": "a"}]])
                await stream.receive()

    before = node.context.nodes["lock"].core.log.last_index
    world.run(write())
    assert node.context.nodes["lock"].core.log.last_index >= before + count


def test_killed_leader_is_down_but_not_behind_or_unreachable():
    with recorded("lock") as (world, alerts):
        killed = world.leader("lock")
        killed.kill()
        alerts.after(1)
        write_entries(world, world.leader("lock"), MANY_ENTRIES)
        alerts.after(11, alert("NodeDown", instance=killed.name))

        killed.start()
        alerts.after(1)


@pytest.mark.parametrize("fault", ["freeze", "power_off"])
def test_node_that_does_not_close_its_connections_is_only_down(fault):
    with recorded("lock") as (world, alerts):
        getattr(world.nodes["n2"], fault)()
        alerts.after(1.5)
        alerts.after(5, alert("NodeDown", instance="n2"))


def test_nodes_are_scraped_under_another_job_name():
    with recorded("lock", nodes=1) as (world, alerts):
        alerts.job = "other"
        world.nodes["n1"].kill()
        alerts.after(4)
        alerts.after(2, alert("NotWatched", cluster=""))


@pytest.mark.parametrize("killed", [("n1", "n2"), ("n1", "n2", "n3")], ids=["majority", "all"])
def test_group_loses_its_majority(killed):
    with recorded("lock") as (world, alerts):
        for name in killed:
            world.nodes[name].kill()
        alerts.after(0.75)
        alerts.after(1, alert("NoLeader", group="lock"))
        alerts.after(6, alert("NoLeader", group="lock"), *(alert("NodeDown", instance=name) for name in killed))

        world.heal()
        alerts.after(1)


def test_isolated_node_lacks_a_leader_but_a_node_that_waits_to_join_does_not():
    with recorded("lock") as (world, alerts):
        world.add_node().start()
        world.isolate("n2")
        alerts.after(1.5)
        alerts.after(1.5, alert("NodeWithoutLeader", instance="n2", group="lock"))

        world.mend()
        alerts.after(1)


def test_link_to_a_follower_loses_large_packets():
    with recorded("queue") as (world, alerts):
        leader, follower, _ = (node.name for node in leader_first(world, "queue"))
        world.lose_large_packets(leader, follower, both_ways=False)
        assert world.run(post(world, leader, "/queue/push", queue="q", payload="v" * 5_000))["ok"]
        alerts.after(1.5)
        alerts.after(1.5, alert("LinkBlocked", instance=follower))

        world.mend()
        alerts.after(2)


def test_two_followers_cannot_reach_each_other():
    with recorded("lock") as (world, alerts):
        _, one, other = (node.name for node in leader_first(world, "lock"))
        world.cut(one, other)
        alerts.after(4)
        alerts.after(
            3, alert("PeerUnreachable", instance=one, peer=other), alert("PeerUnreachable", instance=other, peer=one)
        )

        world.mend()
        alerts.after(1)


def test_sixth_leader_change_is_more_than_a_rolling_restart_of_five_nodes_causes():
    with recorded("lock", nodes=5) as (world, alerts):
        for _ in range(5):
            restart(world, world.leader("lock"))
        alerts.after(1)

        restart(world, world.leader("lock"))
        alerts.after(1, alert("LeaderChanges", group="lock"))


def test_wrong_clock_fires_one_alert_although_all_nodes_report_it():
    with recorded("lock") as (world, alerts):
        world.nodes["n2"].wall_beginning_us += 3_600_000_000
        alerts.after(2.5)
        alerts.after(1.5, alert("NodeSick", member="n2", cause="wrong_clock"))

        world.nodes["n2"].wall_beginning_us -= 3_600_000_000
        alerts.after(2)


@pytest.mark.parametrize("period_minutes", [1, 5])
def test_node_crashes_too_seldom_to_be_sick(period_minutes):
    with recorded("lock") as (world, alerts):
        _, node, _ = leader_first(world, "lock")
        for expected in ([], [], [], [], [alert("NodeRestarts", instance=node.name)]):
            node.kill()
            world.sleep(1)
            node.start()
            alerts.after(period_minutes, *expected)


def test_follower_that_finds_the_same_leader_again_is_no_leader_change():
    with recorded("lock") as (world, alerts):
        leader, follower, _ = leader_first(world, "lock")
        for _ in range(8):
            world.isolate(follower.name)
            world.sleep(2)
            world.mend()
            alerts.after(0.5)

        assert world.leader("lock") is leader


def test_node_stalls_three_times():
    with recorded("lock", "queue") as (world, alerts):
        for expected in ([], [], [alert("Stalls", instance="n2")]):
            world.nodes["n2"].freeze()
            world.sleep(1)
            world.nodes["n2"].thaw()
            alerts.after(1, *expected)


def test_node_has_many_pauses_that_are_too_short_for_a_stall():
    with recorded("lock") as (world, alerts):
        for minutes, expected in ((4, []), (2, [alert("Overloaded", instance="n2")])):
            pause_often(world, "n2", times=120 * minutes, seconds=0.18, between=0.32)
            alerts.after(0, *expected)

        alerts.after(3)


def test_follower_falls_behind_because_its_disk_hangs():
    with recorded("lock") as (world, alerts):
        leader, slow, _ = leader_first(world, "lock")
        slow.disk.hang()
        write_entries(world, leader, MANY_ENTRIES)
        not_applied = alert("ApplyBehind", instance=slow.name, group="lock")
        sick = alert("NodeSick", member=slow.name, cause="stuck_disk")
        alerts.after(4, sick)
        alerts.after(5, sick, not_applied)
        behind = alert("FollowerBehind", instance=leader.name, group="lock", peer=slow.name)
        alerts.after(2, sick, not_applied, behind)

        world.heal()
        alerts.after(1.5)


def test_restarted_leader_with_a_hanging_disk_has_its_log_but_cannot_apply_it():
    """The new leader has no acknowledgement from the old one, and must not report the whole log as missing."""
    with recorded("lock") as (world, alerts):
        old = world.leader("lock")
        write_entries(world, old, MANY_ENTRIES)
        old.kill()
        alerts.after(1)
        world.isolate(old.name)
        old.start()
        world.sleep(5)
        old.disk.hang()
        world.mend()
        sick = alert("NodeSick", member=old.name, cause="stuck_disk")
        alerts.after(11, sick, alert("ApplyBehind", instance=old.name, group="lock"))

        replica = old.context.nodes["lock"]
        assert replica.core.log.last_index - replica.applier.applied_index > 10_000


def test_log_is_damaged():
    with recorded("lock", "queue") as (world, alerts):
        node, folder = world.nodes["n2"], Path("/data/n2/lock")
        stop(world, node)
        [segment] = (name for name in node.disk.files.names(folder) if name.endswith(".wal"))
        node.disk.files.open(folder / segment).write(100, b"damage")
        node.start()
        alerts.after(3, alert("GroupDamaged", instance="n2", group="lock"))


def test_payload_is_damaged_on_one_node_and_then_on_all():
    with backlog_of(100) as backlog, recording_of(backlog.world) as alerts:
        backlog.damage("n2", 1)
        backlog.ask("/admin/check_payloads", {}, at="n2")
        alerts.after(3)

        for name in backlog.world.nodes:
            backlog.damage(name, 2)
        backlog.ask("/admin/check_payloads", {}, at="n2")
        alerts.after(4, *(alert("PayloadsDamaged", instance=name, group="queue") for name in backlog.world.nodes))


def test_node_is_downgraded_below_the_version_of_its_log():
    def check_as_older_release(entries, known, check=server_groups.check_entries):
        check(entries, known - 1)

    with recorded("lock") as (world, alerts), patch.object(server_groups, "check_entries", check_as_older_release):
        stop(world, world.nodes["n2"])
        world.nodes["n2"].start()
        alerts.after(3, alert("ReleaseTooOld", instance="n2", group="lock"))


def test_disk_is_full():
    with recorded("queue", MUFAKAT_WAL_SEGMENT_BYTES=str(1 << 20)) as (world, alerts):
        full = next(node for node in leader_first(world, "queue")[1:] if node.name != "n1")
        full.disk.is_full = True
        for _ in range(4):
            call(world, "/queue/push", queue="mail", payload="x" * 500_000)
        alerts.after(4, alert("DiskFull", instance=full.name))

        world.heal()
        alerts.after(1)


def test_disk_is_close_to_the_margin_of_the_queues():
    with recorded("queue") as (world, alerts):
        world.nodes["n2"].disk.free_bytes = 300 << 20
        alerts.after(2, alert("DiskShort", instance="n2"))

        world.heal()
        alerts.after(1)


def test_disk_has_space_for_ten_more_hours():
    with recorded("lock", nodes=1) as (world, alerts):
        disk = world.nodes["n1"].disk
        bytes_per_minute = disk.free_bytes // (12 * 60)
        for _ in range(115):
            disk.free_bytes -= bytes_per_minute
            alerts.after(1)
        alerts.after(10, alert("DiskFilling", instance="n1"))


def test_disk_is_slow():
    with recorded("lock") as (world, alerts):
        leader, slow, tolerable = leader_first(world, "lock")
        slow.disk.delay_s, tolerable.disk.delay_s = (0.25, 0.3), (0.1, 0.15)
        with repeating(world, lambda: post(world, leader.name, "/lock/acquire", key="A", client_id="a", ttl=60), 2):
            alerts.after(9)
            alerts.after(2, alert("FsyncSlow", instance=slow.name, group="lock"))


def test_backup_is_overdue_until_one_node_knows_of_a_new_one():
    with recorded("lock", MUFAKAT_BACKUP_AGE_HOURS_MAX="1") as (world, alerts):
        # The clock of `promtool` starts in 1970.
        for node in world.nodes.values():
            node.wall_beginning_us = 60_000_000 - node.clock.boottime_us(world.loop.now_us)
        clocks = [node.context.host_state.wall_clock for node in world.nodes.values()]
        world.until(lambda: all(each.now_ms() < 120_000 for each in clocks), 10, "the nodes agree on the new date")
        for node in world.nodes.values():
            world.run(post(world, node.name, "/admin/record_backup", group="lock"))
        alerts.after(64)
        alerts.after(3, alert("BackupTooOld", group="lock"))

        world.run(post(world, "n2", "/admin/record_backup", group="lock"))
        alerts.after(2)


def test_certificate_enters_its_last_two_weeks(tmp_path, monkeypatch):
    """The clock of `promtool` starts in 1970."""
    # The simulated network has no TLS, so the node loads its certificate and then listens without it.
    monkeypatch.setattr(listening, "TlsSite", lambda runner, host, port, tls, **_: web.TCPSite(runner, host, port))
    start = datetime.fromtimestamp(0, UTC)
    files = Authority(tmp_path).issue("n1", not_before=start, not_after=start + timedelta(days=14, minutes=10))

    with recorded("lock", nodes=1, **environ_of(files)) as (_, alerts):
        alerts.after(13)
        alerts.after(2, alert("CertificateEnds", instance="n1", listener="clients"))
