"""Tests that a running command continues when its files are replaced, as by `git pull` in a clone."""

import os
import select
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE

import pytest

import mufakat.sync
from tests.cluster.tools import ROOT, wait_until
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out

pytestmark = [pytest.mark.cluster, pytest.mark.usefixtures("node_in_environment"), pytest.mark.long]

LIBRARY = Path("clients", "python")


class Clone:
    """The library and the Python of a release, or of the current code."""

    def __init__(self, folder: Path, release: str | None = None) -> None:
        self._folder = folder
        self._python = folder / "python"
        if release is None:
            self._copy_current()
        else:
            check_out(release, folder, LIBRARY)
        self._python.symlink_to(sys.executable)

    def pull(self) -> None:
        shutil.rmtree(self._folder / LIBRARY)
        self._copy_current()

    def remove(self) -> None:
        shutil.rmtree(self._folder)

    @contextmanager
    def running(self, line: str) -> Iterator[subprocess.Popen[str]]:
        # Without `-S`, the installed package would supply the modules that the clone has lost.
        words = [self._python, "-S", "-P", "-c", "from mufakat_cli.entry import main; main()", *shlex.split(line)]
        path = os.pathsep.join((str(self._folder / LIBRARY), sysconfig.get_path("purelib")))
        with subprocess.Popen(words, env={**os.environ, "PYTHONPATH": path}, stdout=PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.terminate()

    def _copy_current(self) -> None:
        for package in ("mufakat", "mufakat_cli"):
            shutil.copytree(ROOT / LIBRARY / package, self._folder / LIBRARY / package)


@pytest.fixture
def mk(node: str) -> Iterator[mufakat.sync.Client]:
    with mufakat.sync.connect(node) as client:
        yield client


@pytest.fixture
def name(tmp_path: Path) -> str:
    return tmp_path.name


@pytest.fixture(params=[None, FLOOR_RELEASE])
def clone_and_change(request, tmp_path):
    """A release must survive an upgrade to the current code. The current code must survive the loss of all files."""
    clone = Clone(tmp_path / "clone", request.param)
    return clone, clone.pull if request.param else clone.remove


def wait_for_waiter(mk: mufakat.sync.Client, key: str) -> None:
    wait_until(lambda: mk.ask("lock.status", {"key": key}, changes=False)["queue_length"], timeout_seconds=60)


def next_line(process: subprocess.Popen[str]) -> str:
    """Returns "" after a timeout, because a worker that cannot start its command keeps running."""
    return process.stdout.readline() if select.select([process.stdout], [], [], 30)[0] else ""


def test_waiting_lock_run_starts_its_command(clone_and_change, mk, name):
    clone, change = clone_and_change
    held = mk.lock(name).acquire()
    with clone.running(f"lock run {name} -- echo ran") as process:
        wait_for_waiter(mk, name)

        change()
        held.release()

        assert ("ran\n", 0) == (process.communicate(timeout=60)[0], process.returncode)


def test_queue_run_starts_further_commands(clone_and_change, mk, name):
    """The first command stays running, so the second needs a new guard."""
    clone, change = clone_and_change
    mk.queue(name).send("first")
    with clone.running(f"queue run --concurrency 2 {name} -- sh -c 'cat; exec sleep 600'") as process:
        assert process.stdout.readline() == "first\n"

        change()
        mk.queue(name).send("second")

        assert next_line(process) == "second\n"


@pytest.mark.parametrize("line", ["lock acquire --wait 60 {}", "lock run --once day {} -- echo ran"])
def test_other_waits_for_a_lock_end_without_their_files(line, tmp_path, mk, name):
    clone, held = Clone(tmp_path / "clone"), mk.lock(name).acquire()
    with clone.running(line.format(name)) as process:
        wait_for_waiter(mk, name)

        clone.remove()
        held.release()

        assert (1, 0) == (len(process.communicate(timeout=60)[0].splitlines()), process.returncode)


@pytest.mark.parametrize("line", ["watch --json", "top --json", "cache watch {} --json"])
@pytest.mark.nightly_except("watch --json")
def test_live_views_continue_without_their_files(line, tmp_path, mk, name):
    clone = Clone(tmp_path / "clone")
    with clone.running(line.format(name)) as process:
        assert process.stdout.readline()

        clone.remove()

        for value in range(2):
            mk.cache().put(name, value)
            assert process.stdout.readline()


def test_the_command_does_not_inherit_the_source_of_the_guard(tmp_path, name):
    with Clone(tmp_path / "clone").running(f"lock run {name} -- env") as process:
        printed = process.communicate(timeout=60)[0]

    assert "MUFAKAT_LOCK_TOKEN=" in printed
    assert "class Guard" not in printed
