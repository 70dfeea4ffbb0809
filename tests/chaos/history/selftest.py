"""Plants each bug in real nodes, and checks that its model rejects the recorded history."""

from itertools import repeat
from pathlib import Path

from tests.chaos.history import porcupine
from tests.chaos.history.bugs import BUGS, VARIABLE
from tests.chaos.history.run import Goal, record
from tests.chaos.workload import LABELS

ROOT = Path(__file__).parents[3]
PLANTED_NODE = Path(__file__).with_name("planted_node.py")
#: A partition of the leader lasts longer than a read lease, an election and the timeout of a request.
FAULT = ("partition", 2.5, True)
GOAL = Goal(faults=3)
#: The operations that show each bug. An early expiry is also rejected at a release, but that shows no second holder.
SYMPTOMS = {"stale-read": ("read",), "two-holders": ("acquire",), "lost-message": ("receive", "drained")}
#: A bug may do no harm in one run, for example if no lock is held at the elections.
RUNS_MAX = 10


def is_rejected(checker: Path, folder: Path, name: str, seed: int) -> bool:
    """The nodes host only the service with the bug, so that each fault hits its leader."""
    bug = BUGS[name]
    options = {"mufakat": str(PLANTED_NODE), "PYTHONPATH": str(ROOT), VARIABLE: name}
    run = record(folder / name, repeat(FAULT), GOAL, seed, [bug.group], **options)
    decisions = porcupine.decide(checker, run.file)
    rejected = [
        each
        for each in decisions
        if (each.model, each.result) == (bug.group, "rejected") and each.obstacle.startswith(SYMPTOMS[name])
    ]
    print(rejected[0].describe() if rejected else "No history of this run shows the bug.", flush=True)
    return bool(rejected)


def check(checker: Path, folder: Path, seed: int) -> int:
    found = {}
    for name, bug in BUGS.items():
        print(f"Planting {name}: {bug.symptom}.", flush=True)
        found[name] = any(is_rejected(checker, folder, name, seed + number) for number in range(RUNS_MAX))
    for name, is_found in found.items():
        print(f"{LABELS[is_found]:8}{name}: {'rejected' if is_found else 'missed'} by the {BUGS[name].group} model")
    return int(not all(found.values()))
