"""Tests the admin routes for backup, state hash, repair and membership changes on a real node."""

import asyncio
import base64
import errno
import os
import time
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from aiohttp.test_utils import TestClient

from mufakat_server.raft.errors import NoLeader, Stopping
from mufakat_server.raft.group.membership import Membership
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.backup import backup_chunks, verify_backup
from mufakat_server.services.base.node import operator_state
from mufakat_server.services.base.node.last_backup import FILE_NAME
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.operations import backups, maintenance
from tests.helpers import eventually, serving
from tests.services.disks import damage_log
from tests.services.node_in_process import get, node_app, ready_node, why_lock_is_not_ready
from tests.services.sample_states import restored

pytestmark = pytest.mark.long


async def test_a_backup_includes_all_acknowledged_writes(tmp_path):
    path = tmp_path / "queue.backup"
    async with ready_node(tmp_path, groups="queue") as client:
        for number in range(10):
            await client.post("/queue/push", json={"queue": "q", "payload": number})

        response = await client.get("/admin/backup?group=queue")
        path.write_bytes(await response.read())

    backup = verify_backup(path)
    assert response.status == 200
    assert response.content_type == "application/vnd.mufakat.backup"
    assert (backup.head.group, backup.head.node) == ("queue", "node1")
    assert restored("queue", backup_chunks(path)).inner.store.queues["q"].ready == 10


async def test_the_hash_changes_on_a_write_but_not_on_a_restart(tmp_path):
    """A new group first raises its log version, which changes the hash. The status and the metrics report that."""
    async with ready_node(tmp_path) as client:

        async def is_raised() -> bool:
            groups = (await get(client, "/status"))["groups"].values()
            return {(each["version"], each["known"]) for each in groups} == {(KNOWN, KNOWN)}

        await eventually(is_raised)
        assert f'mufakat_log_version{{group="lock"}} {float(KNOWN)}' in await (await client.get("/metrics")).text()
        first, second = [await get(client, "/admin/hash?group=lock") for _ in range(2)]
        await client.post("/lock/acquire", json={"key": "a", "client_id": "me"})
        written = await get(client, "/admin/hash?group=lock")
    async with ready_node(tmp_path) as client:
        await client.get("/lock/status?key=a")
        restarted = await get(client, "/admin/hash?group=lock")

    assert first["hash"] == second["hash"] != written["hash"] == restarted["hash"]


async def test_concurrent_copies_of_the_state_are_limited(tmp_path, monkeypatch):
    """Each copy uses memory while it is being read."""
    monkeypatch.setattr(operator_state, "COPIES_MAX", 1)
    begun, blocked = asyncio.Event(), asyncio.Event()

    async def slow_hash(chunks) -> str:
        begun.set()
        await blocked.wait()
        return ""

    monkeypatch.setattr(maintenance, "hash_of", slow_hash)
    async with ready_node(tmp_path, groups="lock") as client:
        first = asyncio.ensure_future(client.get("/admin/hash?group=lock"))
        await begun.wait()
        second = await client.get("/admin/hash?group=lock")
        reason = (await second.json())["reason"]
        blocked.set()

        assert (await first).status == 200
        assert (second.status, reason) == (429, "overloaded")


async def test_a_damaged_group_is_unavailable_and_repair_moves_its_data_aside(tmp_path, monkeypatch):
    """The other groups keep serving, and no data is deleted. A failed rename gives a clear error."""

    def refuse(old: object, new: object) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS), str(old), None, str(new))

    folder = tmp_path / "data" / "lock"
    async with ready_node(tmp_path) as client:
        sound = await client.post("/admin/repair", json={})
        for key in "xyz":
            await client.post("/lock/acquire", json={"key": key, "client_id": "me"})
    segment = damage_log(folder)
    content = segment.read_bytes()

    async with serving(node_app(tmp_path)) as client:
        reason = await why_lock_is_not_ready(client)
        refused = await client.post("/lock/acquire", json={"key": "a", "client_id": "me"})
        served = await client.post("/cache/put", json={"key": "a", "val": 1})
        with monkeypatch.context() as patched:
            patched.setattr(os, "replace", refuse)
            hindered = await client.post("/admin/repair", json={"group": "lock"})
            hindrance = (await hindered.json())["detail"]
        answer = await (await client.post("/admin/repair", json={"group": "lock"})).json()
        page = await (await client.get("/metrics")).text()

    aside = Path(answer["put_aside"]["lock"])
    assert sound.status == 400
    assert hindered.status == 503
    assert f"{folder} to {folder}.damaged-" in hindrance and "Read-only file system" in hindrance
    assert str(segment) in reason and "mufakat repair node1" in reason
    assert (refused.status, served.status) == (503, 200)
    assert (aside / segment.name).read_bytes() == content
    assert aside.name.startswith("lock.damaged-")
    assert 'mufakat_group_refused{group="lock"} 1.0' in page
    assert 'mufakat_data_put_aside_total{group="lock"} 1.0' in page
    storage, recovered = open_storage(folder)
    storage.close()
    assert recovered.fresh


