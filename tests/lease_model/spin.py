"""Runs Spin on the model, and reads the output of `pan`, the verifier that Spin generates."""

import re
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

MODEL = Path(__file__).with_name("leases.pml")
#: The programs that a search needs. Each one is also the name of its Debian package. Spin itself calls `gcc`.
TOOLS = ("spin", "gcc")

MEMORY_MB_MAX = 5_000
DEPTH_MAX = 1_000_000
#: The hash table has 2 ** 25 slots. It chains its collisions, so the size affects only the speed.
HASH_BITS = 25

#: `pan` reports "errors: 0" even after one of these messages.
INCOMPLETE = {
    "max search depth too small": "the search hit the depth limit",
    "-DMEMLIM bound": "the search hit the memory limit",
    "out of memory": "the search ran out of memory",
    "Search not completed": "the search stopped early",
}


class Outcome(Enum):
    COMPLETE = "no stale read"
    STALE = "stale read"
    REACHED = "goal reached"


#: The variables that the model asserts.
ASSERTIONS = {"is_fresh": Outcome.STALE, "is_goal_open": Outcome.REACHED}


class SearchFailed(Exception):
    """A search has no usable result."""


@dataclass(frozen=True)
class Result:
    outcome: Outcome
    states: int


def missing_tools() -> list[str]:
    return [tool for tool in TOOLS if shutil.which(tool) is None]


def parse(output: str) -> Result:
    """Returns the result in the output of `pan`. Raises `SearchFailed` unless the search is conclusive."""
    states = re.search(r"^ *(\d+) states, stored", output, re.MULTILINE)
    if states is None:
        raise SearchFailed(f"pan printed no number of states:\n{output}")
    for variable, outcome in ASSERTIONS.items():
        if f"assertion violated {variable} " in output:
            return Result(outcome, int(states[1]))
    if not re.search(r", errors: 0$", output, re.MULTILINE):
        raise SearchFailed(f"the model has an error:\n{output}")
    for message, reason in INCOMPLETE.items():
        if message in output:
            raise SearchFailed(reason)
    if "Full statespace search" not in output:
        raise SearchFailed("the search used lossy hashing")
    return Result(Outcome.COMPLETE, int(states[1]))


def search(folder: Path, macros: Mapping[str, object]) -> Result:
    """Builds the verifier in `folder` and runs it. It stops at the first failed assertion."""
    shutil.copy(MODEL, folder)
    _run(folder, "spin", *(f"-D{name}={value}" for name, value in macros.items()), "-a", MODEL.name)
    # Every step uses global variables, so partial order reduction would save nothing.
    _run(folder, "gcc", "-O2", "-w", "-DSAFETY", "-DNOREDUCE", f"-DMEMLIM={MEMORY_MB_MAX}", "-o", "pan", "pan.c")
    return parse(_run(folder, "./pan", "-n", f"-m{DEPTH_MAX}", f"-w{HASH_BITS}"))


def trail(folder: Path) -> list[str]:
    """Returns the events that lead to the failed assertion of the last search in `folder`."""
    events = _run(folder, "./pan", "-r", "-S").partition("pan:")[0]
    return [spell_out_sets(line.strip()) for line in events.splitlines() if line.strip()]


def spell_out_sets(event: str) -> str:
    """Replaces the bit masks in an event with their members: "the node set 5" becomes "nodes {0, 2}"."""

    def members(found: re.Match[str]) -> str:
        mask = int(found[2])
        return f"{found[1]}s {{{', '.join(str(bit) for bit in range(mask.bit_length()) if mask >> bit & 1)}}}"

    return re.sub(r"the (key|node) set (\d+)", members, event)


def _run(folder: Path, *command: str) -> str:
    done = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode != 0:
        raise SearchFailed(f"`{' '.join(command)}` ended with status {done.returncode}:\n{done.stdout}")
    return done.stdout
