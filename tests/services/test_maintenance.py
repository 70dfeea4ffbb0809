"""Tests the admin routes for backup, state hash, repair and membership changes on a real node."""

import asyncio
import errno
import os
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient

from mufakat_server.common.config import load_settings
from mufakat_server.raft.errors import NoLeader, RaftError, Stopping
from mufakat_server.raft.membership import Membership
from mufakat_server.raft.peer_messages import MemberChange
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.backup import verify_backup
from mufakat_server.services.app import create_app
from mufakat_server.services.operations import maintenance
from tests.helpers import eventually, serving


def node_app(folder: Path, **overrides: str) -> web.Application:
    values = {
        "data_dir": str(folder / "data"),
        "cluster": "node1=127.0.0.1:8001",
        # If the test host stalls, the single node steps down and is re-elected. Requests must wait long enough.
        "leader_wait_ms": "20000",
        "request_timeout_ms": "20000",
        **overrides,
    }
    return create_app(load_settings({}, values))


async def ready(client: TestClient, **headers: str) -> None:
    async def is_ready() -> bool:
        return (await client.get("/readyz", headers=headers)).status == 200

    await eventually(is_ready)


async def test_a_backup_includes_all_acknowledged_writes(tmp_path: Path) -> None:
    path = tmp_path / "queue.backup"
    async with serving(node_app(tmp_path)) as client:
        await ready(client)
        for number in range(50):
            await client.post("/queue/push", json={"queue": "q", "payload": number})

        response = await client.get("/admin/backup?group=queue")
        path.write_bytes(await response.read())

    backup = verify_backup(path)
    assert response.status == 200
    assert response.content_type == "application/vnd.mufakat.backup"
    assert (backup.head.group, backup.head.node) == ("queue", "node1")
    assert backup.meta.index >= 50


async def test_the_hash_changes_on_a_write_but_not_on_a_restart(tmp_path: Path) -> None:
    hashes = []
    async with serving(node_app(tmp_path)) as client:
        await ready(client)

        async def is_raised() -> bool:
            group = (await (await client.get("/status")).json())["groups"]["lock"]
            return group["version"] == group["known"]

        # A new group raises its log version automatically, which changes the hash.
        await eventually(is_raised)
        for _ in range(2):
            hashes.append((await (await client.get("/admin/hash?group=lock")).json())["hash"])
        await client.post("/lock/acquire", json={"key": "a", "client_id": "me"})
        hashes.append((await (await client.get("/admin/hash?group=lock")).json())["hash"])
    async with serving(node_app(tmp_path)) as client:
        await ready(client)
        await client.get("/lock/status?key=a")
        again = await (await client.get("/admin/hash?group=lock")).json()

    assert hashes[0] == hashes[1] != hashes[2]
    assert again["hash"] == hashes[2]


@pytest.mark.parametrize("path", ["/admin/backup", "/admin/hash"])
async def test_a_missing_or_unknown_group_is_rejected(tmp_path: Path, path: str) -> None:
    async with serving(node_app(tmp_path)) as client:
        missing = await client.get(path)
        unknown = await client.get(f"{path}?group=locks")
        text = (await unknown.json())["detail"]

    assert (missing.status, unknown.status) == (400, 400)
    assert "lock, queue, cache" in text


async def test_concurrent_copies_of_the_state_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each copy uses memory while it is being read."""
    monkeypatch.setattr(maintenance, "COPIES_MAX", 1)
    app = node_app(tmp_path)
    begun, blocked = asyncio.Event(), asyncio.Event()

    async def slow_hash(chunks) -> str:
        begun.set()
        await blocked.wait()
        return ""

    monkeypatch.setattr(maintenance, "hash_of", slow_hash)
    async with serving(app) as client:
        await ready(client)
        first = asyncio.ensure_future(client.get("/admin/hash?group=lock"))
        await begun.wait()
        second = await client.get("/admin/hash?group=lock")
        reason = (await second.json())["reason"]
        blocked.set()

        assert (await first).status == 200
        assert (second.status, reason) == (429, "overloaded")


async def test_a_damaged_group_is_unavailable_and_repair_moves_its_data_aside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other groups keep serving, and no data is deleted. A failed rename gives a clear error."""

    def refuse(old: object, new: object) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS), str(old), None, str(new))

    folder = tmp_path / "data" / "lock"
    async with serving(node_app(tmp_path)) as client:
        await ready(client)
        sound = await client.post("/admin/repair", json={})
    segment = min(folder.glob("*.wal"))
    content = bytearray(segment.read_bytes())
    content[content.index(b"MR", 64) + 20] ^= 1
    segment.write_bytes(content)

    async with serving(node_app(tmp_path)) as client:

        async def only_lock_is_not_ready() -> bool:
            answer = await (await client.get("/readyz")).json()
            return set(answer.get("reasons", ())) == {"lock"}

        await eventually(only_lock_is_not_ready)
        reason = (await (await client.get("/readyz")).json())["reasons"]["lock"]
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
    assert (refused.status, (served.status)) == (503, 200)
    assert (aside / segment.name).read_bytes() == bytes(content)
    assert aside.name.startswith("lock.damaged-")
    assert 'mufakat_group_refused{group="lock"} 1.0' in page
    assert 'mufakat_data_put_aside_total{group="lock"} 1.0' in page
    storage, recovered = open_storage(folder)
    storage.close()
    assert recovered.fresh


async def test_backup_and_hash_reject_head_and_cross_origin_requests(tmp_path: Path) -> None:
    """HEAD would produce a whole backup, and four image tags on another website could use up all backup slots."""
    found = {}
    async with serving(node_app(tmp_path)) as client:
        await ready(client)
        for path in ("/admin/backup?group=lock", "/admin/hash?group=lock"):
            head = await client.head(path)
            assert (head.status, head.headers["Allow"], await head.read()) == (405, "GET", b"")
            for site in ("cross-site", "same-site", "same-origin", "none"):
                response = await client.get(path, headers={"Sec-Fetch-Site": site})
                found.setdefault(site, set()).add(response.status)

    assert found == {"cross-site": {403}, "same-site": {403}, "same-origin": {200}, "none": {200}}


@pytest.mark.parametrize("error", [Stopping("stops"), NoLeader("none")])
async def test_a_partly_applied_membership_change_returns_outcome_unknown(
    error: RaftError, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The change succeeds in the first group. Then the node stops, or the second group has no leader."""
    asked: list[str] = []

    async def change(self: Membership, change: MemberChange) -> bool:
        asked.append(self._node.group)
        if len(asked) == 2:
            raise error
        return True

    monkeypatch.setattr(Membership, "change", change)
    async with serving(node_app(tmp_path)) as client:
        await ready(client)
        response = await client.post("/admin/members", json={"remove": {"id": "node9"}})
        told = await response.json()

    assert (response.status, told["reason"]) == (504, "outcome_unknown")
    assert len(asked) == 2
