"""Planted bugs (mutations) in the Raft core and in the simulated driver and disk.

They prove that the simulator finds bugs. Most of them reproduce a bug that another Raft implementation shipped.

The production code has no switches for them. A bug names a function, a piece of its source, and a replacement.
`planted` compiles the changed source and temporarily swaps the function's code object, so every reference to the
function has the bug. The piece must occur exactly once in the source. Otherwise compilation fails, so the table
cannot become outdated unnoticed.
"""

import inspect
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from importlib import import_module
from pkgutil import iter_modules
from textwrap import dedent
from types import CodeType, FunctionType
from typing import Any

from tests.sim.run import run_seed


@dataclass(frozen=True, slots=True)
class Bug:
    name: str
    #: Numbers in the list of known bugs of other systems. Empty for a bug that was found in this project.
    known: tuple[int, ...]
    #: `module:qualified name` of the function.
    where: str
    old: str
    new: str


def load_bugs() -> dict[str, Bug]:
    return load_tables(__name__, __path__, "BUGS")


def failure_of(name: str, seed: int, is_planted: bool) -> str:
    """Runs a seed with or without the bug, and returns the kind of failure, or "" if the run is clean."""
    with planted(load_bugs()[name]) if is_planted else nullcontext():
        return run_seed(seed).failure.split(":")[0].split(" (")[0]


def load_tables(package: str, path: Iterable[str], table: str) -> dict[str, Any]:
    """Collects the items of the list named `table` from all modules of a package, keyed by their `name`."""
    bugs: dict[str, Any] = {}
    for module_info in sorted(iter_modules(path), key=lambda info: info.name):
        for bug in getattr(import_module(f"{package}.{module_info.name}"), table):
            assert bug.name not in bugs, f"two bugs are called {bug.name}"
            bugs[bug.name] = bug
    return bugs


#: Matches the `def` line of a function, after its decorators.
_BEGINNING = re.compile(r"^(async )?def ", re.MULTILINE)
#: Compiled code by bug name. It is filled once, before the workers are forked.
_COMPILED: dict[str, CodeType] = {}


def compile_bug(bug: Bug) -> CodeType:
    if bug.name not in _COMPILED:
        _COMPILED[bug.name] = _changed_code(bug, _function(bug))
    return _COMPILED[bug.name]


@contextmanager
def planted(bug: Bug) -> Iterator[None]:
    code = compile_bug(bug)
    function = _function(bug)
    sound = function.__code__
    function.__code__ = code
    try:
        yield
    finally:
        function.__code__ = sound


def _function(bug: Bug) -> FunctionType:
    module, _, path = bug.where.partition(":")
    found = import_module(module if module.startswith(("tests.", "mufakat")) else f"mufakat_server.{module}")
    for part in path.split("."):
        found = inspect.getattr_static(found, part)
    if isinstance(found, property):
        found = found.fget
    assert isinstance(found, FunctionType), f"{bug.name}: {bug.where} is no function"
    return found


def _changed_code(bug: Bug, function: FunctionType) -> CodeType:
    source = dedent(inspect.getsource(function))
    source = source[_BEGINNING.search(source).start() :]
    assert source.count(bug.old) == 1, (
        f"{bug.name}: {bug.old!r} stands {source.count(bug.old)} times in {bug.where}"
    )
    made: dict = {}
    changed = "from __future__ import annotations\n" + source.replace(bug.old, bug.new)
    exec(compile(changed, f"<planted {bug.name}>", "exec"), function.__globals__, made)
    code = made[function.__name__].__code__
    assert code.co_freevars == function.__code__.co_freevars, f"{bug.name}: the change needs a closure"
    return code
