"""Disasters for disks, files and ports: corruption, data loss, a full disk, restore, recovery, another cluster.

A disaster runs right after the cluster was healed. It destroys the data of at most one node, unless it also
restores or recovers the data itself.
"""

import contextlib
import os
import random
import shutil
import signal
import subprocess
import time
from pathlib import Path

from bench.node import is_ready
from tests.chaos.operator.actions import Action
from tests.chaos.operator.checker import check_world, files_below, status_of
from tests.chaos.operator.healing import check_no_lost_writes, heal
from tests.chaos.operator.world import ADDED, TOPOLOGY, World, wait
from tests.cluster.tools import GROUPS

#: A node must exit within this time after its data directory was deleted.
ENDS_SECONDS_MAX = 15.0
READY_SECONDS_MAX = 60.0
#: The first bytes of a log record, and the number of records that must follow a corrupted record so that it does
#: not look like a torn write.
RECORD_MARK = b"MR"
RECORDS_BEHIND_MIN = 3
FILL_BYTES = 1 << 16


def empty(folder: Path) -> None:
    """Deletes the contents of a directory, like `rm -rf FOLDER/*`. The directory may be a symlink."""
    for path in list(folder.iterdir()) if folder.is_dir() else []:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)


def damage_wal(world: World, chance: random.Random):
    """Kills a node and flips a bit in the middle of its newest log segment. Usually also repairs the node."""
    node_id, group = chance.choice(world.founders), chance.choice(GROUPS)
    world.mufakat("kill", node_id)
    path = max((world.data_dir(node_id) / group).glob("*.wal"), default=None)
    if path is None:
        return False
    content = bytearray(path.read_bytes())
    places = [at for at in range(150, len(content)) if content.startswith(RECORD_MARK, at)]
    if len(places) < 2 * RECORDS_BEHIND_MIN:
        return False
    content[places[len(places) // 2] + 30] ^= 1
    path.write_bytes(content)
    world.note(f"a byte of {path.relative_to(world.home)} was changed")
    if chance.random() < 0.5:
        world.mufakat("start", node_id)
    if chance.random() < 0.5:
        world.mufakat("repair", node_id, cut_off=(signal.SIGKILL, chance.uniform(0.3, 5)))
    if chance.random() < 0.7:
        world.require(world.mufakat("repair", node_id), 0, 1)


def wipe_disk(world: World, chance: random.Random):
    """Stops a node, deletes its data and restarts it. Sometimes also removes and adds the node, as documented."""
    node_id = chance.choice(world.founders)
    world.mufakat(chance.choice(("stop", "kill")), node_id)
    empty(world.data_dir(node_id))
    world.note(f"all data of {node_id} was deleted")
    world.mufakat("start", node_id)
    if chance.random() < 0.5:
        world.mufakat("member", "remove", node_id)
        world.mufakat("member", "add", node_id)


def delete_while_running(world: World, chance: random.Random):
    """Deletes data of a running node, and checks that the node exits."""
    node_id = chance.choice(world.founders)
    pids = world.pids(node_id)
    if not pids:
        return False
    data_dir = world.data_dir(node_id)
    what = chance.choice(("all", "all", "PROCESS", "a group"))
    world.note(f"{what} of the data of {node_id} is deleted while it runs")
    if what == "PROCESS":
        (data_dir / "PROCESS").unlink()
    elif what == "a group":
        shutil.rmtree(data_dir / chance.choice(GROUPS))
    elif data_dir.is_symlink():
        empty(data_dir)
    else:
        shutil.rmtree(data_dir, ignore_errors=True)
    if not wait(lambda: not set(pids) & set(world.processes()), ENDS_SECONDS_MAX):
        raise world.fault(f"rule 2: {node_id} runs {ENDS_SECONDS_MAX:.0f} s after {what} of its data was deleted")


def fill_disk(world: World, chance: random.Random):
    """Fills the small disk of node3, runs some commands, and frees the space again."""
    if world.small_disk is None:
        return False
    filler = world.small_disk / "filler"
    world.note("the disk of node3 is full")
    try:
        for size in (FILL_BYTES, 512):
            with open(filler, "ab", buffering=0) as file, contextlib.suppress(OSError):
                while True:
                    file.write(b"\0" * size)
        time.sleep(chance.uniform(0.5, 3.0))
        for command in chance.sample((("status",), ("stop", "node3"), ("start", "node3"), ("kill", "node3")), 2):
            world.mufakat(*command)
    finally:
        filler.unlink(missing_ok=True)
        world.note("the disk of node3 has room again")


def restore_from_backups(world: World, chance: random.Random):
    """Backs up all groups, wipes and restores the cluster, and checks the writes from before the backups."""
    kept = world.clients.acknowledged()
    files = {group: world.folder / f"{group}.backup" for group in GROUPS}
    for group, file in files.items():
        if world.mufakat("backup", "--group", group, str(file)).exit_code != 0:
            return False
    with world.clients.quiet():
        if chance.random() < 0.5:
            world.mufakat("down")
        if chance.random() < 0.4:
            world.mufakat("down", "--wipe", cut_off=(signal.SIGKILL, chance.uniform(0.2, 1.0)))
            if files_below(world.home / TOPOLOGY):
                check_world(world)
        world.require(world.mufakat("down", "--wipe"), 0)
        world.clients.reset_ledger(kept)
        for group in chance.sample(GROUPS, len(GROUPS)):
            _restore(world, chance, files[group])
        world.require(world.up(), 0)
        check_no_lost_writes(world)


def _restore(world: World, chance: random.Random, file: Path) -> None:
    command = ("restore", str(file), "--topology", TOPOLOGY)
    if chance.random() < 0.4:
        number = chance.choice((signal.SIGKILL, signal.SIGINT))
        cut = world.mufakat(*command, cut_off=(number, chance.uniform(0.2, 0.8)))
        if (world.home / "restoring.json").exists():
            refused = world.up()
            if refused.exit_code == 0:
                raise world.fault(f"rule 3: `up` went on beside an unfinished restore: {refused.text}")
            world.counts["interrupted restores"] += 1
            if chance.random() < 0.4:
                world.mufakat("restore", "--abandon")
        elif cut.exit_code == 0 or any(map(files_below, _folders(world, file.stem))):
            return
    world.require(world.mufakat(*command), 0)


def _folders(world: World, group: str) -> list[Path]:
    return [world.data_dir(node_id) / group for node_id in world.founders]


def recover_from_one(world: World, chance: random.Random):
    """Deletes the data of all nodes but one, recovers from that node, and checks that no write is lost."""
    survivor = chance.choice(world.founders)
    if ADDED in world.node_ids():
        # This scenario needs exactly three nodes.
        world.mufakat("member", "remove", ADDED)
        if world.mufakat("stop", ADDED).exit_code != 0:
            return False
        shutil.rmtree(world.data_dir(ADDED).parent)
    with world.clients.quiet():
        if not wait(lambda: _holds_all(world, survivor), 20):
            return False
        if world.mufakat("stop", *world.founders).exit_code != 0:
            return False
        others = [node_id for node_id in world.founders if node_id != survivor]
        for node_id in others:
            empty(world.data_dir(node_id))
        world.note(f"all data but that of {survivor} was deleted")
        if chance.random() < 0.3:
            world.mufakat("recover", str(world.data_dir(survivor)), "--yes", cut_off=(signal.SIGKILL, 0.6))
        world.require(world.mufakat("recover", str(world.data_dir(survivor)), "--yes"), 0)
        for node_id in (survivor, *others):
            world.require(world.mufakat("start", node_id, *["--allow-unready"] * (node_id != survivor)), 0)
            if node_id == survivor and not wait(lambda: is_ready(world.port(survivor)), READY_SECONDS_MAX):
                raise world.fault(f"{survivor} is not ready alone after it was recovered")
            if node_id != survivor:
                world.require(world.mufakat("member", "add", node_id, f"127.0.0.1:{world.port(node_id)}"), 0)
        heal(world)


def _holds_all(world: World, node_id: str) -> bool:
    told = {each: status_of(world.port(each)) for each in world.founders}
    if not all(told.values()):
        return False
    commits = {group: max(each["groups"][group]["commit_index"] for each in told.values()) for group in GROUPS}
    return all(told[node_id]["groups"][group]["durable_index"] >= commits[group] for group in GROUPS)


def another_cluster(world: World, chance: random.Random):
    """Starts another cluster on our ports while our cluster is down. Our commands must not affect it."""
    home = world.folder / "another"
    with world.clients.quiet():
        was_killed = chance.random() < 0.5
        if was_killed:
            world.mufakat("kill", *world.founders)
        # An added node may still be running after the kill.
        if not was_killed or world.processes():
            world.mufakat("down")
        world.require(world.mufakat(*world.up_arguments, home=home), 0)
        theirs = world.processes(home)
        commands = (
            *(("start", world.founders[0]), ("stop", world.founders[0]), ("kill", *world.founders), ("kill-leader",)),
            *(("member", "remove", "node2"), ("member", "add", "node3"), ("repair", "node1"), ("down",)),
            ("backup", "--group", "lock", str(world.folder / "theirs.backup")),
        )
        for command in chance.sample(commands, 4):
            done = world.mufakat(*command)
            if command[0] in ("member", "repair", "backup", "kill-leader") and done.exit_code == 0:
                raise world.fault(f"rule 3: `{done}` was done to another cluster: {done.text}")
        refused = world.up()
        if refused.exit_code == 0:
            raise world.fault(f"rule 3: `up` on the ports of another cluster says that it is up: {refused.text}")
        if world.processes(home) != theirs:
            raise world.fault(f"rule 3: the other cluster was {theirs} and is {world.processes(home)}")
        members = status_of(world.port("node1"))
        if not members or set(members["members"]) != set(world.founders):
            raise world.fault(f"rule 3: the other cluster's members were changed: {members}")
        world.mufakat("down", "--wipe", home=home)
        world.require_no_process(home)


def spoil_process_file(world: World, chance: random.Random):
    """Corrupts a PROCESS file. Commands must still detect the running node by its file lock."""
    node_id = chance.choice(world.node_ids())
    path = world.data_dir(node_id) / "PROCESS"
    if not path.is_file():
        return False
    text = chance.choice((b"", b"\0" * 40, b'{"node": "node1", "pid": 1, "started": "x"}', os.urandom(64)))
    world.note(f"PROCESS of {node_id} is spoilt with {text[:12]!r}")
    with open(path, "r+b") as file:
        file.truncate(0)
        file.write(text)
    world.spoilt.add(node_id)
    world.mufakat(*chance.choice((("status",), ("stop", node_id), ("kill", node_id), ("start", node_id), ("down",))))


def spoil_cluster_file(world: World, chance: random.Random):
    """Corrupts cluster.json, checks that commands report the file, and follows their advice."""
    path = world.home / "cluster.json"
    if not path.exists():
        return
    whole = path.read_bytes()
    path.write_bytes(chance.choice((b"", whole[: len(whole) // 2], b"[]\n", os.urandom(80), b'{"format": 1}\n')))
    world.note("cluster.json is damaged")
    commands = (("status",), ("start", "node1"), ("kill", "node1"), ("member", "list"), ("up",))
    for command in chance.sample(commands, 2):
        done = world.mufakat(*command)
        if done.exit_code != 1 or "cluster.json" not in done.err:
            raise world.fault(f"rule 3: `{done}` with a damaged cluster.json: {done.text}")
    world.mufakat("down")
    world.require_no_process()
    path.unlink()
    world.require(world.up(), 0)


def delete_cluster_file(world: World, chance: random.Random):
    """Deletes cluster.json while nodes run. `down` must find the nodes by their data directories."""
    (world.home / "cluster.json").unlink(missing_ok=True)
    world.note("cluster.json was deleted")
    if chance.random() < 0.5:
        world.mufakat("down")
        world.require_no_process()
    world.require(world.up(), 0)


def make_small_disk(folder: Path, size_mib: int = 48) -> Path | None:
    """Mounts a small tmpfs and returns its path, or None if mounting is not permitted."""
    folder.mkdir(parents=True)
    if os.geteuid() != 0 or shutil.which("mount") is None:
        return None
    command = ("mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "tmpfs", str(folder))
    return folder if subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode == 0 else None


#: These actions only run right after the cluster was healed.
DISASTERS = (
    Action("damaged log, repair", damage_wal),
    Action("wiped disk", wipe_disk),
    Action("data deleted while running", delete_while_running),
    Action("full disk", fill_disk),
    Action("wipe, restore, up", restore_from_backups),
    Action("recover from one disk", recover_from_one, 3),
    Action("another cluster on the ports", another_cluster, 2),
    Action("damaged cluster.json", spoil_cluster_file, 2),
    Action("deleted cluster.json", delete_cluster_file, 2),
)
MORE_ACTIONS = (Action("damaged PROCESS", spoil_process_file, 3),)
