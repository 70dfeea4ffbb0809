"""Routine operator actions: start, stop, kill, freeze, add, remove, back up, and interrupt commands.

An action takes the `World` and a random number generator. It returns False if it does not apply to the current
state. No action in this module destroys data; see `disasters.py` for those.
"""

import random
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tests.chaos.operator.world import ADDED, World, wait
from tests.cluster.tools import GROUPS, NODES

#: Maximum delay before a command is interrupted. `up` takes a few seconds for three nodes.
CUT_OFF_SECONDS_MAX = 4.0
#: Longer than an election plus a lease.
FREEZE_SECONDS_MAX = 3.0


@dataclass(frozen=True, slots=True)
class Action:
    name: str
    do: Callable[[World, random.Random], object]
    #: The relative probability of choosing this action.
    weight: int = 4
    #: If True, the action only runs on a fully healthy cluster.
    needs_healthy: bool = False


def _any_node(world: World, chance: random.Random) -> str:
    return chance.choice(world.node_ids())


def up_again(world: World, chance: random.Random):
    """Runs `up` twice, then checks that `up` with another port offset is rejected."""
    if world.up().exit_code != 0:
        return
    world.require(world.up(), 0)
    world.require(world.mufakat("up", "--topology", "combined", "--mode", "local", "--port-offset", "7"), 3)


def down(world: World, chance: random.Random):
    world.require(world.mufakat("down"), 0, 4)


def start(world: World, chance: random.Random):
    node_ids = chance.sample(world.node_ids(), chance.randint(1, 2))
    world.mufakat("start", *node_ids)


def start_twice(world: World, chance: random.Random):
    node_id = _any_node(world, chance)
    world.mufakat("start", node_id, node_id)


def start_running(world: World, chance: random.Random):
    runs = sorted(set(world.processes().values()))
    if not runs or world.status()[0] != 0:
        return False
    done = world.mufakat("start", chance.choice(runs))
    if done.exit_code == 0 and "running" not in done.out:
        raise world.fault(f"rule 3: `{done}` of a node that runs says {done.text!r}")


def stop_twice(world: World, chance: random.Random):
    node_id = _any_node(world, chance)
    world.mufakat("stop", node_id, node_id)


def kill(world: World, chance: random.Random):
    world.mufakat("kill", *chance.sample(world.node_ids(), chance.randint(1, 3)))


def unknown_node(world: World, chance: random.Random):
    command = chance.choice((("start",), ("stop", "node1"), ("kill",), ("repair",), ("logs",)))
    before = world.processes()
    done = world.mufakat(*command, "nodeX")
    world.require(done, 2, 3, 4)
    if set(before) != set(world.processes()):
        raise world.fault(f"rule 3: `{done}` was refused, and did something: {before}, then {world.processes()}")


def sigkill(world: World, chance: random.Random):
    if not (processes := sorted(world.processes().items())):
        return False
    pid, node_id = chance.choice(processes)
    world.note(f"SIGKILL to {node_id}")
    world.send(pid, signal.SIGKILL)
    wait(lambda: pid not in world.processes(), 5)


def freeze(world: World, chance: random.Random):
    """Pauses one node with SIGSTOP, either for a random time or while a command runs."""
    if not (processes := sorted(world.processes().items())):
        return False
    pid, node_id = chance.choice(processes)
    world.note(f"SIGSTOP to {node_id}")
    world.freeze(pid)
    what = chance.choice(("wait", "wait", "status", "kill", "list", "start"))
    if what == "wait":
        time.sleep(chance.uniform(0.2, FREEZE_SECONDS_MAX))
    elif what == "status":
        world.status()
    elif what == "kill":
        world.mufakat("kill", node_id)
    elif what == "list":
        world.mufakat("member", "list")
    else:
        world.mufakat("start", node_id, cut_off=(signal.SIGINT, 3.0))
    world.thaw()


def freeze_and_stop(world: World, chance: random.Random):
    """Runs `stop` on a paused node, so that the command must resume the node."""
    if not (processes := sorted(world.processes().items())):
        return False
    pid, node_id = chance.choice(processes)
    world.freeze(pid)
    world.mufakat("stop", node_id)
    world.thaw()


def cut_off(world: World, chance: random.Random):
    """Interrupts a random command with a signal."""
    node_id = _any_node(world, chance)
    commands: tuple[tuple[str, ...], ...] = (
        ("start", *world.node_ids()),
        ("stop", node_id),
        ("stop", *world.founders),
        ("down",),
        ("repair", node_id),
        ("member", "add", ADDED),
        ("member", "remove", node_id),
        ("backup", "--group", chance.choice(GROUPS), str(world.folder / "cut-off.backup")),
    )
    when = chance.choice((signal.SIGKILL, signal.SIGINT)), chance.uniform(0.05, CUT_OFF_SECONDS_MAX)
    if chance.random() < 0.4:
        if world.status()[0] == 0 and chance.random() < 0.6:
            world.mufakat("down", cut_off=(when[0], chance.uniform(0.2, 1.5)))
        world.up(cut_off=when)
        return
    world.mufakat(*chance.choice(commands), cut_off=when)


def cut_off_down(world: World, chance: random.Random):
    """Checks that a second `down` completes an interrupted `down`."""
    number = chance.choice((signal.SIGKILL, signal.SIGINT))
    world.mufakat("down", cut_off=(number, chance.uniform(0.1, 1.5)))
    down(world, chance)
    world.require_no_process()


