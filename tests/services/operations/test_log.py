"""Tests `GET /log` and `mufakat wal dump` with the entries of real requests."""

import asyncio
import re
import shutil
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, EntryKind, HardState
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.dump import dump
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.operations.log.descriptions import describe_entry
from mufakat_server.services.operations.log.operations import ENTRIES_MAX
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.helpers import serving
from tests.released.data.opening import REDIS_PORT, ROOT, unpacked, versions
from tests.services.disks import damage_log
from tests.services.node_in_process import node_app, ready_node
from tests.services.protocols.redis.tools import RedisClient
from tests.services.protocols.sqs.requests import serialized
from tests.services.tools.commands import run

pytestmark = pytest.mark.long

#: Stands in every field that must not be shown.
S = "SECRET"
#: An entry's line in a dump. The groups are its index and its description.
DUMPED = re.compile(r" +\d+  ENTRY {7}(\d+)@\d+ [A-Z]+ \d+ bytes, time \d+  (.+)")


def request(world: World, path: str, body: Any = None, *, token: str = "", status: int = 200, **options: Any) -> Any:
    async def send() -> Any:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        method = "GET" if body is None and "data" not in options else "POST"
        async with (
            aiohttp.ClientSession(headers=headers) as session,
            session.request(method, world.url("n1") + path, json=body, **options) as response,
        ):
            assert response.status == status, await response.text()
            return await response.json(content_type=None)

    return world.run(send())


def sqs(world: World, operation: str, **members: Any) -> Any:
    made = serialized(operation, world.url("n1"), **members)
    return request(world, "/", data=made.body, headers=dict(made.headers.items()))


def redis(world: World, *commands: tuple[Any, ...]) -> None:
    async def send() -> None:
        client = RedisClient(*await asyncio.open_connection(world.nodes["n1"].host.address, REDIS_PORT))
        for command in commands:
            await client(*command)
        await client.close()

    world.run(send())


def world_with(**settings: Any) -> Any:
    given = {f"MUFAKAT_{name.upper()}": str(value) for name, value in {"redis_port": REDIS_PORT, **settings}.items()}
    return mufakat_world(seed=3, nodes=1, settings=given)


def wait_raised(world: World) -> None:
    world.until(lambda: versions(world) == {KNOWN}, 30, "the groups use the newest log version")


def descriptions(world: World, group: str, token: str = "") -> dict[int, str]:
    entries = request(world, f"/log?group={group}&limit={ENTRIES_MAX}", token=token)["entries"]
    return {entry["index"]: entry["description"] for entry in entries}


def of_requests(world: World, group: str, token: str = "") -> list[str]:
    """Returns the descriptions without those of the entries that the node appends by itself."""
    own = ("new leader", "configuration", "log version", "clock tick", "lock.drop_waiters", "cache.set_")
    return [text for text in descriptions(world, group, token).values() if not text.startswith(own)]


def check_dump(world: World, group: str) -> None:
    """Checks that the dump has the descriptions of `/log`, and that neither has the marker of the stored data."""
    shown, node = descriptions(world, group), world.nodes["n1"]
    lines = list(dump(Path("/data/n1") / group, describe_entry=describe_entry, files=node.disk.files))
    log = node.context.nodes[group].core.log

    assert any(S.encode() in log.entry(index).data for index in shown)
    assert {int(found[1]): found[2] for found in map(DUMPED.fullmatch, lines) if found}.items() >= shown.items()
    assert S not in str([lines, request(world, f"/log?group={group}&limit={ENTRIES_MAX}")])


