"""Runs the test suites of a release, and remembers those that have passed, so that a release can resume.

The suites take hours. A nightly part or the soak test stays valid while the shipped code is the same, so a corrected
test or page does not repeat them all. `.ci/run` stays valid only while all files are the same.
"""

import hashlib
import json
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from release.commands import ReleaseError, run, run_visibly
from release.repository import Plan

SOAK, GATE = "soak", ".ci/run"
#: No package or image runs the files at these paths.
NOT_SHIPPED = ("tests", "bench", "docs", ".github", "README.md", "CHANGELOG.md")
#: The logs, counts and charts of the suites, in the folder `build` of the temporary clone.
LOGS = ("*.json", "*/*.json", "*/*.log", "*/*.png", "*/*/*.log")


@dataclass(frozen=True, slots=True)
class Suite:
    name: str
    command: tuple[str, ...]
    #: The top-level paths whose changes do not invalidate a result.
    ignored: tuple[str, ...] = ()


def suites_of(source: Path) -> list[Suite]:
    """Returns the suites in order. The gate is last, because the correction of any failure invalidates it."""
    parts = json.loads(run(sys.executable, "-m", "tests.nightly", "--list", cwd=source))
    nightly = [Suite(part, ("make", "test-nightly", f"PART={part}"), NOT_SHIPPED) for part in parts]
    return [*nightly, Suite(SOAK, ("make", SOAK), NOT_SHIPPED), Suite(GATE, (GATE,))]


def run_suites(plan: Plan, source: Path, base: str, names: Sequence[str] = ()) -> dict[str, str]:
    """Runs the named suites, or all, unless they have passed before.

    Returns when and where each has passed, or raises ReleaseError.
    """
    suites = _select(suites_of(source), names)
    results, failed = {}, []
    for number, suite in enumerate(suites, 1):
        path = _result_file(plan, suite, base)
        state = path.read_text("utf-8").strip() if path.exists() else "running"
        print(f"Suite {number} of {len(suites)}, {suite.name}: {state}", flush=True)
        if not path.exists():
            began = time.monotonic()
            try:
                run_visibly(*suite.command, cwd=source, MUFAKAT_BASE_IMAGE=base)
            except ReleaseError as error:
                # One run should reveal all failures.
                print(error, flush=True)
                failed.append(suite.name)
                _keep_logs(source, plan.failed)
                continue
            minutes, date = (time.monotonic() - began) / 60, time.strftime("%Y-%m-%d")
            path.parent.mkdir(parents=True, exist_ok=True)
            state = f"passed in {minutes:.0f} min on {date}, after {plan.parent[:9]}"
            path.write_text(f"{state}\n", "utf-8")
        results[suite.name] = state
    if failed:
        raise ReleaseError(f"These suites failed: {', '.join(failed)}. The same command resumes with them.")
    return results


def _keep_logs(source: Path, folder: Path) -> None:
    """A failure on real nodes may never happen again, and the clone is about to be deleted."""
    build = source / "build"
    for log in (each for pattern in LOGS for each in build.glob(pattern)):
        copy = folder / log.relative_to(build)
        copy.parent.mkdir(parents=True, exist_ok=True)
        log.copy(copy)


def _select(suites: list[Suite], names: Sequence[str]) -> list[Suite]:
    by_name = {suite.name: suite for suite in suites}
    if unknown := [name for name in names if name not in by_name]:
        raise ReleaseError(f"There is no part `{unknown[0]}`. Choose from {', '.join(by_name)}.")
    return [by_name[name] for name in names] or suites


def _result_file(plan: Plan, suite: Suite, base: str) -> Path:
    """Returns a path that depends on the tested files. The commit would not do, because each attempt makes one."""
    entries = run("git", "ls-tree", "-r", "-z", plan.parent, cwd=plan.root).split("\0")
    ignored = tuple(f"{path}/" for path in suite.ignored)
    tested = [entry for entry in entries if not (entry.partition("\t")[2] + "/").startswith(ignored)]
    # A changed definition of the parts could move a failing test into a part that has passed.
    parts = run("git", "ls-tree", plan.parent, "tests/nightly.py", cwd=plan.root)
    digest = hashlib.sha256("\n".join([base, parts, *tested]).encode()).hexdigest()
    return plan.passed / f"{suite.name.replace('/', '-')}_{digest[:16]}"
