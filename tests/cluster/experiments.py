"""Runs docs/start/experiments.md in any shell and on any cluster of the separated topology, and checks the responses.

The page shows one shortened response for each `ask` line. Its terms and indexes stand for other numbers, which must
be equal or ordered as on the page. Its `node2` as a leader stands for any node but node1, and likewise
its `cache2`.

Like a reader, the runner repeats a request during an election. An unplanned election can also spoil an experiment,
for example if node1 loses the leadership just before its write. The runner then repeats that experiment.
"""

import json
import re
import time
from collections.abc import Callable, Iterator
from itertools import product
from typing import Any, NamedTuple

from tests.cluster.doc_runner import DocRunner
from tests.cluster.tools import ASK_AGAIN_SECONDS, ASK_SECONDS_MAX, ROOT, wait_until

ATTEMPTS_MAX = 4
SICK_SECONDS_MAX = 240
DELAY_SECONDS = 0.15
NO_MAJORITY = ("no_leader", "no_quorum")
TEMPORARY_REASONS = (*NO_MAJORITY, "outcome_unknown", "transfer_failed")

INTRODUCTION, *EXPERIMENTS = (ROOT / "docs/start/experiments.md").read_text("utf-8").split("\n## ")

#: Runs one line or block of the page with the cluster's ports, and returns its output.
Shell = Callable[[str], str]
#: `(field, number on the page, actual number)` of the terms and indexes in the responses so far.
Numbers = set[tuple[str, int, int]]


class Step(NamedTuple):
    line: str
    #: The response on the page, if the line is a request.
    shown: dict[str, Any] | None


def steps_of(section: str, language: str) -> Iterator[Step]:
    """Yields what a user of `language` types: each of its own blocks as a whole, and all requests."""
    for kind, block, shown in re.findall(r"^```(\w+)\n(.*?)^```\n(?:\n```json\n(.*?)^```\n)?", section, re.M | re.S):
        if shown:
            yield from map(Step._make, zip(block.splitlines(), map(json.loads, shown.splitlines()), strict=True))
        elif kind == language:
            yield Step(block.strip(), None)


def run_in_sh(reader: DocRunner) -> None:
    """Runs the page on the cluster that `mufakat` finds in the reader's shell. It must allow partitions."""
    # The reader's own `curl` function would hide the failures that the page shows.
    reader.type("unset -f curl")
    run_experiments(lambda line: reader.type(reader.filled(line)), "sh")


def run_experiments(shell: Shell, language: str) -> None:
    """Runs the page. Raises `AssertionError` if every attempt at an experiment differs from it."""
    for step in steps_of(INTRODUCTION, language):
        shell(step.line)
    for section in EXPERIMENTS:
        differences = []
        while difference := _attempt(shell, [*steps_of(section, language)]):
            differences.append(difference)
            assert len(differences) < ATTEMPTS_MAX, "\n".join(differences)
            for port in (8000, 8001, 8002, 8200):
                shell(f"ask {port}/admin/heal '{{}}'")
            wait_until(lambda: _is_healthy(shell), timeout_seconds=SICK_SECONDS_MAX, what="no node is sick")


def _is_healthy(shell: Shell) -> bool:
    """A sick node would not keep the leadership that an experiment gives it."""
    return not any(json.loads(shell(f"ask {port}/status"))["sick"] for port in (8001, 8201))


def _attempt(shell: Shell, steps: list[Step]) -> str:
    """Runs one experiment. Returns its first difference from the page, or an empty string."""
    numbers: Numbers = set()
    for line, shown in steps:
        deadline = time.monotonic() + ASK_SECONDS_MAX
        printed = shell(line)
        if "delay_ms" in line and not _shows_recovery(printed):
            return f"{line}\n  the writes were not slow at first and fast later:\n{printed}"
        while shown is not None:
            told, extended = json.loads(printed), set(numbers)
            if matches(shown, told, extended):
                numbers = extended
                break
            # A repeated write would not be the one with which the partition begins.
            is_temporary = told.get("reason") in TEMPORARY_REASONS and shown.get("reason") != "outcome_unknown"
            is_read = "{" not in line
            if not (is_temporary or is_read) or time.monotonic() > deadline:
                return f"{line}\n  the page shows {json.dumps(shown)}\n  the node said {printed}"
            time.sleep(ASK_AGAIN_SECONDS)
            printed = shell(line)
    return ""


def _shows_recovery(printed: str) -> bool:
    """Returns True if the first of the timed writes has waited for the delay, and a later one has not."""
    first, *later = map(float, re.findall(r"^\d+\.\d+$", printed, re.M))
    return first >= DELAY_SECONDS > min(later)


def matches(shown: Any, told: Any, numbers: Numbers, field: str = "") -> bool:
    """Returns True if `told` contains `shown`. Adds its terms and indexes to `numbers`."""
    if isinstance(shown, dict) and isinstance(told, dict):
        return all(name in told and matches(shown[name], told[name], numbers, name) for name in shown)
    if isinstance(shown, list) and isinstance(told, list):
        # The page shows one item of a list. An item that does not match must leave `numbers` unchanged.
        (item,) = shown
        return any(matches(item, each, set(numbers)) and matches(item, each, numbers) for each in told)
    if field in ("term", "index"):
        numbers.add((field, shown, told))
        return all((a[1] < b[1]) == (a[2] < b[2]) for a, b in product(numbers, repeat=2) if a[0] == b[0])
    if field == "reason" and shown in NO_MAJORITY:
        return told in NO_MAJORITY
    if field == "leader" and shown in ("node2", "cache2"):
        return told in (shown, shown.replace("2", "3"))
    return bool(shown == told)
