"""Runs the tests that a release must pass. The other nightly parts and the soak test would take hours."""

import time
from pathlib import Path

from release.commands import run_visibly

CHECKS = {
    "the gate": (".ci/run",),
    "the data and programs of all releases, and a rolling upgrade": ("make", "test-nightly", "PART=released"),
}


def run_checks(source: Path) -> dict[str, str]:
    """Returns the result of each check, or raises ReleaseError at the first failure."""
    results = {}
    for number, (name, command) in enumerate(CHECKS.items(), 1):
        print(f"Check {number} of {len(CHECKS)}: {name}", flush=True)
        began = time.monotonic()
        run_visibly(*command, cwd=source)
        results[name] = f"passed in {time.monotonic() - began:.0f} s"
    return results
