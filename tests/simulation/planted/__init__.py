"""Planted bugs of the shell: small changes of what surrounds the core, most of them bugs that this project had. They
prove that the simulation finds bugs. See `tests.sim.planted`, which has the way to plant one."""

from contextlib import ExitStack
from dataclasses import dataclass

from tests.sim.planted import Bug, compile_bug, load_tables, planted
from tests.simulation.forked import forked
from tests.simulation.run import run_seed
from tests.simulation.shrink import kind_of


@dataclass(frozen=True, slots=True)
class Planted:
    """A bug in one place or several."""

    name: str
    #: What goes wrong with it.
    does: str
    #: In which group seeds look for it.
    group: str
    #: `(module:qualified name, old, new)` of each change.
    changes: tuple[tuple[str, str, str], ...]

    @property
    def bugs(self) -> tuple[Bug, ...]:
        return tuple(
            Bug(f"{self.name} {number}", (), *_as_function(*change)) for number, change in enumerate(self.changes)
        )


def _as_function(where: str, old: str, new: str) -> tuple[str, str, str]:
    """Texts as they stand in the file, as they stand in the source of a function by itself."""
    if "." not in where.partition(":")[2]:
        return where, old, new
    return where, _out_of_class(old), _out_of_class(new)


def _out_of_class(text: str) -> str:
    return "".join(line[4:] if line.startswith("    ") else line for line in text.splitlines(keepends=True))


def failure_of(name: str, seed: int, is_planted: bool) -> str:
    """What fails in this seed, without what differs from run to run."""
    bug = load_planted()[name]

    def run() -> str:
        with ExitStack() as stack:
            for each in bug.bugs if is_planted else ():
                stack.enter_context(planted(each))
            outcome = run_seed(seed, group=bug.group)
        return outcome.failure and (kind_of(outcome) or "?")

    return forked(run)


def check_planted() -> None:
    """Raises AssertionError where a bug does not fit the source any more."""
    for bug in load_planted().values():
        for each in bug.bugs:
            compile_bug(each)


def load_planted() -> dict[str, Planted]:
    """Every planted bug by name, in the order of files and tables."""
    return load_tables(__name__, __path__, "PLANTED")
