"""Gives tests the code of a release, from the history of the repository."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def check_out(release: str, folder: Path, *only: Path) -> None:
    """Extracts the release into a new folder. Skips the test if the clone lacks the commit."""
    archive = subprocess.run(["git", "archive", release, *only], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this clone does not have the commit {release}")
    folder.mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
