"""`mufakat.sync` has what `mufakat` has, under the same names and with the same arguments; and how both are built."""

import ast
import inspect
import subprocess
import sys
from pathlib import Path

import pytest

import mufakat
import mufakat.sync
from tests.test_architecture import ring

#: Leads to the client with asyncio; and what is an attribute there.
WITHOUT_ASYNCIO = {"Client": {"begin", "name"}}
#: What the parts of the library tell each other.
WITH_ASYNCIO = {
    "Client": {"calls", "see_through"},
    "Lock": {"for_leading"},
    "Held": {"guard", "on_closed", "on_lost"},
    "Message": {"end_by", "on_entered", "on_lost"},
}

SHARED = ("Client", "Lock", "Held", "Queue", "Message", "DeadLetters", "Cache")


def surface(kind: type) -> dict[str, object]:
    return {name: inspect.getattr_static(kind, name) for name in dir(kind) if not name.startswith("_")}


@pytest.mark.parametrize("name", SHARED)
def test_each_class_has_the_same_surface_with_asyncio_and_without(name):
    with_it = surface(getattr(mufakat, name))
    without = surface(getattr(mufakat.sync, name))

    assert with_it.keys() - WITH_ASYNCIO.get(name, set()) == without.keys() - WITHOUT_ASYNCIO.get(name, set())
    for each in with_it.keys() & without.keys():
        if callable(with_it[each]):
            assert arguments(with_it[each]) == arguments(without[each]), each


def arguments(method: object) -> list[tuple[str, object, object]]:
    assert callable(method)
    return [(each.name, each.kind, each.default) for each in inspect.signature(method).parameters.values()]


@pytest.mark.parametrize("name", ["Backoff", "Change", "DeadLetter", "LockLost"])
def test_what_is_the_same_for_both_can_be_named_in_both(name):
    """Programs import it from where their client is."""
    assert getattr(mufakat, name) is getattr(mufakat.sync, name)


def test_the_modules_of_the_library_are_there_once_it_is_imported():
    """Programs write `mufakat.workers.Worker`, and import nothing but `mufakat`."""
    found = subprocess.run(
        [sys.executable, "-c", "import mufakat; print(*vars(mufakat))"], capture_output=True, text=True, check=True
    ).stdout.split()

    modules = {"backoff", "caches", "client", "errors", "locks", "messages", "queues", "workers"}
    assert set() == modules - set(found)


def test_both_are_connected_in_the_same_way():
    assert arguments(mufakat.connect) == arguments(mufakat.sync.connect)


def test_each_module_knows_only_those_below_it():
    """Types included: the library and its commands can be read from the bottom to the top."""
    folder = Path(mufakat.__file__).parents[1]
    modules = {f"{path.parent.name}.{path.stem}": path for path in folder.glob("mufakat*/*.py")}
    known: dict[str, frozenset[str]] = {}
    for module, path in modules.items():
        found = {module}
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            if isinstance(node, ast.ImportFrom):
                found |= {str(node.module), *(f"{node.module}.{alias.name}" for alias in node.names)}
        known[module] = frozenset((found & modules.keys()) - {module})

    assert [] == ring(known)
