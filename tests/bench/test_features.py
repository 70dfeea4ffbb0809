"""Tests that `make bench-features` can do the work of each row, and how it compares the rows."""

import subprocess
import sys

import pytest

from bench.checkout import HERE
from bench.features.table import FEATURES, STARTS, Row, Run, report

ROWS = [
    Row("queue: send", "7 bytes", "stream", 0.002),
    Row("queue: send", "7 bytes", "SQS", 0.010),
    Row("queue: send", "7 bytes", "command", 0.153, start_s=0.100),
    Row("queue: send", "7 bytes", "Celery", 0.0, error="WrongResult"),
]


def test_rows_are_compared_with_the_fastest_right_one_and_a_command_also_with_its_start():
    run = Run(ROWS)

    assert [("SQS", 5), ("command", 1.5), ("stream", 1)] == [
        (it.interface, round(run.ratio(it), 9)) for it in run.worst()
    ]


def test_report_has_both_checkouts_the_start_of_a_command_and_the_failures():
    lines = report({"base ": Run(ROWS), "": Run([ROWS[0]._replace(seconds=0.001), *ROWS[1:]])}).splitlines()

    assert "| queue: send | 7 bytes | SQS | 10 | stream | 5.0 | 10 | stream | 10.0 |" in lines
    assert "| `mufakat queue send` | 153 | 100 | 1.53 | 153 | 100 | 1.53 |" in lines
    assert "failed: queue: send, 7 bytes, Celery: WrongResult" in lines


def test_names_are_unique_and_include_those_of_the_starts():
    names = [each.name for each in FEATURES]

    assert (len(names), set()) == (len({*names}), STARTS.keys() - names)


@pytest.mark.nightly
@pytest.mark.cluster
def test_each_interface_gets_the_right_result():
    command = (sys.executable, "-m", "bench.features", "--size", "small", "--rounds", "1")

    done = subprocess.run(command, cwd=HERE, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
    assert [] == [each.name for each in FEATURES if f"| {each.name} |" not in done.stdout]
