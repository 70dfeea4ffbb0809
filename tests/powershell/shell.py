"""Runs the PowerShell blocks of a page in `pwsh`, and compares the printed text with the page."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

from tests.cluster.doc_runner import is_like
from tests.cluster.tools import Cluster

SCRIPT_SECONDS_MAX = 120.0

#: Applies the Compose commands of the pages to a cluster of processes. tests/docker/ runs real containers.
DOCKER = r"""
function docker {
    switch -Regex ("$args" -replace ' -f \S+| --profile monitoring') {
        '^compose (up --build|up --detach prometheus grafana|down)$' { }
        '^compose (kill|stop|start) (\w+)$' { mufakat $Matches[1] $Matches[2] | Out-Null }
        '^compose exec \w+ mufakat doctor$' { env '_MUFAKAT_CALLER=docker compose' mufakat doctor }
        default { throw "unexpected command: docker $_" }
    }
}
"""


def paste(script: str, folder: Path, cluster: Cluster | None = None) -> str:
    """Runs a script in `folder` with the cluster's ports, and returns the printed text. Fails on any error.

    Like a pasted block, a script file sends all its results through one formatter.
    """
    environ = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "HOME": str(folder),
        "LANG": "C.UTF-8",
        "NO_COLOR": "1",
        "POWERSHELL_TELEMETRY_OPTOUT": "1",
        "POWERSHELL_UPDATECHECK": "Off",
    }
    if cluster is not None:
        environ["MUFAKAT_HOME"] = str(cluster.surroundings.home.root)
        script = DOCKER + re.sub(r"\b8[012]0\d\b", lambda port: str(int(port[0]) + cluster.port_offset), script)
    (folder / "docker").mkdir(exist_ok=True)
    (folder / "pasted.ps1").write_text(script, "utf-8")
    done = subprocess.run(
        ["pwsh", "-NoProfile", "-NonInteractive", "-File", "pasted.ps1"],
        cwd=folder,
        env=environ,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        timeout=SCRIPT_SECONDS_MAX,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    return done.stdout


def blocks_in(page: str) -> tuple[str, str]:
    """Returns all PowerShell blocks of a page as one script, and the output that the page shows after them."""
    found = re.findall(r"^```powershell\n(.*?)^```\n(?:\n```(?:json|text)\n(.*?)^```\n)?", page, re.M | re.S)
    return "".join(script for script, _ in found), "".join(shown for _, shown in found)


def check_printed(shown: str, printed: str) -> None:
    """Compares the texts line by line. The page may wrap JSON, and fields such as `token` may have other values."""
    expected, lines = shown.replace(',\n "', ',"').splitlines(), printed.splitlines()
    assert len(expected) == len(lines), printed
    for wanted, line in zip(expected, lines, strict=True):
        is_json = wanted.startswith("{") and line.startswith("{")
        assert is_like(json.loads(wanted), json.loads(line)) if is_json else wanted == line, f"{wanted}\n{printed}"
