"""Checks that each scenario file produces exactly the trace that it contains."""

from pathlib import Path

import pytest

from tests.scenarios.runner import Scenario, rewrite

FILES = sorted(Path(__file__).parent.glob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=[path.stem for path in FILES])
def test_scenario_produces_its_recorded_trace(path) -> None:
    assert rewrite(path) == path.read_text("utf-8")


def test_every_command_is_documented_in_the_readme() -> None:
    readme = (Path(__file__).parent / "README.md").read_text("utf-8")

    missing = [name for name in vars(Scenario) if name.startswith("do_") and f"`{name[3:]}" not in readme]

    assert missing == []