def member_remove_and_add(world: World, chance: random.Random):
    """Removes a random node of a running cluster and adds it again. The node may be a leader."""
    if world.status()[0] != 0:
        return False
    node_id = _any_node(world, chance)
    if world.mufakat("member", "remove", node_id).exit_code == 0:
        if chance.random() < 0.5:
            world.mufakat("stop", node_id)
        world.mufakat("member", "add", node_id)


def backup_online(world: World, chance: random.Random):
    for group in GROUPS:
        world.mufakat("backup", "--group", group, str(world.folder / f"{group}.online"))


def backup_offline(world: World, chance: random.Random):
    """Backs up a node's data directory. The backup must be rejected if the node is running."""
    node_id, group = _any_node(world, chance), chance.choice(GROUPS)
    data_dir, file = world.data_dir(node_id), world.folder / f"{group}.offline"
    if not any((data_dir / group).glob("*.wal")):
        return False
    runs = bool(world.pids(node_id))
    done = world.mufakat("backup", "--data-dir", str(data_dir), "--group", group, str(file))
    if runs and done.exit_code == 0 and world.pids(node_id):
        raise world.fault(f"rule 3: the disk of {node_id} was backed up although it runs")


def stray_variable(world: World, chance: random.Random):
    """Checks that an environment variable that conflicts with the cluster's settings is rejected."""
    name, text = chance.choice(
        (("MUFAKAT_SNAPSHOT_ENTRIES", "123"), ("MUFAKAT_CLUSTER_SECRET", "x" * 20), ("MUFAKAT_CLUSTER_ID", "ab" * 8))
    )
    command = chance.choice((("start", _any_node(world, chance)), ("member", "add", ADDED), ("repair", "node1")))
    before = set(world.processes())
    done = world.mufakat(*command, environ={name: text})
    world.require(done, 3, 4)
    if set(world.processes()) - before:
        raise world.fault(f"rule 3: `{done}` was refused and started a node")


def config_and_rolling_restart(world: World, chance: random.Random):
    """Changes a setting, then restarts the nodes one at a time."""
    entries = str(chance.choice((150, 300, 500, 2_000)))
    world.require(world.mufakat("config", "set", f"MUFAKAT_SNAPSHOT_ENTRIES={entries}"), 0)
    world.settings["MUFAKAT_SNAPSHOT_ENTRIES"] = entries
    world.require(world.mufakat("restart", *world.founders), 0)


def several_at_once(world: World, chance: random.Random):
    """Runs commands concurrently. Some may be rejected, but they must not leave an untracked node running."""
    some, other = (_any_node(world, chance) for _ in range(2))
    commands: tuple[tuple[str, ...], ...] = (
        *(("start", some), ("start", other), ("stop", some), ("kill", other), ("down",), ("status",)),
        *(("member", "add", some), ("repair", other), ("kill-leader",), ("member", "remove", other)),
        world.up_arguments,
    )
    chosen = chance.sample(commands, chance.randint(2, 3))
    # The first command may be paused for a moment while it holds its locks.
    pause = chance.choice((None, (signal.SIGSTOP, chance.uniform(0.2, 2.0))))
    with ThreadPoolExecutor(len(chosen)) as pool:
        runs = []
        for arguments in chosen:
            runs.append(pool.submit(world.mufakat, *arguments, alone=False, cut_off=None if runs else pause))
            time.sleep(chance.uniform(0, 0.4))
        for run in runs:
            run.result()


def look_around(world: World, chance: random.Random):
    command = chance.choice((("status",), ("config", "show"), ("logs", "--lines", "5"), ("member", "list")))
    world.mufakat(*command)


ACTIONS = (
    Action("up", lambda world, _: world.up()),
    Action("up again", up_again, 2),
    Action("down", down, 3),
    Action("start", start, 6),
    Action("start, named twice", start_twice),
    Action("start of one that runs", start_running, 2),
    Action("stop", lambda world, chance: world.mufakat("stop", _any_node(world, chance)), 6),
    Action("stop, named twice", stop_twice, 2),
    Action("kill", kill, 6),
    Action("kill-leader", lambda world, chance: world.mufakat("kill-leader", "--group", chance.choice(GROUPS)), 6),
    Action("an unknown node", unknown_node, 2),
    Action("SIGKILL", sigkill, 6),
    Action("freeze", freeze, 6),
    Action("freeze and stop", freeze_and_stop, 1),
    Action("a command that is cut off", cut_off, 14),
    Action("down, cut off and again", cut_off_down, 3),
    Action("member add node4", lambda world, _: world.mufakat("member", "add", ADDED)),
    Action("member remove", lambda world, chance: world.mufakat("member", "remove", chance.choice([*NODES, ADDED]))),
    Action("member remove and add", member_remove_and_add),
    Action("member list", lambda world, _: world.mufakat("member", "list"), 2),
    Action("backup", backup_online, 3),
    Action("backup of a disk", backup_offline),
    Action("a stray variable", stray_variable, 3),
    Action("several commands at once", several_at_once, 8),
    Action("a look around", look_around, 2),
    Action("calm", lambda _, chance: time.sleep(chance.uniform(0.5, 2.0)), 3),
    Action("config set, rolling restart", config_and_rolling_restart, 2, needs_healthy=True),
)
