"""Prints the time by folder and the slowest tests of pytest's JUnit reports: `python -m tests.durations FILE...`."""

import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from xml.etree import ElementTree

SLOWEST_SHOWN = 15


def summary(reports: Iterable[Path]) -> str:
    """A test's time includes its fixtures and all its cases."""
    folders: Counter[str] = Counter()
    tests: Counter[str] = Counter()
    for report in reports:
        for case in ElementTree.parse(report).iter("testcase"):
            parts, seconds = case.get("classname", "").split("."), float(case.get("time", 0))
            # xdist appends `@` and the test's group.
            function = case.get("name", "").partition("[")[0].partition("@")[0]
            folders["/".join(parts[:-1][:2]) + "/"] += seconds
            tests[f"{'/'.join(parts)}.py::{function}"] += seconds
    return "\n".join(
        [
            "Time by folder, added up over all workers:",
            *(f"{seconds:6.0f} s  {name}" for name, seconds in folders.most_common()),
            "The slowest tests:",
            *(f"{seconds:6.0f} s  {name}" for name, seconds in tests.most_common(SLOWEST_SHOWN)),
        ]
    )


if __name__ == "__main__":
    print(summary(map(Path, sys.argv[1:])))
