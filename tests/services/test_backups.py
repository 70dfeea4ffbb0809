"""Tests the backup over the stream, and the record of the last backup (services/operations/backups.py)."""

import base64
import time
from typing import Any

from aiohttp.test_utils import TestClient

from mufakat_server.raft.storage.backup import verify_backup
from mufakat_server.services.node.last_backup import FILE_NAME
from mufakat_server.services.operations import backups
from tests.services.test_maintenance import get, ready_node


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
