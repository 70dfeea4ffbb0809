"""Heals a cluster from any state by following the docs, then checks that no data is lost.

Each iteration reads the status and takes the next step that docs/operate/troubleshooting.md recommends.
"""

import re
import time
from typing import Any

from bench.node import is_ready
from tests.chaos.operator.checker import check_world
from tests.chaos.operator.world import ADDED, World
from tests.cluster.load import look
from tests.cluster.tools import GROUPS

#: Time limit for healing the cluster.
HEAL_SECONDS_MAX = 240.0
#: Pause between status checks while running nodes are not ready yet.
PAUSE_SECONDS = 0.4
#: Time limit for replicas to reach the same applied index.
ALIKE_SECONDS_MAX = 30.0


def heal(world: World) -> None:
    """Makes every node a ready voter, then checks the acknowledged writes.

    Raises:
        Fault: healing timed out, or an acknowledged write is lost.
    """
    world.note("heal")
    world.thaw()
    until = time.monotonic() + HEAL_SECONDS_MAX
    while not _do_next(world):
        if time.monotonic() > until:
            raise world.fault(f"not healed within {HEAL_SECONDS_MAX:.0f} s: {_shown(world)}")
    check_world(world)
    check_no_lost_writes(world)
    check_replicas_agree(world)
    world.spoilt.clear()
    world.counts["healings"] += 1


def _do_next(world: World) -> bool:
    """Takes one healing step. Returns True if the cluster is healthy."""
    code, told = world.status()
    if code == 4:
        _up(world)
        return False
    if code != 0:
        raise world.fault(f"`status` fails with {code}: {told.get('said')}")
    rows = told["nodes"]
    down = [row["id"] for row in rows if row["state"] in ("stopped", "dead") and _is_wanted(row)]
    if len(down) == len(world.founders) and not world.processes():
        _up(world)
        return False
    if down:
        world.mufakat("start", "--allow-unready", *down)
        return False
    for row in rows:
        command = _command_for(row)
        if command:
            world.mufakat(*command)
            return False
    if all(_is_healthy(row) for row in rows if _is_wanted(row)):
        return True
    time.sleep(PAUSE_SECONDS)
    return False


def _up(world: World) -> None:
    done = world.up()
    if done.exit_code == 0:
        return
    advice = re.search(r"To finish it, run `mufakat (restore [^`]*)`", done.text)
    if advice:
        world.mufakat(*advice[1].split())


def _memberships(row: dict[str, Any]) -> set[str]:
    return {group["member"] or "" for group in row["status"].values()}


def _is_wanted(row: dict[str, Any]) -> bool:
    """Returns True for a node of the topology, and for an added node that is a member of some group."""
    return row["id"] != ADDED or bool(_memberships(row) & {"voter", "learner"})


def _is_healthy(row: dict[str, Any]) -> bool:
    return row["state"] == "running" and _memberships(row) == {"voter"}


def _command_for(row: dict[str, Any]) -> tuple[str, ...] | None:
    """Returns the command that fixes a running node, or None if the operator should wait."""
    if row["state"] == "away":
        # The lost cluster.json was the only record that this node was started here.
        return ("member", "remove", row["id"])
    if row["state"] == "removed":
        return ("stop", row["id"]) if row["id"] == ADDED else ("member", "add", row["id"])
    reasons = " ".join(row["reasons"].values())
    if "this node does not serve the group" in reasons and "damaged" in reasons and "none" not in _memberships(row):
        return ("repair", row["id"])
    if "not the one that is registered in the group" in reasons:
        return ("member", "remove", row["id"])
    if "none" in _memberships(row) or "not a member of the group" in reasons:
        return ("member", "add", row["id"])
    return None


def _shown(world: World) -> list[str]:
    rows = world.status()[1]["nodes"]
    return [f"{row['id']} {row['state']} {_memberships(row)} {row['reasons']}" for row in rows]


def check_no_lost_writes(world: World) -> None:
    """Raises `Fault` if an acknowledged write is lost (rule 1)."""
    ready = [node_id for node_id in world.founders if is_ready(world.port(node_id))]
    # No node is ready during an election. The check then waits for the first node.
    if lost := world.clients.missing(world.port((ready or world.founders)[0])):
        raise world.fault(f"rule 1: {len(lost)} acknowledged writes are gone, among them {lost[:5]}")


def check_replicas_agree(world: World) -> None:
    """Raises `Fault` if replicas at the same applied index have different states, or cannot be compared."""
    for group in GROUPS:
        until = time.monotonic() + ALIKE_SECONDS_MAX
        while True:
            told = [look(world.port(node_id), f"/admin/hash?group={group}") for node_id in world.founders]
            by_index: dict[int, set[str]] = {}
            for each in told:
                by_index.setdefault(each["applied_index"], set()).add(each["hash"])
            if any(len(hashes) > 1 for hashes in by_index.values()):
                raise world.fault(f"rule 1: nodes at the same index of {group} differ: {told}")
            if len(by_index) < len(told):
                break
            if time.monotonic() > until:
                raise world.fault(f"rule 1: no two nodes reach the same index of {group}: {told}")