async def test_backup_and_hash_reject_a_wrong_group_head_and_cross_origin_requests(tmp_path):
    """HEAD would produce a whole backup, and four image tags on another website could use up all backup slots."""
    async with ready_node(tmp_path) as client:
        for path in ("/admin/backup", "/admin/hash"):
            missing, unknown = await client.get(path), await client.get(f"{path}?group=locks")
            assert (missing.status, unknown.status) == (400, 400)
            assert "lock, queue, cache" in (await unknown.json())["detail"]

            head = await client.head(f"{path}?group=lock")
            assert (head.status, head.headers["Allow"], await head.read()) == (405, "GET", b"")

            for site, status in {"cross-site": 403, "same-site": 403, "same-origin": 200, "none": 200}.items():
                assert (await client.get(f"{path}?group=lock", headers={"Sec-Fetch-Site": site})).status == status


async def test_a_partly_applied_membership_change_returns_outcome_unknown(tmp_path, monkeypatch):
    """The change succeeds in the first group. Then the node stops, or the second group has no leader."""
    async with ready_node(tmp_path) as client:
        for error in (Stopping("stops"), NoLeader("none")):
            monkeypatch.setattr(Membership, "change", AsyncMock(side_effect=[True, error]))

            response = await client.post("/admin/members", json={"remove": {"id": "node9"}})

            assert (response.status, (await response.json())["reason"]) == (504, "outcome_unknown")
            assert Membership.change.call_count == 2


async def test_replace_needs_a_member_and_excludes_the_other_changes(tmp_path):
    member = {"id": "node9"}
    async with ready_node(tmp_path, groups="lock") as client:
        both = await client.post("/admin/members", json={"remove": member, "replace": member})
        stranger = await (await client.post("/admin/members", json={"replace": member})).json()

    assert (both.status, stranger["reason"]) == (400, "membership_refused")
    assert "not a member" in stranger["detail"]


# The backup over the stream, and the record of the last backup


async def backup_over_stream(client: TestClient, credit: int, **headers: str) -> tuple[int, list[Any]]:
    """Returns the final status and the data of the events."""
    events = []
    async with client.ws_connect("/stream", headers=headers) as socket:
        await socket.receive_json()
        await socket.send_json([[1, "admin.backup_parts", {"group": "lock"}, {"credit": credit}]])
        while True:
            for _, status, body in await socket.receive_json():
                if status != 100:
                    return status, events
                events.append(body["data"])


async def test_parts_form_a_backup_file(tmp_path, monkeypatch):
    monkeypatch.setattr(backups, "PART_BYTES_MAX", 16)
    async with ready_node(tmp_path, groups="lock") as client:
        status, (file, *parts) = await backup_over_stream(client, 1000)
        last = (await get(client, "/backups"))["groups"]["lock"]

    path = tmp_path / file["name"]
    path.write_bytes(b"".join(base64.b64decode(part["base64"]) for part in parts))
    assert status == 200
    assert verify_backup(path).head.taken_ms / 1000 == last["taken_at"]


async def test_stalled_backup_is_aborted_and_not_recorded(tmp_path, monkeypatch):
    monkeypatch.setattr(backups, "STALL_SECONDS_MAX", 0.01)
    async with ready_node(tmp_path, groups="lock") as client:
        status, events = await backup_over_stream(client, 2)

        assert (status, len(events)) == (408, 2)
        assert (await get(client, "/backups"))["groups"] == {"lock": None}


async def test_only_an_admin_gets_a_backup_over_the_stream(tmp_path):
    async with ready_node(tmp_path, groups="lock", auth_tokens="client:a-token-of-a-client") as client:
        assert await backup_over_stream(client, 1000, Authorization="Bearer a-token-of-a-client") == (403, [])


async def test_time_of_the_last_backup_survives_a_restart_and_a_damaged_record_does_no_harm(tmp_path):
    began = time.time()
    async with ready_node(tmp_path, groups="lock,queue,cache") as client:
        await (await client.get("/admin/backup?group=queue")).read()
    (tmp_path / "data" / "cache" / FILE_NAME).write_text("damaged")

    async with ready_node(tmp_path, groups="lock,queue,cache") as client:
        groups = (await get(client, "/backups"))["groups"]

    assert (groups["lock"], groups["cache"]) == (None, None)
    assert 0 <= groups["queue"]["age_s"] <= time.time() - began
