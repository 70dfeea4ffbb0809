"""Runs the code of `mufakat recover` on the disk of a simulated node."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch

from mufakat_server.raft.admission.group_identity import restored_group_id
from mufakat_server.raft.storage import Recovered
from mufakat_server.raft.storage.files import REAL_FILES, Files
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services.server.process_file import PROCESS_NAME
from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import World
from mufakat_server.services.tools.offline import recovery
from mufakat_server.services.tools.offline.disks import load_disk


def group_directory(node: Node, group: str) -> Path:
    return Path(node.settings().data_dir) / group


def stored_log(node: Node, group: str) -> Recovered:
    return read_directory(group_directory(node, group), files=node.disk.files)


def recover_disk(world: World, node: Node, group: str) -> str:
    """Makes a stopped node the only member of `group`, and returns the new group identity.

    The recovery needs a real file system, so it works on a temporary copy. Its result depends only on the seed.
    """
    assert not node.is_running
    files, directory = node.disk.files, group_directory(node, group)
    now_us = node.wall_beginning_us + node.clock.boottime_us(world.loop.now_us)
    random = Random(f"recovery {world.seed} {node.name} {group} {now_us}")
    group_id = restored_group_id(random.getrandbits(32), wall_us=lambda: now_us, random=random)
    with TemporaryDirectory() as temporary, patch.object(recovery, "restored_group_id", return_value=group_id):
        copy = Path(temporary) / group
        _copy_directory(files, directory, REAL_FILES, copy)
        # Simulated nodes do not write this file. Without it, a log can be mistaken for the oldest format.
        copy.with_name(PROCESS_NAME).touch()
        disk = replace(load_disk(read_directory(copy), group), written_us=now_us)
        recovery.carry_out([recovery.plan_recovery(disk, node.name)])
        for name in files.names(directory):
            files.remove(directory / name)
        _copy_directory(REAL_FILES, copy, files, directory)
    return group_id


def _copy_directory(source_files: Files, source: Path, target_files: Files, target: Path) -> None:
    target_files.make_directory(target)
    for name in sorted(source_files.names(source)):
        with closing(source_files.open_readonly(source / name)) as file:
            content = file.read(0, file.size())
        with closing(target_files.create(target / name)) as file:
            file.write(0, content)
            file.sync()
    target_files.sync_directory(target)
