"""Planted bugs (mutations) in the code around the Raft core. They prove that the simulation finds bugs. Most of
them are bugs that this project once had. `tests.sim.planted` implements the patching."""

from contextlib import ExitStack
from dataclasses import dataclass

from tests.sim.planted import Bug, compile_bug, load_tables, planted
from tests.simulation.forked import forked
from tests.simulation.run import run_seed
from tests.simulation.shrink import kind_of


@dataclass(frozen=True, slots=True)
class Planted:
    """A planted bug, which consists of one or more source changes."""

    name: str
    #: Description of the symptom.
    does: str
    #: The group that the nodes host while seeds search for this bug.
    group: str
    #: `(module:qualified name, old, new)` of each change.
    changes: tuple[tuple[str, str, str], ...]

    @property
    def bugs(self) -> tuple[Bug, ...]:
        return tuple(
            Bug(f"{self.name} {number}", (), *_as_function(*change)) for number, change in enumerate(self.changes)
        )


def _as_function(where: str, old: str, new: str) -> tuple[str, str, str]:
    """Removes one level of indentation for a method, because its source is patched and compiled outside its class."""
    if "." not in where.partition(":")[2]:
        return where, old, new
    return where, _out_of_class(old), _out_of_class(new)


def _out_of_class(text: str) -> str:
    return "".join(line[4:] if line.startswith("    ") else line for line in text.splitlines(keepends=True))


def failure_of(name: str, seed: int, is_planted: bool) -> str:
    """Runs a seed with or without the bug, and returns the kind of failure, or "" if the run is clean."""
    bug = load_planted()[name]

    def run() -> str:
        with ExitStack() as stack:
            for each in bug.bugs if is_planted else ():
                stack.enter_context(planted(each))
            outcome = run_seed(seed, group=bug.group)
        return outcome.failure and (kind_of(outcome) or "?")

    return forked(run)


def check_planted() -> None:
    """Raises AssertionError if a bug no longer matches the source."""
    for bug in load_planted().values():
        for each in bug.bugs:
            compile_bug(each)


def load_planted() -> dict[str, Planted]:
    return load_tables(__name__, __path__, "PLANTED")
