"""Scenarios of the commands that change the files of stopped nodes."""

import gzip
import shutil
from dataclasses import replace
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pytest

from mufakat_server.raft.admission.group_identity import is_restored
from mufakat_server.raft.storage import RecoveryUnfinished, StorageError
from mufakat_server.raft.storage.files import REAL_FILES
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.raft.storage.side_directories import check_recovered
from mufakat_server.services.tools.launcher.backends import local
from mufakat_server.services.tools.launcher.home import Record, new_cluster
from mufakat_server.services.tools.launcher.recovery.backup_archive import verify_all
from mufakat_server.services.tools.offline.restore import group_id_of, is_empty
from tests.cluster.tools import GROUPS, NODES, free_port_offset
from tests.services.backups import archive_of
from tests.services.crash_injection import run_until
from tests.services.disks import write_disk
from tests.services.payload_disks import QueueDisk, stored_in

from .scenario import Scenario


def write_node(data_dir) -> None:
    """Writes the data of all groups. The queue has payloads in a file and in its log."""
    for group in ("lock", "cache"):
        write_disk(data_dir / group, group, snapshot_at=4)
    QueueDisk(data_dir / "queue").send(2).snapshot().send(1)


def content_of(directory):
    """Describes the folder of a group, without the values that depend on the time of a restore or a recovery."""
    if is_empty(directory):
        return "empty"
    try:
        found = read_directory(directory)
    except StorageError:
        return "damaged"
    if found.snapshot is None:
        return "no snapshot"
    members = found.snapshot.configuration
    payloads = stored_in(directory) if found.manifest() else None
    return members.voters, is_restored(members.group_id), found.snapshot.time_ms, len(found.entries), payloads


def remove(*folders) -> None:
    for each in folders:
        if each.exists():
            shutil.rmtree(each)


class Original:
    """A copy of some folders. To put them back is much faster than to create their content again."""

    def __init__(self, scenario, *folders):
        # The copies stay outside the scenario's folder, whose paths the test compares.
        outside = scenario.stack.enter_context(TemporaryDirectory(dir=scenario.folder.parent))
        self._copies = {each: f"{outside}/{each.name}" for each in folders}
        for folder, copy in self._copies.items():
            shutil.copytree(folder, copy, symlinks=True)

    def put_back(self):
        for folder, copy in self._copies.items():
            remove(folder)
            shutil.copytree(copy, folder, symlinks=True)


class OnLocalCluster(Scenario):
    """One node has the folder of a group on another disk."""

    #: A refused start must name this command.
    named = ""

    def set_up(self):
        write_node(self.folder / "original")
        plain, self.backup = self.folder / "all.zip", self.folder / "all.zip.gz"
        self.succeed("backup", "--data-dir", self.folder / "original", plain)
        self.backup.write_bytes(gzip.compress(plain.read_bytes()))
        self.restore = ("restore", self.backup, "--topology", "combined")
        self.record = Record("local", "combined", free_port_offset("combined"))

    def folders(self, group):
        return [self.home.root / "combined" / node / "data" / group for node in NODES]

    def arrange(self):
        elsewhere, link = self.folder / "other disk" / "lock", self.folders("lock")[1]
        remove(self.home.root, elsewhere.parent)
        elsewhere.mkdir(parents=True)
        link.parent.mkdir(parents=True)
        link.symlink_to(elsewhere)
        self.home.keep(replace(new_cluster(), record=self.record))

    def state(self):
        groups = {group: self.folders(group) for group in GROUPS}
        return {
            group: ([*map(content_of, folders)], len({*map(group_id_of, folders)}))
            for group, folders in groups.items()
        }

    def check_in_between(self, state):
        with patch.object(local, "spawn", side_effect=AssertionError(f"`up` starts a node with {state}")):
            result = self.mufakat("up", "--mode", "local")
        assert result.exit_code == 1 and f"`mufakat {self.named}" in result.output, result.exception


class Restore(OnLocalCluster):
    named = "restore"

    def set_up(self):
        super().set_up()
        self.command = self.restore


class RestoreTwoGroups(Restore):
    """Without payloads, the command has half as many steps."""

    def set_up(self):
        super().set_up()
        self.backup.write_bytes(archive_of(("lock", "cache")))


class Abandon(OnLocalCluster):
    """The restore was killed while it renamed the folders of its second group."""

    command, named = ("restore", "--abandon"), "restore"

    def set_up(self):
        super().set_up()
        super().arrange()
        steps = run_until(-1, lambda: self.succeed(*self.restore)).done
        interrupted_at = steps.index(f"rename {self.folders('queue')[1]}.restoring")
        super().arrange()
        run_until(interrupted_at, lambda: self.succeed(*self.restore))
        self.original = Original(self, self.home.root, self.folder / "other disk")

    def arrange(self):
        self.original.put_back()
        remove(*(self.folder / "tmp").iterdir())


class Wipe(OnLocalCluster):
    command, named = ("down", "--wipe"), "down --wipe"
    nothing_to_do = "No cluster is up"

    def set_up(self):
        super().set_up()
        super().arrange()
        self.succeed(*self.restore, "--group", "lock")
        self.succeed(*self.restore, "--group", "queue")
        self.original = Original(self, self.home.root, self.folder / "other disk")

    def arrange(self):
        self.original.put_back()

    def state(self):
        return super().state(), self.home.cluster_path.exists()


class RestoreOneNode(Scenario):
    nothing_to_do = "has this backup already"

    def set_up(self):
        write_node(self.folder / "original")
        backup, self.data_dir = self.folder / "all.zip", self.folder / "data"
        self.succeed("backup", "--data-dir", self.folder / "original", backup)
        members = "node1=127.0.0.1:8001,node2=127.0.0.1:8002"
        self.command = ("restore", backup, "--group", "queue", "--data-dir", self.data_dir, "--cluster", members)

    def arrange(self):
        remove(self.data_dir)

    def state(self):
        return content_of(self.data_dir / "queue")


class Recover(Scenario):
    def set_up(self):
        self.data_dir = self.folder / "node1" / "data"
        self.command = ("recover", self.data_dir, "--yes")
        write_node(self.data_dir)
        self.original = Original(self, self.data_dir)

    def arrange(self):
        self.original.put_back()

    def state(self):
        asides = [content_of(each) for each in sorted(self.data_dir.glob("*.recovered-*"))]
        return [content_of(self.data_dir / group) for group in GROUPS], asides

    def check_in_between(self, state):
        """A node exits if it cannot open one of its groups for this reason."""
        with pytest.raises(RecoveryUnfinished, match="`mufakat recover "):
            for group in GROUPS:
                check_recovered(self.data_dir / group, files=REAL_FILES)


class BackUpDisk(Scenario):
    """The backup replaces an older one."""

    def set_up(self):
        write_node(self.folder / "data")
        self.file = self.folder / "all.zip"
        self.command = ("backup", "--data-dir", self.folder / "data", self.file)

    def arrange(self):
        self.file.unlink(missing_ok=True)
        self.succeed(*self.command, "--group", "lock")

    def state(self):
        return [each.head.group for each in verify_all(self.file)]
