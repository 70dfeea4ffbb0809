"""Tests the longest key and the largest cache value on real nodes."""

import asyncio
import random
from base64 import b64encode
from urllib.parse import quote

import aiohttp
import pytest
import redis

import mufakat
from mufakat_server.services.cache.databases import name_in
from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, down, up
from mufakat_server.services.tools.launcher.recovery.backups import take_backup
from mufakat_server.services.tools.launcher.recovery.restoring import restore_cluster
from mufakat_server.services.tools.launcher.redis_ports import redis_port
from tests.cluster.tools import ask, kill_process_of, replicas_agree, running_cluster, wait_raised, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

KEY_BYTES, VALUE_BYTES = 16 << 10, 32 << 20
#: The longest stored key: a binary Redis key in another database.
REDIS_KEY = b"\xff" * KEY_BYTES
KEY = name_in(15, REDIS_KEY)
SLOW = {"headers": {"Mufakat-Timeout-Ms": "30000"}, "timeout_seconds": 40}


def test_the_largest_value_and_element_survive_a_catch_up_a_restart_and_a_backup(tmp_path):
    data = random.Random(1).randbytes(VALUE_BYTES)
    value = {"$bytes": b64encode(data).decode()}
    settings = {"MUFAKAT_SNAPSHOT_BYTES": str(16 << 20), "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0"}
    settings["MUFAKAT_SNAPSHOT_ENTRIES"] = "50"

    def send(node, *words):
        port = redis_port(cluster.backend.cluster, cluster.backend.topology.node(node))
        with redis.Redis("127.0.0.1", port, db=15, socket_timeout=40) as client:
            return client.execute_command(*words)

    def is_intact():
        # Return a bool, because pytest would compare and print the values on a failure.
        read = ask(cluster.port("node3"), f"/cache/read?key={quote(KEY)}", **SLOW)[1]["value"]["value"]
        return read == value and send("node3", "GET", REDIS_KEY) == data == send("node3", "LINDEX", "list", 0)

    def has_logged(node, event, index):
        records = [each for each in cluster.log_records(node) if each.get("group") == "cache"]
        return any(event in each.values() and each["index"] >= index for each in records)

    def is_in_snapshots():
        ask(cluster.port("node1"), "/cache/incr", {"key": "entries"})
        return all(has_logged(node, "snapshot taken", version) for node in ("node1", "node2"))

    with running_cluster(tmp_path, settings) as cluster:
        wait_raised(cluster.port("node1"))
        kill_process_of(cluster, "node3")
        ask(cluster.port("node1"), "/cache/incr", {"key": "entries"})
        send("node1", "RPUSH", "list", data)
        version = ask(cluster.port("node1"), "/cache/put", {"key": KEY, "val": value}, **SLOW)[1]["version"]
        wait_until(is_in_snapshots)

        cluster.start("node3")
        assert is_intact() and has_logged("node3", "snapshot installed", version)
        assert replicas_agree(cluster.ports(), "cache")

        down(cluster.surroundings, wipe=False)
        up(cluster.surroundings, UpOptions())
        assert is_intact() and has_logged("node3", "snapshot loaded", version)

        take_backup(cluster.surroundings, "cache", tmp_path / "cache.backup")
        down(cluster.surroundings, wipe=True)
        restore_cluster(cluster.surroundings.home, tmp_path / "cache.backup", "combined")
        up(cluster.surroundings, UpOptions("combined", "local", cluster.port_offset))
        assert is_intact()


async def test_the_library_writes_the_largest_value_once_although_the_leader_dies(combined):
    leader, value = combined.leader("cache"), "x" * VALUE_BYTES
    port = combined.ports(without=leader)[0]
    wait_raised(port)

    def applied():
        return ask(port, "/status")[1]["groups"]["cache"]["applied_index"]

    def kill_during_the_write():
        wait_until(lambda: applied() > before + 3)
        kill_process_of(combined, leader)

    before = applied()
    async with mufakat.connect(f"127.0.0.1:{port}", timeout=60) as client:
        await asyncio.gather(client.cache().put(KEY, value, if_version=0), asyncio.to_thread(kill_during_the_write))
        is_intact = await client.cache().get(KEY) == value

    assert is_intact


async def test_a_relay_forwards_the_largest_value(combined):
    url, value = f"http://127.0.0.1:{combined.port('node1')}/stream?node=node2", "x" * VALUE_BYTES
    wait_raised(combined.port("node2"))

    async with aiohttp.ClientSession() as session, session.ws_connect(url, max_msg_size=0) as socket:
        await socket.receive()
        await socket.send_json([[1, "cache.put", {"key": KEY, "val": value}, {"timeout_ms": 30_000}]])
        assert (await socket.receive_json())[0][2]["ok"]
        await socket.send_json([[2, "cache.get", {"key": KEY}]])
        is_intact = (await socket.receive_json())[0][2]["val"] == value

    assert is_intact
