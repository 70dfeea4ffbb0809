"""Runs docs/start/experiments.md in sh, on processes. tests/powershell/ runs it in PowerShell."""

import pytest

from tests.cluster.doc_runner import shell_for_make
from tests.cluster.experiments import EXPERIMENTS, matches, run_in_sh, steps_of
from tests.cluster.tools import free_port_offset


@pytest.mark.nightly
@pytest.mark.cluster
def test_experiments_have_the_outcomes_that_the_page_shows(tmp_path):
    with shell_for_make(tmp_path, free_port_offset("separated"), "separated") as reader:
        reader.type("make up")

        run_in_sh(reader)


def test_both_shells_have_every_step_of_the_five_experiments():
    sh, powershell = (
        [[step.shown for step in steps_of(each, kind)] for each in EXPERIMENTS] for kind in ("sh", "powershell")
    )

    assert 5 == len(sh) and all(sh)
    assert sh == powershell


@pytest.mark.parametrize(
    ("told", "is_match"),
    [
        ({"term": 9, "overwritten": [{"term": 2}, {"term": 7, "index": 3}]}, True),
        ({"term": 7, "overwritten": [{"term": 7}]}, False),
        ({"term": 9, "overwritten": [{"term": 8}]}, False),
        ({"term": 9, "overwritten": []}, False),
        ({"term": 9}, False),
    ],
)
def test_terms_must_be_ordered_as_on_the_page(told, is_match):
    assert is_match == matches({"term": 5, "overwritten": [{"term": 4}]}, told, {("term", 4, 7)})
