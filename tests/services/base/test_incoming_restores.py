"""Tests how a node installs and undoes a restore. `tests/interruptions` tests the sending command."""

import asyncio
from contextlib import closing
from dataclasses import replace

import pytest

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, EntryKind, HardState
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.incarnation import take_incarnation
from mufakat_server.services.base.node import incoming_restores
from mufakat_server.services.base.node.incoming_restores import IncomingRestores
from mufakat_server.services.tools.offline.restore import group_id_of, load_backup, write_group
from tests.helpers import eventually
from tests.services.backups import backup_in
from tests.services.crash_injection import STEPS_MAX, run_until


@pytest.fixture
def group(tmp_path):
    return load_backup(backup_in(tmp_path, "lock"))


def restores_of(data_dir):
    settings = replace(load_settings({}), data_dir=str(data_dir), groups=("lock",))
    return IncomingRestores(settings, restart=lambda: None)


def linked(folder):
    """Returns a data directory whose group is on another disk."""
    (folder / "other disk" / "lock").mkdir(parents=True)
    (folder / "data").mkdir()
    (folder / "data" / "lock").symlink_to(folder / "other disk" / "lock")
    return folder / "data"


def start(data_dir):
    """Opens the group as a starting node does. Returns its identity and its incarnation."""
    restores_of(data_dir).delete_leftovers()
    storage, recovered = open_storage(data_dir / "lock")
    with closing(storage):
        incarnation = take_incarnation(data_dir / "lock", fresh=recovered.fresh)
    assert [*data_dir.parent.rglob("*.incoming-*")] == []
    return group_id_of(data_dir / "lock"), incarnation


@pytest.mark.long
def test_a_node_that_dies_during_the_installation_keeps_its_incarnation(group, tmp_path):
    """A leader may have bound that incarnation, and would reject another one."""
    group_ids = set()
    for step in range(STEPS_MAX):
        data_dir = linked(tmp_path / str(step))
        _, incarnation = start(data_dir)
        restores = restores_of(data_dir)
        incoming = asyncio.run(restores.begin("lock", group.group_id, 1))
        write_group(group, incoming.folder / "lock", voters=["node1"])
        restores.finish([incoming])

        run = run_until(step, lambda restores=restores: asyncio.run(restores.close()))

        group_id, kept = start(data_dir)
        assert kept == incarnation, run.killed_before
        group_ids.add(group_id)
        if not run.killed_before:
            break
    assert group_ids == {"", group.group_id} and group_id == group.group_id


@pytest.mark.long
def test_a_node_that_dies_while_it_undoes_a_restore_has_all_of_it_or_nothing(group, tmp_path):
    group_ids = set()
    for step in range(STEPS_MAX):
        data_dir = linked(tmp_path / str(step))
        write_group(group, data_dir / "lock", voters=["node1"])
        restores = restores_of(data_dir)
        restores.undo("lock", group.group_id, group.index)

        run = run_until(step, lambda restores=restores: asyncio.run(restores.close()))

        group_ids.add(group_id := start(data_dir)[0])
        if not run.killed_before:
            break
    assert group_ids == {"", group.group_id} and group_id == ""


async def test_a_restore_is_not_undone_if_an_entry_has_arrived_in_the_meantime(group, tmp_path):
    meta = write_group(group, tmp_path / "lock", voters=["node1"])
    restores = restores_of(tmp_path)
    restores.undo("lock", group.group_id, group.index)
    entry = Entry(meta.index + 1, meta.term + 1, meta.time_ms, EntryKind.NOOP, b"")
    with closing(open_storage(tmp_path / "lock")[0]) as storage:
        storage.write([Persist(HardState(entry.term), (entry,))])

    await restores.close()

    assert group_id_of(tmp_path / "lock") == group.group_id


async def test_the_files_of_a_restore_are_deleted_when_the_node_joins_without_them(group, tmp_path, monkeypatch):
    monkeypatch.setattr(incoming_restores, "CHECK_SECONDS", 0.01)
    restores, asked, has_joined = restores_of(tmp_path), [], False

    def has_data(name):
        asked.append(name)
        return has_joined

    task = asyncio.create_task(restores.delete_needless(has_data))
    incoming = await restores.begin("lock", group.group_id, 1)
    await eventually(lambda: len(asked) > 1)
    assert incoming.folder.exists()

    has_joined = True

    await eventually(lambda: not incoming.folder.exists())
    task.cancel()
