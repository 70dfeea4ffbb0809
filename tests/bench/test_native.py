"""Runs the Go generator against real clusters of each system, and its own tests."""

import shutil
import subprocess
from dataclasses import replace

import pytest

from bench.__main__ import QUICK
from bench.measure import measure_native
from bench.native import SOURCES
from bench.results import new_section
from bench.scenarios import PEER_CASES, Case
from bench.sections.load import measure_peers, with_peers
from bench.systems import LOCK_CYCLE, QUEUE_BATCH, SHARED_WORKS
from bench.systems.mufakat import Mufakat
from bench.users import Refused

pytestmark = [pytest.mark.nightly, pytest.mark.cluster]

if shutil.which("go") is None:
    pytest.skip("Go is not installed", allow_module_level=True)


@pytest.mark.parametrize("command", ["go vet .", "go test ."])
def test_the_checks_of_go_pass(command):
    subprocess.run(command.split(), cwd=SOURCES, check=True)


@pytest.mark.parametrize("shared_work", [None, *SHARED_WORKS])
def test_every_load_of_the_comparison_runs_without_a_failure(shared_work):
    cases = [case for case in PEER_CASES if shared_work == (case.work if case.work in SHARED_WORKS else None)]
    section = new_section(replace(QUICK, native_seconds=1))

    measure_peers(section, cases)

    assert [] == section.problems
    assert {case: 0 for case in with_peers(cases)} == {point.case: point.failures for point in section.points}


def test_a_fixed_rate_is_kept_and_an_unknown_operation_is_an_error(capfd):
    with Mufakat().running(1) as addresses:
        point = measure_native(addresses, Case(work=LOCK_CYCLE, is_native=True, rate=100), seconds=2)
        with pytest.raises(Refused, match="could not load"):
            measure_native(addresses, Case(work=QUEUE_BATCH, is_native=True), seconds=1)

    assert 100 == pytest.approx(point.per_second, rel=0.2)
    assert "no operation" in capfd.readouterr().err
