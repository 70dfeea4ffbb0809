"""Runs a `mufakat serve` that is expected to exit."""

import json
from contextlib import chdir
from pathlib import Path
from tempfile import TemporaryFile

from mufakat_server.services.tools.launcher.backends.local import SERVE_COMMAND
from tests.cluster import forks


def serve(folder: Path, **environ: str) -> tuple[int, str]:
    """Runs a node that is expected to exit. Returns its exit code and its output."""
    with TemporaryFile("w+") as output, chdir(folder):
        node = forks.popen(SERVE_COMMAND, env={"MUFAKAT_CLIENT_PORT": "0", **environ}, stdout=output, stderr=output)
        try:
            code = node.wait(60)
        finally:
            node.kill()
        output.seek(0)
        return code, output.read()


def last_line(log: str) -> dict[str, str]:
    assert "Traceback" not in log
    return json.loads(log.splitlines()[-1])
