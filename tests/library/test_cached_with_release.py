"""Tests that a program shares its written keys with the previous release of the library, as during a deploy."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out

pytestmark = pytest.mark.long

#: Invalidates or calls each case, and prints the results. A result tells which process has computed it.
PROGRAM = """
import sys, mufakat.sync
address, step, NAME = sys.argv[1:]
cache = mufakat.sync.connect(address).cache()

@cache.cached(key="deployed:{id}", required=True)
def written(id) -> tuple[str, int]:
    return NAME, 1

@cache.cached(key="{id}", required=True)
def bare(id) -> tuple[str, int]:
    return NAME, 1

for function, id in (written, 7), (written, "not:ordinary"), (bare, "deployed"):
    if step == "invalidate":
        function.invalidate(id)
    elif step == "delete":
        cache.delete(id if function is bare else f"deployed:{id}")
    else:
        print(function(id)[0], end=" ")
"""


def test_values_and_invalidations_pass_between_releases(node, tmp_path):
    check_out(FLOOR_RELEASE, old := tmp_path / "old", Path("clients/python"))

    def run(step: str, name: str) -> list[str]:
        environ = os.environ | ({"PYTHONPATH": str(old / "clients/python")} if name[:3] == "old" else {})
        command = [sys.executable, "-c", PROGRAM, node, step, name]
        return subprocess.check_output(command, env=environ, text=True, timeout=60).split()

    assert ["old1"] * 3 == run("call", "old1") == run("call", "new1")
    run("invalidate", "new")
    assert ["new2"] * 3 == run("call", "new2") == run("call", "old2")
    run("invalidate", "old")
    assert ["new3"] * 3 == run("call", "new3")
    run("delete", "old")
    assert ["new4"] * 3 == run("call", "new4")
