"""Planted bugs (mutations), which prove that the simulations find bugs. This project or another Raft system once had
most of them.

The product has no switches for them. A bug names a function, a piece of its source, and a replacement. `planted`
compiles the changed source and temporarily swaps the function's code object, so every reference to the function has
the bug. The piece must occur exactly once in the function, so the tables cannot become outdated unnoticed.
"""

import inspect
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from pkgutil import iter_modules
from textwrap import dedent, indent
from types import CodeType, FunctionType

#: The `group` of the bugs that the simulations `--core`, `--space` and `--health` search for.
CORE, SPACE, HEALTH = "core", "space", "health"
#: The `group` of the bugs that the ordinary whole-node seeds search for. Only those have the faults of real networks.
ORDINARY = ""
#: Matches the `def` line of a function, after its decorators.
_DEFINITION = re.compile(r"^(async )?def ", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Bug:
    name: str
    #: `module:qualified name` of the function.
    where: str
    old: str
    new: str
    #: The service that whole nodes host while seeds search for this bug, one of `plan.MODES`, or one of the above.
    group: str = CORE
    symptom: str = ""
    #: Numbers in the list of known bugs of other systems (tests/CHECKLIST.md).
    known: tuple[int, ...] = ()
    #: `(where, old, new)` of further changes, each in another function.
    also: tuple[tuple[str, str, str], ...] = ()


@cache
def load_bugs() -> dict[str, Bug]:
    """Returns the bugs of all modules in this package, by name."""
    tables = [import_module(f"{__name__}.{module.name}").BUGS for module in iter_modules(__path__)]
    bugs = {bug.name: bug for table in tables for bug in table}
    assert len(bugs) == sum(map(len, tables)), "two bugs have the same name"
    return bugs


@contextmanager
def planted(bug: Bug) -> Iterator[None]:
    """Raises AssertionError if the bug no longer matches the source."""
    with ExitStack() as stack:
        for change in ((bug.where, bug.old, bug.new), *bug.also):
            function, code = _compile(*change)
            stack.callback(setattr, function, "__code__", function.__code__)
            function.__code__ = code
        yield


@cache
def _compile(where: str, old: str, new: str) -> tuple[FunctionType, CodeType]:
    module, _, path = where.partition(":")
    function = import_module(module if module.startswith(("tests.", "mufakat")) else f"mufakat_server.{module}")
    for part in path.split("."):
        function = inspect.getattr_static(function, part)
    function = getattr(function, "fget", function)
    source = inspect.getsource(function)
    assert source.count(old) == 1, f"{old!r} occurs {source.count(old)} times in {where}"
    source = dedent(source.replace(old, new))
    # Only a function in a class can call `super()`.
    body = indent(source[_DEFINITION.search(source).start() :], " ")
    source = f"from __future__ import annotations\nclass Planted:\n{body}"
    defined: dict = {}
    exec(compile(source, f"<planted in {where}>", "exec"), function.__globals__, defined)
    code = vars(defined["Planted"])[function.__name__].__code__
    assert code.co_freevars == function.__code__.co_freevars, f"the change in {where} needs a closure"
    return function, code
