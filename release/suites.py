"""Runs the test suites of a release, and remembers those that have passed, so that a release can resume.

The suites take hours. A nightly part stays valid while the shipped code is the same, so a corrected test or page does
not repeat them all. `.ci/run` stays valid only while all files are the same.
"""

import hashlib
import json
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from release.commands import ReleaseError, run, run_visibly
from release.repository import Plan

GATE = ".ci/run"
#: The results, below the developer's repository. git ignores this file, and `make clean` keeps it.
RECORD = "build/release/passed.json"
#: No package or image runs the files at these paths.
NOT_SHIPPED = ("tests", "bench", "docs", ".github", "README.md", "CHANGELOG.md")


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
    return [*nightly, Suite(GATE, (GATE,))]


def run_suites(plan: Plan, source: Path, base: str) -> dict[str, str]:
    """Runs the suites that have not passed yet. Returns when and where each has passed, or raises ReleaseError."""
    path, suites = plan.root / RECORD, suites_of(source)
    record = _read(path)
    results, failed = {}, []
    for number, suite in enumerate(suites, 1):
        key = _key(plan, suite, base)
        print(f"Suite {number} of {len(suites)}, {suite.name}: {record.get(key, 'running')}", flush=True)
        if key not in record:
            began = time.monotonic()
            try:
                run_visibly(*suite.command, cwd=source, MUFAKAT_BASE_IMAGE=base)
            except ReleaseError as error:
                # One run should reveal all failures.
                print(error, flush=True)
                failed.append(suite.name)
                continue
            minutes = (time.monotonic() - began) / 60
            record[key] = f"passed in {minutes:.0f} min on {time.strftime('%Y-%m-%d')}, after {plan.parent[:9]}"
            _write(path, record)
        results[suite.name] = record[key]
    if failed:
        raise ReleaseError(f"These suites failed: {', '.join(failed)}. The same command resumes with them.")
    return results


def _key(plan: Plan, suite: Suite, base: str) -> str:
    """Identifies what a suite tests. It uses the parent's files, because each attempt makes a new release commit."""
    entries = run("git", "ls-tree", plan.parent, cwd=plan.root).splitlines()
    tested = [entry for entry in entries if entry.partition("\t")[2] not in suite.ignored]
    # A changed definition of the parts could move a failing test into a part that has passed.
    parts = run("git", "ls-tree", plan.parent, "tests/nightly.py", cwd=plan.root)
    digest = hashlib.sha256("\n".join([base, parts, *tested]).encode()).hexdigest()
    return f"{plan.version} {suite.name} {digest[:16]}"


def _read(path: Path) -> dict[str, str]:
    try:
        return dict(json.loads(path.read_bytes())) if path.exists() else {}
    except (ValueError, TypeError):
        raise ReleaseError(f"{path} is damaged. Delete it to run all suites again.") from None


def _write(path: Path, record: dict[str, str]) -> None:
    # The rename keeps the earlier results if the program is killed meanwhile.
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_suffix(".partial")
    partial.write_text(json.dumps(record, indent=1), "utf-8")
    partial.replace(path)
