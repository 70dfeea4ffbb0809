"""Tests that a node gets clocks, randomness, files and limits from `Environment`
(services/base/node/environment.py)."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.raft.admission.group_identity import made_us
from mufakat_server.raft.storage.backup import verify_backup
from mufakat_server.raft.storage.incarnation import load_group_id
from mufakat_server.services.app import QUOTAS, create_app, serve
from mufakat_server.services.base.node.environment import SYSTEM, Environment
from mufakat_server.services.protocols.http.routes import CONTEXT
from tests.cluster.tools import free_node_port
from tests.helpers import eventually, serving
from tests.raft.storage.memory import MemoryFiles
from tests.services.node_in_process import ready

#: 2030-01-01.
WALL_US = 1_893_456_000_000_000


def settings_of(folder: Path, **values: str) -> Settings:
    cluster = f"node1=127.0.0.1:{free_node_port()}"
    return load_settings({}, {"data_dir": str(folder / "data"), "cluster": cluster, "cluster_id": "c-1", **values})


@pytest.fixture
def outside() -> Environment:
    """Returns an environment as in a simulation, with in-memory files, a fixed seed and a fixed date."""
    return replace(
        SYSTEM,
        files=MemoryFiles(),
        random=Random(7),
        wall_us=lambda: WALL_US,
        look_at_disk=lambda directories: DiskSpace(1, 2),
    )


@pytest.mark.long
async def test_repair_uses_the_injected_file_system(tmp_path, outside):
    settings, files = settings_of(tmp_path), outside.files
    async with serving(create_app(settings, outside)) as client:
        await ready(client)
    segment = next(path for path in files.contents if path.parent.name == "lock" and path.suffix == ".wal")
    files.contents[segment][files.contents[segment].index(b"MR", 64) + 20] ^= 1

    async with serving(create_app(settings, outside)) as client:
        told = [await (await client.post("/admin/repair", json={})).json() for _ in range(2)]

    aside = tmp_path / "data" / "lock.damaged-20300101T000000"
    assert [answer["put_aside"] for answer in told] == [{"lock": str(aside)}] * 2
    assert segment.name in files.names(aside) and "lock" not in files.names(aside.parent)


async def test_the_same_seed_gives_the_same_ids_and_random_state(tmp_path, outside):
    """A simulation is reproducible only if the node has no other source of randomness."""

    async def names(seed: int) -> list[object]:
        files = MemoryFiles()
        app = create_app(settings_of(tmp_path), replace(outside, files=files, random=Random(seed)))
        async with serving(app):
            here = app[CONTEXT]
            told: list[object] = [here.boot]
            for node in here.nodes.values():
                told += [node.incarnation, node.core.random.getstate(), node.proposals._last_batch]
            segments = [path for path in files.contents if path.suffix == ".wal"]
            return [*told, *(bytes(files.contents[path][:64]) for path in segments)]

    first, again, other = [await names(seed) for seed in (1, 1, 2)]

    assert first == again
    assert not any(one == two for one, two in zip(first, other, strict=True))


@pytest.mark.long
async def test_group_identities_and_backups_use_the_injected_wall_clock(tmp_path, outside):
    async with serving(create_app(settings_of(tmp_path, groups="lock"), outside)) as client:
        await ready(client)
        group_id = await eventually(
            lambda: load_group_id(tmp_path / "data" / "lock", fresh=False, files=outside.files)
        )
        response = await client.get("/admin/backup?group=lock")
        (tmp_path / "lock.backup").write_bytes(await response.read())

    assert made_us(group_id) == WALL_US
    assert verify_backup(tmp_path / "lock.backup").head.taken_ms == WALL_US // 1_000


async def test_the_open_file_limit_is_read_once(tmp_path, outside):
    """The client port and the peer port must compute their quotas from the same value."""
    open_files_max = Mock(return_value=1_000)
    app = create_app(settings_of(tmp_path), replace(outside, open_files_max=open_files_max))

    async with serving(app):
        assert 0 < app[QUOTAS].clients < 1_000

    open_files_max.assert_called_once()


async def test_a_node_without_peers_logs_that_it_is_a_cluster_of_one(tmp_path, outside):
    """This helps an operator to notice missing cluster settings."""
    with capture_logs() as logged:
        async with serving(create_app(settings_of(tmp_path, groups="lock"), outside)):
            pass

    assert any("this node is a cluster of one" in line["event"] for line in logged)


async def test_serve_returns_the_first_fatal_error_of_a_background_task(tmp_path, outside):
    """The node uses this mechanism to exit when its data directory is lost."""
    error = OSError("the directory is another one")

    async def extra_tasks(on_fatal: Callable[[BaseException], None]) -> None:
        on_fatal(error)
        on_fatal(OSError("a second one counts for nothing"))

    served = serve(settings_of(tmp_path, groups="lock"), outside, asyncio.Event(), extra_tasks={"x": extra_tasks})

    assert await asyncio.wait_for(served, 30) is error
