"""A pytest plugin that selects a tier (`--tier`), and assigns the tests to xdist workers.

Each worker imports every module that it collects, which takes longer than most tests. So `--tier` does not collect a
module whose `pytestmark` puts it in a later tier. Such a module may import packages that `make test` lacks.
"""

import fnmatch
import os
import re
from collections.abc import Generator
from functools import cache
from pathlib import Path

import pytest

#: The marks of the tiers after `main`, in order. A test belongs to the last tier whose mark it has.
MARKS = ("long", "nightly", "docker", "kubernetes")
TIERS = ("main", *MARKS)
#: `free_port_offset` gives disjoint ports to this many workers.
WORKERS_MAX = 10
#: The `cluster` tests of these folders run on a second worker. One worker would need too long for all of them.
SECOND_WORKER = ("tests/access/", "tests/browser/", "tests/monitoring/", "tests/packaging/", "tests/released/")
#: These modules take the longest. They start early, so that the run does not end with one busy worker.
SLOWEST = (
    "test_blocked_links.py", "test_campaign.py", "test_logs.py", "test_nothing_is_lost.py", "test_scaling.py",
    "test_scarce_space.py", "test_sick_nodes.py", "test_stored.py",
)  # fmt: skip

_MODULE_MARKS = re.compile(r"^pytestmark = (.*(?:\n .*)*)", re.MULTILINE)

#: The value of `--tier`, for marks that generate cases when a module is imported.
selected_tier: str | None = None


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=TIERS, help="run only the tests of this tier; see docs/internals/testing.md")
    parser.addoption("--no-empty-run", action="store_true", help="fail if all tests are skipped")


def pytest_configure(config: pytest.Config) -> None:
    global selected_tier
    selected_tier = config.getoption("tier")


def tier_of(marks: set[str]) -> int:
    return max((TIERS.index(mark) for mark in MARKS if mark in marks), default=0)


@cache
def first_tier_in(path: Path) -> int:
    """Returns the first tier in which a module or a folder can have tests."""
    if path.is_dir():
        return min(map(first_tier_in, path.rglob("test_*.py")), default=0)
    marks = _MODULE_MARKS.search(path.read_text("utf-8")) if path.match("test_*.py") else None
    return tier_of({*re.findall(r"pytest\.mark\.(\w+)", marks[1] if marks else "")})


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    tier = config.getoption("tier")
    return True if tier and first_tier_in(collection_path) > TIERS.index(tier) else None


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, object, object]:
    """Applies `nightly_except` to the cases of one function. A renamed case must not leave the gate unnoticed."""
    cases = yield
    if cases and isinstance(cases, list) and (mark := cases[0].get_closest_marker("nightly_except")):
        ids = [case.callspec.id for case in cases]
        kept: set[str] = set()
        for pattern in mark.args:
            if not (matching := fnmatch.filter(ids, pattern)):
                pytest.fail(f"{cases[0].originalname} has no case {pattern!r}", pytrace=False)
            kept.update(matching)
        for case in cases:
            if case.callspec.id not in kept:
                case.add_marker("nightly")
    return cases


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Schedules the `cluster` tests first and on few workers, because they are sensitive to timing."""
    if tier := config.getoption("tier"):
        items[:] = [item for item in items if TIERS[tier_of({mark.name for mark in item.iter_markers()})] == tier]
    items.sort(key=lambda item: (item.get_closest_marker("cluster") is None, item.path.name not in SLOWEST))
    for item in items:
        group = str(item.path)
        if item.get_closest_marker("cluster"):
            group = "more clusters" if item.nodeid.startswith(SECOND_WORKER) else "clusters"
        item.add_marker(pytest.mark.xdist_group(group))


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Uses a worker for each CPU. The later tiers get two more, because many of their tests mostly wait."""
    return min((os.cpu_count() or 1) + 2 * (config.getoption("tier") != "main"), WORKERS_MAX)


def pytest_sessionfinish(session: pytest.Session) -> None:
    config = session.config
    # Only the controller of the xdist workers knows all results.
    if not config.getoption("no_empty_run") or hasattr(config, "workerinput"):
        return
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if session.exitstatus == pytest.ExitCode.OK and not reporter.stats.get("passed"):
        reporter.write_line("\nAll tests were skipped. `-rs` shows why.")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