def test_http_requests_are_described_without_their_values():
    with world_with() as world:
        # Only the second leader of a group writes a no-op.
        world.nodes["n1"].kill()
        world.heal()
        world.until_all_serve()
        wait_raised(world)
        request(world, "/lock/acquire", {"key": "A", "client_id": S, "value": S}, headers={"Idempotency-Key": S})
        request(world, "/lock/release", {"key": "A", "client_id": S})
        request(world, "/admin/limits", {"group": "lock", "limits": {"holds_max": 12_345}})
        request(world, "/queue/push", {"queue": "jobs", "payload": S, "headers": {S: S}, "dedup_id": S})
        message = request(world, "/queue/deq", {"queue": "jobs", "consumer": S})
        request(world, "/queue/reject", {"msg_id": message["msg_id"], "receipt": message["receipt"], "reason": S})
        request(world, "/queue/delete", {"queue": "jobs"})
        request(world, "/cache/put", {"key": "k", "val": S, "tags": [S]})
        request(world, "/cache/mput", {"items": [{"key": f"k{number}", "val": S} for number in range(15)]})
        request(world, "/cache/delete", {"key": "k"})

        assert {"new leader (no-op)", "configuration: voters n1", f"log version {KNOWN}"} <= {
            *descriptions(world, "lock").values()
        }
        assert of_requests(world, "lock") == ["lock.acquire A", "lock.release A", "admin.set_limits"]
        assert of_requests(world, "queue") == [
            "queue.enq jobs",
            "queue.deq jobs",
            f"queue.reject message {message['msg_id']}",
            "queue.delete jobs",
        ]
        assert of_requests(world, "cache") == ["cache.put k", "cache.mput k0, k1, k2 and 12 more", "cache.delete k"]
        for group in world.groups:
            check_dump(world, group)


