"""Runs a `mufakat serve` that is expected to exit."""

import json
import os
import subprocess
from pathlib import Path

from tests.cluster.tools import COMMAND, ROOT


def serve(folder: Path, *flags: str) -> tuple[int, str]:
    """Runs a node that is expected to exit. Returns its exit code and its output."""
    done = subprocess.run(
        [*COMMAND, "serve", "--client-port", "0", *flags],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        cwd=folder,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)},
    )
    return done.returncode, done.stdout + done.stderr


def last_line(log: str) -> dict[str, str]:
    assert "Traceback" not in log
    return json.loads(log.splitlines()[-1])
