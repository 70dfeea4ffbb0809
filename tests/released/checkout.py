"""Gives tests the code of a release, from the history of the repository."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from bench.checkout import code_path
from bench.node import Node
from tests.cluster.tools import free_node_port, start_node

ROOT = Path(__file__).parents[2]


def check_out(release: str, folder: Path, *only: Path) -> None:
    """Extracts the release into a new folder. Skips the test if the clone lacks the commit."""
    archive = subprocess.run(["git", "archive", release, *only], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this clone does not have the commit {release}")
    folder.mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)


def command_of(checkout: Path) -> tuple[str, ...]:
    """Returns a `mufakat` command that runs the code of this checkout. Early releases lack `mufakat_server`."""
    module = "mufakat_server.services.cli" if (checkout / "mufakat_server").exists() else "services.cli"
    return ("env", f"PYTHONPATH={code_path(checkout)}", sys.executable, "-P", "-m", module)


def released_node(release: str, folder: Path, **options: Any) -> Node:
    """Starts a single node of the release, with its code and data in `folder`. See `start_node` for the options."""
    check_out(release, old := folder / "old")
    return start_node(free_node_port(), command=command_of(old), node_id="node1", data_dir=folder / "data", **options)
