"""A pytest plugin for the mark `catches`, which names the planted bugs that make a test fail.

The test runs as usual, and once more with each of these bugs. Those further cases are nightly, and must fail.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.simulation.planted import load_bugs, planted

_MARK = re.compile(r"^@pytest\.mark\.catches\(([^)]*)\)", re.MULTILINE)


def directed_tests() -> dict[str, Path]:
    """Returns the module whose test catches a bug, by the bug's name. Reading is much faster than collecting."""
    return {
        name: path
        for path in Path(__file__).parent.rglob("test_*.py")
        for arguments in _MARK.findall(path.read_text("utf-8"))
        for name in re.findall(r"\w+", arguments)
    }


@pytest.hookimpl(tryfirst=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if mark := metafunc.definition.get_closest_marker("catches"):
        failing = [pytest.mark.nightly, pytest.mark.xfail(strict=True, reason="the test must catch this planted bug")]
        cases = [pytest.param(load_bugs()[name], id=f"planted_{name}", marks=failing) for name in mark.args]
        # The bug must be in place before other fixtures start nodes.
        metafunc.fixturenames.insert(0, "planted_bug")
        metafunc.parametrize("planted_bug", [pytest.param(None, id=pytest.HIDDEN_PARAM), *cases], indirect=True)


@pytest.fixture
def planted_bug(request: pytest.FixtureRequest) -> Iterator[None]:
    if request.param is None:
        yield
    else:
        with planted(request.param):
            yield
