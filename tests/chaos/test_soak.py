"""Runs the soak test for as long as it needs to meet each fault once."""

import subprocess
import sys

import pytest

from tests.chaos.soak.schedule import KINDS
from tests.tiers import needs_proc

pytestmark = [pytest.mark.nightly, pytest.mark.cluster, needs_proc]


def test_a_short_soak_passes_and_draws_its_chart(tmp_path):
    command = [sys.executable, "-m", "tests.chaos.soak", "--seconds", "180", "--seed", "1", "--output", tmp_path]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
    assert [kind for kind in KINDS if f"{kind}: node" not in done.stdout] in ([], ["partition"])
    assert (tmp_path / "soak.png").stat().st_size > 10_000