def test_sqs_requests_are_described_without_their_values():
    with world_with() as world:
        wait_raised(world)
        url = sqs(world, "CreateQueue", QueueName="jobs", tags={S: S})["QueueUrl"]
        attributes = {S: {"DataType": "String", "StringValue": S}}
        sqs(world, "SendMessage", QueueUrl=url, MessageBody=S, MessageAttributes=attributes)
        (message,) = sqs(world, "ReceiveMessage", QueueUrl=url)["Messages"]
        sqs(world, "DeleteMessage", QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        sqs(world, "PurgeQueue", QueueUrl=url)

        assert of_requests(world, "queue") == [
            "queue.config jobs",
            "queue.enq_batch jobs",
            "queue.receive jobs",
            "queue.ack_batch message 1",
            "queue.purge jobs",
        ]
        check_dump(world, "queue")


def test_redis_commands_are_described_without_their_values():
    with world_with() as world:
        wait_raised(world)
        redis(
            world,
            ("set", "k", S),
            ("hset", "hash", S, S),
            ("script", "load", f"return '{S}'"),
            ("eval", f"return redis.call('rpush', KEYS[1], ARGV[1], '{S}')", 1, "list", S),
            ("publish", "news", S),
            ("select", 3),
            ("mset", b"\xff\x1b", S, "b", S),
        )

        assert of_requests(world, "cache") == [
            "cache.commit k",
            "cache.commit hash",
            "redis.script",
            "cache.commit list",
            "redis.publish news",
            r"cache.commit \xff\x1b (db 3), b (db 3)",
        ]
        check_dump(world, "cache")


def test_a_token_with_prefixes_sees_only_its_own_names():
    writer, reader, limited = "token-of-client", "token-of-reader", "token-of-team"
    with world_with(auth_tokens=f"client:{writer},reader:{reader},reader prefix=mine- token={limited}") as world:
        wait_raised(world)
        for name in ("mine-a", "other-a"):
            request(world, "/lock/acquire", {"key": name, "client_id": S}, token=writer)
        message = request(world, "/queue/push", {"queue": "other-a", "payload": S}, token=writer)
        request(world, "/queue/cancel", {"msg_ids": [message["msg_id"]]}, token=writer)
        redis(world, ("auth", writer), ("select", 10), ("mset", "other-a", S, "mine-a", S), ("publish", "other-a", S))

        request(world, "/log?group=lock", status=401)
        assert [text for group in world.groups for text in of_requests(world, group, limited)] == [
            "lock.acquire mine-a",
            "lock.acquire (hidden)",
            "queue.enq (hidden)",
            "queue.cancel (hidden)",
            "cache.commit mine-a (db 10) and 1 more",
            "redis.publish (hidden)",
        ]
        assert of_requests(world, "lock", reader) == ["lock.acquire mine-a", "lock.acquire other-a"]


def indexes(world: World, query: str) -> list[int]:
    return [entry["index"] for entry in request(world, f"/log?group=lock&{query}")["entries"]]


def test_limit_and_to_select_the_entries():
    with world_with() as world:
        wait_raised(world)
        for number in range(25):
            request(world, "/lock/acquire", {"key": f"k{number}", "client_id": "me"})
        log = request(world, "/log?group=lock")
        last = log["last_index"]

        assert (len(log["entries"]), log["first_index"], log["commit_index"], log["overwritten"]) == (20, 1, last, [])
        assert log["entries"][-1] == {"index": last, "term": 1, "description": "lock.acquire k24", "committed": True}
        assert indexes(world, "limit=2") == indexes(world, f"limit=2&to={last + 9}") == [last - 1, last]
        assert indexes(world, "limit=2&to=7") == [6, 7]
        assert indexes(world, "to=2") == [1, 2]
        for wrong in ("lock&limit=0", f"lock&limit={ENTRIES_MAX + 1}", "lock&to=-1", "none"):
            request(world, f"/log?group={wrong}", status=400)


@pytest.mark.parametrize("retained_bytes", [0, 1_000])
def test_a_compacted_log_lists_only_the_entries_that_remain(retained_bytes):
    with world_with(snapshot_entries=10, log_retained_bytes_max=retained_bytes) as world:
        for number in range(25):
            request(world, "/lock/acquire", {"key": f"k{number}", "client_id": "me"})
        replica = world.nodes["n1"].context.nodes["lock"]
        world.until(lambda: replica.core.log.first_index > 2, 30, "the log is compacted")
        world.sleep(5)
        log = request(world, f"/log?group=lock&limit={ENTRIES_MAX}")

        assert log["entries"] or not retained_bytes
        assert [entry["index"] for entry in log["entries"]] == [*range(log["first_index"], log["last_index"] + 1)]
        assert indexes(world, f"to={log['first_index'] - 1}") == []


async def test_a_damaged_group_has_no_log_but_its_intact_entries_are_dumped(tmp_path):
    async with ready_node(tmp_path) as client:
        for key in "xyz":
            await client.post("/lock/acquire", json={"key": key, "client_id": S})
    damage_log(tmp_path / "data" / "lock")

    async with serving(node_app(tmp_path)) as client:
        damaged, intact = await client.get("/log?group=lock"), await client.get("/log?group=cache")
        reason = (await damaged.json())["reason"]
    dumped = run("wal", "dump", tmp_path / "data").output

    assert (damaged.status, reason, intact.status) == (503, "storage_failed", 200)
    assert "not a valid record" in dumped and "  lock.acquire z\n" in dumped and S not in dumped


def test_a_dump_does_not_rewrite_a_name_that_looks_like_a_command(tmp_path, monkeypatch):
    monkeypatch.setenv("_MUFAKAT_CALLER", "make")
    storage, _ = open_storage(tmp_path)
    entry = Entry(1, 1, 5, EntryKind.COMMAND, encode_command(Acquire("`mufakat up`", S)))
    storage.write([Persist(HardState(1), (entry,))])
    storage.close()

    assert 'time 5  lock.acquire "`mufakat up`"\n' in run("wal", "dump", tmp_path).output


@pytest.mark.parametrize("archive", sorted(ROOT.glob("*.tar.xz")), ids=lambda path: path.name)
@pytest.mark.nightly_except("*-snapshot*")
def test_the_files_of_each_release_are_dumped_from_a_renamed_folder(archive, tmp_path):
    unpacked(archive, tmp_path)

    for number, group in enumerate(("lock", "queue", "cache")):
        result = run("wal", "dump", shutil.move(tmp_path / "n1" / group, tmp_path / f"copy {number}"))
        texts = [DUMPED.fullmatch(line)[2] for line in result.output.splitlines() if "  ENTRY  " in line]

        assert result.exit_code == 0
        words = {re.split("[ .:]", text.removeprefix("batch: "))[0] for text in texts}
        assert words - {"new", "clock", "configuration", "log", "admin", "redis"} == {group}
