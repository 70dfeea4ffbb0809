"""Tests dogpile.cache on a cluster. One process computes a value, and another process takes over if it dies."""

import os

import pytest
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE
from dogpile.cache.region import CacheRegion

from tests.cluster.tools import wait_until
from tests.library.adapters import Process, program, run

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: Records the computing process, and finishes the computation when the test creates the file `go`.
COMPUTE = """
import os, time
from pathlib import Path

@region.cache_on_arguments()
def compute(name):
    Path(f"{os.getpid()}.began").touch()
    while not Path("go").exists():
        time.sleep(0.02)
    return os.getpid()

Path(f"{os.getpid()}.value").write_text(str(compute("value")))
"""


def region(nodes: str, **arguments: float) -> CacheRegion:
    return make_region().configure("mufakat", arguments={"addresses": nodes, **arguments})


def test_dogpile_example_in_the_docs_loads_once(nodes, tmp_path):
    (tmp_path / "users.py").write_text(program(1, nodes))

    told = run(tmp_path, "users.py")

    assert "loading\n{'name': 'user 7'} {'name': 'user 7'}\n" == told
    assert "{'name': 'user 7'} {'name': 'user 7'}\n" == run(tmp_path, "users.py")


def test_another_process_computes_the_value_if_the_first_is_killed(nodes, tmp_path):
    def said(what: str) -> set[str]:
        return {file.stem for file in tmp_path.glob(f"*.{what}")}

    text = program(1, nodes, **{'"ttl": 3600': '"lock_ttl": 2'}).partition("if __name__")[0]
    (tmp_path / "work.py").write_text(text + COMPUTE)
    with Process(tmp_path, "python", "work.py") as first:
        (killed,) = wait_until(lambda: said("began"))
        with Process(tmp_path, "python", "work.py"), Process(tmp_path, "python", "work.py"):
            first.kill()
            (other,) = wait_until(lambda: said("began") - {killed})
            (tmp_path / "go").touch()
            wait_until(lambda: len(said("value")) == 2)

    assert {killed, other} == said("began")
    assert {other} == {file.read_text() for file in tmp_path.glob("*.value")}


def test_multi_key_set_get_and_delete(nodes):
    cached = region(nodes)
    long = "ключ " * 100
    cached.set_multi({"a": 1, "b": {"x": b"\xff"}, long: None})

    assert [1, {"x": b"\xff"}, None, NO_VALUE] == cached.get_multi(["a", "b", long, "c"])

    cached.delete_multi(["a", long])
    assert [NO_VALUE, {"x": b"\xff"}, NO_VALUE] == cached.get_multi(["a", "b", long])


def test_value_expires_after_its_ttl(nodes):
    cached = region(nodes, ttl=0.5)
    cached.set("short", 1)

    assert 1 == cached.get("short")
    wait_until(lambda: cached.get("short") is NO_VALUE)


def test_forked_child_can_use_the_region_of_its_parent(nodes):
    cached = region(nodes)
    cached.set("forked", 7)

    child = os.fork()
    if not child:
        try:
            os._exit(cached.get("forked"))
        finally:
            os._exit(1)

    assert 7 == os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
