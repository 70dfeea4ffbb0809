"""Prints the progress and the summary of a release, and writes its checksums."""

import hashlib
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from release.repository import Plan

CHECKSUMS = "SHA256SUMS"


@contextmanager
def step(what: str) -> Iterator[None]:
    """Prints what the block does and how long it took."""
    print(f"{what} ... ", end="", flush=True)
    began = time.monotonic()
    try:
        yield
    except BaseException:
        print("stopped", flush=True)
        raise
    print(f"{time.monotonic() - began:.0f} s", flush=True)


def table(rows: Sequence[Sequence[str]]) -> str:
    """Returns indented lines with aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join("  " + "  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows)


def write_checksums(folder: Path) -> None:
    """Writes the checksums of all files in `folder`, in the format of `sha256sum`."""
    lines = []
    for path in sorted(folder.iterdir()):
        with path.open("rb") as file:
            lines.append(f"{hashlib.file_digest(file, 'sha256').hexdigest()}  {path.name}\n")
    (folder / CHECKSUMS).write_text("".join(lines), "utf-8")


def summary(plan: Plan, commit: str, checked: Mapping[str, str], passed: Mapping[str, str], seconds: float) -> str:
    """Returns the final report. `checked` describes each file of the output folder, and `passed` each check."""
    rows = [(name, _size(plan.output / name), what) for name, what in checked.items()]
    if plan.is_rehearsal:
        result = f"This was a REHEARSAL of {plan.version}: no commit or tag was made. Do not publish these files."
    else:
        result = (
            f"Released {plan.version}: commit {commit[:9]} on {plan.branch}, tag {plan.tag}.\n"
            'Nothing was uploaded. "Releasing" in .github/CONTRIBUTING.md has the next steps.'
        )
    return (
        f"\nTested artifacts in {plan.output}:\n\n{table(rows)}\n\nChecks:\n\n{table(list(passed.items()))}\n\n"
        f"All steps took {seconds / 60:.1f} minutes.\n{result}"
    )


def _size(path: Path) -> str:
    size = path.stat().st_size
    return f"{size / 1e6:5.1f} MB" if size >= 1e6 else f"{size / 1e3:5.1f} kB"
