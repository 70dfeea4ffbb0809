"""Runs Lua scripts in a child process, so that a crash becomes an exception."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

#: With these settings, glibc overwrites or unmaps all freed memory. That exposes a use after free.
TUNABLES = "glibc.malloc.perturb=165:glibc.malloc.tcache_count=0:glibc.malloc.mmap_threshold=262144"


class Crash(Exception):
    """The child process has failed. A script before the named one may have corrupted its memory."""


def run_in_child(scripts: Sequence[str], *, time_ms: int = 30, bug: Sequence[str] = ()) -> list[str]:
    """Returns the start of each reply in RESP3. `bug` is a text of the sandbox's source and its replacement."""
    child = subprocess.run(
        [sys.executable, "-m", f"{__package__}.worker", str(time_ms), *bug],
        input="".join(f"{json.dumps(text)}\n" for text in scripts),
        env={**os.environ, "GLIBC_TUNABLES": TUNABLES},
        cwd=Path(__file__).parents[5],
        capture_output=True,
        text=True,
        check=False,
    )
    replies = [json.loads(line) for line in child.stdout.splitlines()]
    if child.returncode:
        script = scripts[min(len(replies), len(scripts) - 1)]
        raise Crash(f"exit status {child.returncode} after {len(replies)} scripts\n{child.stderr}\n{script}")
    return replies
