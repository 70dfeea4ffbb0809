"""Tests how a real single node reacts to disk problems: with log messages, with metrics, or by exiting."""

import os
from functools import partial

import pytest
from structlog.testing import capture_logs

from mufakat_server.common.system.disk_space import watch_disk
from mufakat_server.services.app import HOST
from mufakat_server.services.base.node import data_watch
from tests.helpers import eventually, serving
from tests.services.node_in_process import node_app, ready, ready_node

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def looks_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(data_watch, "watch_disk", partial(watch_disk, interval_seconds=0.01))


@pytest.mark.parametrize("gone", ["data", "data/cache"])
async def test_a_node_exits_when_its_directory_is_removed(tmp_path, gone):
    """Otherwise the node could keep writing for hours to files that are missing at the next start."""
    app = node_app(tmp_path)
    async with serving(app) as client:
        await ready(client)
        os.rename(tmp_path / gone, tmp_path / "elsewhere")

        failed = app[HOST].tasks.failed
        await eventually(failed.done)

    error = failed.result()
    assert isinstance(error, FileNotFoundError)
    assert str(error.filename).startswith(str(tmp_path / gone))


async def test_a_damaged_snapshot_is_moved_aside_logged_and_counted(tmp_path):
    """The node can start without the snapshot, but the operator must learn that the disk may be faulty."""
    folder = tmp_path / "data" / "lock"
    async with ready_node(tmp_path, groups="lock", snapshot_entries="10") as client:

        async def two_snapshots() -> bool:
            await client.post("/lock/acquire", json={"key": "a", "client_id": "me"})
            await client.post("/lock/release", json={"key": "a", "client_id": "me"})
            groups = (await (await client.get("/status")).json())["groups"]
            return groups["lock"]["snapshot_index"] >= 20

        await eventually(two_snapshots)
    newest = max(folder.glob("*.snapshot"))
    content = bytearray(newest.read_bytes())
    content[len(content) // 2] ^= 1
    newest.write_bytes(content)

    with capture_logs() as lines:
        async with ready_node(tmp_path, groups="lock") as client:
            page = await (await client.get("/metrics")).text()

    told = [line for line in lines if "using an older snapshot and the log" in line["event"]]
    assert [(line["group"], line["snapshot"]) for line in told] == [("lock", str(newest))]
    assert told[0]["put_aside"] == f"{newest}.damaged"
    assert not newest.exists()
    assert 'mufakat_data_put_aside_total{group="lock"} 1.0' in page
