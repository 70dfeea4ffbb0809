"""Tests that the library and its previous release invalidate each other's results, as during a deploy."""

import json
import os
import subprocess
import sys

import pytest

from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out

pytestmark = pytest.mark.long

#: Runs one step for each case. A call prints the name of the process that has computed its result.
PROGRAM = """
import dataclasses, datetime as dt, decimal, enum, functools, json, pathlib, sys, typing, uuid, zoneinfo
import msgspec, pydantic, mufakat.sync
address, NAME, *steps = sys.argv[1:]
cache = mufakat.sync.connect(address).cache()

@dataclasses.dataclass
class Box: content: typing.Any
@dataclasses.dataclass(slots=True, frozen=True)
class Slotted: content: typing.Any
class Point(msgspec.Struct, kw_only=True): x: int
class Pair(typing.NamedTuple): a: int
class Model(pydantic.BaseModel): at: dt.datetime
Colour = enum.Enum("Colour", "RED")
NOON = dt.datetime(2026, 1, 2, 12)
VALUES = [
    7, "a:b", "7", None, True, 1.5, 2j, b"a", bytearray(b"a"), "a" * 2000, decimal.Decimal("2.50"), uuid.UUID(int=1),
    NOON, NOON.date(), NOON.time(), dt.timedelta(1), NOON.replace(tzinfo=dt.UTC), Colour.RED, Box, len, json.dumps,
    json, NOON.replace(tzinfo=zoneinfo.ZoneInfo("Asia/Jakarta")), pathlib.Path("a"), [1], (2,), {"a", "b"},
    frozenset("cd"), {"a": [1]}, Box(3), Slotted(4), Point(x=5), Pair(6), Model(at="2026-01-02T00:00Z"),
]

def load(id, page=1): return NAME

def capturing(tenant):
    def inner(id): return tenant and NAME
    return functools.wraps(inner)(lambda id: tenant and inner(id))

functions = [
    cache.cached(key="written:{id}", ignore=["page"], required=True)(load),
    cache.cached(key="{id}", ignore=["page"], required=True)(load),
    cache.cached(required=True)(load),
    cache.cached(required=True)(capturing("ann")),
    cache.cached(required=True)(lambda id: NAME),
]
for step in steps:
    results = [(each if step == "call" else each.invalidate)(id) for each in functions for id in VALUES]
    if step == "call":
        print(json.dumps(results))
"""


def test_each_release_invalidates_the_results_of_the_other(node, tmp_path):
    check_out(FLOOR_RELEASE, old := tmp_path / "old")

    def run(name: str, *steps: str) -> list[str]:
        environ = os.environ | ({"PYTHONPATH": str(old / "clients/python")} if name[:3] == "old" else {})
        command = [sys.executable, "-c", PROGRAM, node, name, *steps]
        return json.loads(subprocess.check_output(command, env=environ, text=True, timeout=120))

    assert {"old1"} == {*run("old1", "call")}
    assert {"new1"} == {*run("new1", "invalidate", "call")}
    assert {"new1"} == {*run("new2", "call")}, "each call is cached"
    # The releases share only the written keys.
    assert {"new1", "old2"} == {*run("old2", "call")}
    assert {"old3"} == {*run("old3", "invalidate", "call")}
    assert {"old3", "new3"} == {*run("new3", "call")}
