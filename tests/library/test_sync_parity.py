"""Tests that `mufakat.sync` has the same API as `mufakat`."""

import inspect
import subprocess
import sys

import pytest

import mufakat
import mufakat.sync

#: Only in the sync API: `begin` gives access to the asyncio client, where `name` is an instance attribute.
WITHOUT_ASYNCIO = {"Client": {"begin", "name"}}
#: Only in the asyncio API: members that the library's modules use internally.
WITH_ASYNCIO = {
    "Client": {"acquiring", "calls", "new_calls", "see_through", "wait_requests"},
    "Lock": {"for_leading"},
    "Held": {"guard", "on_closed", "on_lost"},
    "Message": {
        "check_awaited", "conclude", "end_by", "end_through", "fail", "interrupt", "is_taken_away", "on_entered",
        "on_lost", "on_returned", "renew", "renew_through",
    },
}  # fmt: skip

SHARED = ("Client", "Lock", "Held", "Queue", "Queues", "Message", "DeadLetters", "Cache", "Job", "Batch")


def surface(kind: type) -> dict[str, object]:
    return {name: inspect.getattr_static(kind, name) for name in dir(kind) if not name.startswith("_")}


@pytest.mark.parametrize("name", SHARED)
def test_sync_and_asyncio_classes_have_the_same_methods_and_arguments(name):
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
def test_shared_types_can_be_imported_from_both_apis(name):
    assert getattr(mufakat, name) is getattr(mufakat.sync, name)


@pytest.mark.long
def test_public_modules_need_no_import_of_their_own():
    """Programs use `mufakat.queues.Worker` after a plain `import mufakat`."""
    modules = ["backoff", "caches", "client", "errors", "locks", "messages", "queues"]
    program = f"import mufakat; print(*(getattr(mufakat, name).__name__ for name in {modules}))"
    found = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout

    assert [f"mufakat.{name}" for name in modules] == found.split()


def test_both_connect_functions_have_the_same_arguments():
    assert arguments(mufakat.connect) == arguments(mufakat.sync.connect)
