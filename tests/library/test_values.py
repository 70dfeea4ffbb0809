"""Tests that only one thread at a time makes msgspec analyze a new type."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

#: In each round, four threads use new types for the first time concurrently.
PROGRAM = """
import sys
from dataclasses import make_dataclass
from threading import Barrier, Thread

from mufakat._values.conversion import as_type

def read(together, type):
    together.wait()
    as_type({"many": {"x": {}}, "others": [{}]}, type)

sys.setswitchinterval(1e-6)
for _ in range(60):
    inner = make_dataclass("Inner", [(f"f{number}", int, 0) for number in range(30)])
    outer = make_dataclass("Outer", [("many", dict[str, inner]), ("others", list[inner])])
    together = Barrier(4)
    threads = [Thread(target=read, args=(together, outer)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
"""


def test_concurrent_first_conversions_to_a_type_do_not_crash():
    """msgspec analyzes a type on first use, and that step is not thread-safe."""
    assert 0 == subprocess.run([sys.executable, "-c", PROGRAM], check=False).returncode
