"""Gives tests the code of a release, from the history of the repository."""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from bench.checkout import code_path
from bench.node import Node
from tests.cluster.tools import free_node_port, start_node

ROOT = Path(__file__).parents[2]
#: Has a folder for each commit. Compiling a release takes seconds, so all tests share its bytecode.
SHARED = ROOT / "build" / "releases"


def check_out(release: str, folder: Path, *only: Path) -> None:
    """Creates `folder` with the code of the release. Skips the test if the clone lacks the commit.

    With `only`, the folder has its own copy of these paths. Otherwise it is a link to a shared copy, which the test
    must not change.
    """
    command = ["git", "rev-parse", "--verify", f"{release}^{{commit}}"]
    commit = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()
    if not commit:
        pytest.skip(f"this clone does not have the commit {release}")
    if only:
        _extract(commit, folder, *only)
    else:
        folder.symlink_to(_shared_copy(commit))


def _shared_copy(commit: str) -> Path:
    """The rename is atomic, so no other worker and no later run finds an incomplete copy."""
    copy = SHARED / commit
    if not copy.exists():
        SHARED.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=SHARED) as temporary:
            _extract(commit, new := Path(temporary, commit))
            try:
                new.rename(copy)
            except OSError:
                # Another worker may have been faster.
                if not copy.exists():
                    raise
    return copy


def _extract(commit: str, folder: Path, *only: Path) -> None:
    archive = subprocess.check_output(["git", "archive", commit, *only], cwd=ROOT)
    folder.mkdir()
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)


def command_of(checkout: Path) -> tuple[str, ...]:
    """Returns a `mufakat` command that runs the code of this checkout. Early releases lack `mufakat_server`."""
    module = "mufakat_server.services.cli" if (checkout / "mufakat_server").exists() else "services.cli"
    return ("env", f"PYTHONPATH={code_path(checkout)}", sys.executable, "-P", "-m", module)


def released_node(release: str, folder: Path, **options: Any) -> Node:
    """Starts a single node of the release, with its code and data in `folder`. See `start_node` for the options."""
    check_out(release, old := folder / "old")
    return start_node(free_node_port(), command=command_of(old), node_id="node1", data_dir=folder / "data", **options)
