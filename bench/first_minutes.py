"""Measures how long a new user needs from `git clone` to the web page and the first lock.

    python -m bench.first_minutes [--source URL]   (`make bench-first-minutes`)

The benchmark clones the repository into an empty folder and follows the README. It installs packages from the
registry and uses its own ports. The target is less than three minutes in total.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).parent.parent
SECONDS_MAX = 180.0
PORT_OFFSET = 7_000


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--source", default=str(ROOT), help="repository to clone [this checkout]")
    source = parser.parse_args().source
    with tempfile.TemporaryDirectory(prefix="mufakat-stranger-") as folder:
        clone = Path(folder) / "mufakat"
        # Drop these variables so that the run does not touch the caller's own cluster.
        ours = ("MUFAKAT_", "VIRTUAL_ENV")
        environ = {name: value for name, value in os.environ.items() if not name.startswith(ours)}

        def shell(*command: str, cwd: Path = clone) -> str:
            return subprocess.run(command, cwd=cwd, env=environ, check=True, capture_output=True, text=True).stdout

        address = ""

        def up() -> None:
            nonlocal address
            told = shell("make", "up", "MODE=local", f"PORT_OFFSET={PORT_OFFSET}")
            found = re.search(r"open (http://\S+) in a browser", told)
            assert found is not None, told
            address = found[1]

        def page() -> None:
            with urllib.request.urlopen(address, timeout=10) as response:
                assert b"<title>Mufakat</title>" in response.read()

        def lock() -> None:
            body = json.dumps({"key": "A", "client_id": "client1"}).encode()
            request = urllib.request.Request(f"{address}lock/acquire", body, {"Content-Type": "application/json"})
            with urllib.request.urlopen(request, timeout=10) as response:
                assert json.load(response)["ok"]

        try:
            seconds = [
                timed("git clone", lambda: shell("git", "clone", "--quiet", source, str(clone), cwd=Path(folder))),
                timed("make up", up),
                timed("the page", page),
                timed("the first lock", lock),
            ]
        finally:
            if clone.exists():
                shell("make", "down")
    print(f"{sum(seconds):6.1f} s  in all; target: under {SECONDS_MAX:.0f} s")
    return int(sum(seconds) >= SECONDS_MAX)


def timed(what: str, do: Callable[[], object]) -> float:
    began = time.monotonic()
    do()
    seconds = time.monotonic() - began
    print(f"{seconds:6.1f} s  {what}", flush=True)
    return seconds


if __name__ == "__main__":
    sys.exit(main())
