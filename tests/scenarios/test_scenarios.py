"""Checks that each scenario file produces exactly the trace that it contains."""

from pathlib import Path

import pytest

from tests.scenarios.runner import rewrite

FILES = sorted(Path(__file__).parent.glob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=[path.stem for path in FILES])
def test_scenario_produces_its_recorded_trace(path) -> None:
    assert rewrite(path) == path.read_text("utf-8")
