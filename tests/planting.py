"""A pytest plugin for the mark `catches`, which names the planted bugs that make a test fail.

The test runs as usual, and once more with each of these bugs. Those further cases are nightly, and must fail.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.simulation.planted import load_bugs, planted

_MARK = re.compile(r"^ *@pytest\.mark\.catches\(([^)]*)\)", re.MULTILINE)


def directed_tests() -> dict[str, Path]:
    """Returns the module whose test catches a bug, by the bug's name. Reading is much faster than collecting."""
    return {
        name: path
        for path in Path(__file__).parent.rglob("test_*.py")
        for arguments in _MARK.findall(path.read_text("utf-8"))
        for name in re.findall(r"\w+", arguments)
    }


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--bug", action="append", default=[], help="plant only this bug, and fail if no test catches it")


@pytest.hookimpl(tryfirst=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if mark := metafunc.definition.get_closest_marker("catches"):
        names = [name for name in mark.args if name in (metafunc.config.getoption("bug") or mark.args)]
        cases = [pytest.param(name, id=f"planted_{name}", marks=pytest.mark.nightly) for name in names]
        metafunc.parametrize("planted_bug", [pytest.param(None, id=pytest.HIDDEN_PARAM), *cases], indirect=True)


@pytest.fixture(autouse=True)
def planted_bug(request: pytest.FixtureRequest) -> Iterator[None]:
    """As an autouse fixture of a plugin, this plants the bug before the test's other fixtures start nodes."""
    if getattr(request, "param", None) is None:
        yield
        return
    with planted(load_bugs()[request.param]):
        request.node.user_properties.append(("planted_bug", request.param))
        # Unlike a mark of the case, this one does not excuse an error in the setup, such as an outdated bug.
        request.applymarker(pytest.mark.xfail(strict=True, reason="the test must catch this planted bug"))
        yield


def pytest_sessionfinish(session: pytest.Session) -> None:
    """pytest reports success for a test that is skipped or deselected, but such a test has caught nothing."""
    config = session.config
    # Only the controller of the xdist workers knows all results.
    if not config.getoption("bug") or hasattr(config, "workerinput"):
        return
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    failed = [report for report in reporter.stats.get("xfailed", ()) if report.when == "call"]
    caught = {dict(report.user_properties).get("planted_bug") for report in failed}
    if missed := [name for name in config.getoption("bug") if name not in caught]:
        reporter.write_line(f"\nNo test has caught these planted bugs: {', '.join(missed)}")
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED
