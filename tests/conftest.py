"""Global pytest setup: speed, tolerance for slow hosts, and a check for undeclared error reasons."""

import gc
import inspect
import os
import signal
from collections.abc import Iterator
from functools import partialmethod

import pytest
from click.testing import CliRunner, Result
from hypothesis import HealthCheck, settings

from mufakat_server.common.system.runtime import GARBAGE_THRESHOLDS
from mufakat_server.services.tools.launcher.backends import local
from tests.cluster import forks
from tests.cluster.tools import WORKER_VARIABLE
from tests.declared_errors import watch_errors

# By default, hypothesis fails a test if one example takes 200 ms or if generating examples takes a second. A short
# stall of the host can trigger both.
settings.register_profile("unhurried", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("unhurried")


# The tests expect the results of click 8.2: `stderr` alone, and both streams in `output`.
if "mix_stderr" in inspect.signature(CliRunner).parameters:
    CliRunner.__init__ = partialmethod(CliRunner.__init__, mix_stderr=False)
    Result.output = property(lambda result: result.stdout + result.stderr)

# `nohup` and many CI servers start the tests with these signals ignored. Child processes would inherit that, and
# tests could not stop them with the signals. A no-op handler has the same effect here, but is not inherited.
for _number in (signal.SIGINT, signal.SIGHUP):
    if signal.getsignal(_number) is signal.SIG_IGN:
        signal.signal(_number, lambda *_: None)


def pytest_collectstart() -> None:
    """Pauses garbage collection, because collecting the tests creates millions of objects and almost no garbage."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Excludes the modules and the collected tests from garbage collection. Visiting them takes 0.4 s each time."""
    gc.freeze()
    gc.set_threshold(*GARBAGE_THRESHOLDS)
    gc.enable()


def pytest_sessionfinish() -> None:
    """pytest collects garbage five more times at its exit. That takes so long that xdist interrupts its workers."""
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Lowers the CPU priority of other workers in favor of the `cluster` tests. The main tier has a CPU for each
    worker, and a low priority would starve it on a busy host."""
    is_crowded = WORKER_VARIABLE in os.environ and item.config.getoption("tier") != "main"
    if is_crowded and not item.get_closest_marker("cluster") and not os.nice(0):
        os.nice(10)


@pytest.fixture(scope="session", autouse=True)
def _without_pytest_options() -> None:
    """Some tests start pytest on a user's project, which does not know the options of this suite."""
    os.environ.pop("PYTEST_ADDOPTS", None)


@pytest.fixture(scope="session", autouse=True)
def _without_a_local_cluster(tmp_path_factory: pytest.TempPathFactory) -> None:
    """The README runs `make up` before `make test`. No command of a test may find that cluster in the checkout."""
    os.environ["MUFAKAT_HOME"] = str(tmp_path_factory.getbasetemp() / "unused-home")


@pytest.fixture(scope="session", autouse=True)
def _forked_nodes() -> None:
    local.spawn = forks.spawn


@pytest.fixture(scope="module", autouse=True)
def _frozen_leftovers() -> Iterator[None]:
    """Each simulated world leaves thousands of objects behind, which every later collection would visit."""
    yield
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def undeclared(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[tuple[str, str, str]]]:
    """Fails a test in which an operation returns an error reason that it does not declare."""
    found = watch_errors(monkeypatch)
    yield found
    assert found == [], "list these reasons in the `refuses=` of their operations"
