"""Tests that the Python API reference covers the library. test_docs.py checks that the page is up to date."""

import inspect
import re
from pathlib import Path

import pytest

import mufakat
import mufakat.sync
import mufakat.testing
from docs import python_api

PAGE = (Path(__file__).parents[2] / "docs" / python_api.PAGE).read_text("utf-8")
#: The text below each heading that is a name.
ENTRIES = dict(re.findall(r"^#+ `([\w.]+)`\n(.*?)(?=^#)", PAGE + "#", re.MULTILINE | re.DOTALL))
PUBLIC = {name: getattr(mufakat, name) for name in mufakat.__all__} | {
    name: value
    for name, value in vars(mufakat.testing).items()
    if not name.startswith("_") and (inspect.isclass(value) or inspect.isfunction(value))
    if value.__module__ == "mufakat.testing"
}


def methods() -> dict[tuple[str, str, str], object]:
    """Returns the public methods and properties. A key has the public class, the defining class and the name."""
    return {
        (name, base.__name__, member): value
        for name, public in PUBLIC.items()
        if inspect.isclass(public) and name not in python_api.WITHOUT_MEMBERS
        for base in public.__mro__
        for member, value in vars(base).items()
        if not member.startswith("_") and (inspect.isfunction(value) or isinstance(value, property))
    }


def test_every_public_name_and_method_has_an_entry():
    internal = python_api.INTERNAL_MEMBERS
    wanted = {f"{name}.{member}" for name, base, member in methods() if f"{base}.{member}" not in internal}

    assert {*PUBLIC, *wanted} - {*ENTRIES} == set()
    assert {"Client.close", "Queue.schedule", "Held.lost"} <= wanted


def test_each_signature_has_the_parameters_of_the_imported_method():
    for (name, _, member), method in methods().items():
        if inspect.isfunction(method) and (entry := ENTRIES.get(f"{name}.{member}")):
            shown = re.findall(r"(\w+): ", entry.split("```")[1])
            assert shown == [*inspect.signature(method).parameters][1:], (name, member)


def test_the_blocking_api_names_all_its_classes():
    """tests/library/test_sync_parity.py compares their methods with those of the asyncio classes."""
    section = PAGE.partition("\n## The blocking API\n")[2].partition("```")[0]
    own = {name for name in mufakat.__all__ if getattr(mufakat.sync, name, PUBLIC[name]) is not PUBLIC[name]}

    assert own == {*re.findall(r"`(\w+)`", section)} & {*mufakat.__all__}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("connect", "timeout: float = 10.0,"),
        ("Client.queue", "retry: Backoff | None = ...,"),
        ("Hold", 'Hold(seconds: float, scope: Literal["group", "queue"])'),
        ("Held.lost", "```python\nlost: bool\n```"),
        ("Cache.watch", "```python\ndef watch("),
        ("Cache.put", "\n- [`VersionMismatch`](#versionmismatch): "),
    ],
)
def test_constants_aliases_properties_and_links_are_resolved(name, text):
    assert text in ENTRIES[name]
