"""Finds, installs and runs the third-party servers that the benchmarks compare with.

Every process is killed by its own id when its `with` block ends. The data is kept in temporary folders.
"""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.users import Refused

#: First port for the third-party servers.
FIRST_PORT = 24_500
#: Three RabbitMQ nodes need the longest to start.
READY_SECONDS_MAX = 120.0

#: Debian starts a service on installation unless this script forbids it.
_POLICY = Path("/usr/sbin/policy-rc.d")


class Missing(Exception):
    """A program is missing and could not be installed. The message explains what to do."""


def from_debian(program: str, package: str) -> Path:
    """Returns a system program. As root, installs `package` with apt if needed. Raises `Missing` if that fails."""
    # These folders are not on every user's PATH.
    path = os.pathsep.join((os.environ.get("PATH", ""), "/usr/sbin", "/usr/lib/rabbitmq/bin"))
    found = shutil.which(program, path=path)
    if found is None:
        _install_from_debian(package)
        found = shutil.which(program, path=path)
    if found is None:
        raise Missing(f"there is no {program}; on Debian: apt-get install {package}")
    return Path(found)


@contextmanager
def running(command: Sequence[str | Path], log: Path, environ: Mapping[str, str] | None = None) -> Iterator[None]:
    """Runs a program for the duration of the context, then kills it and all of its children.

    The program gets its own process group, so Ctrl-C does not reach it directly. It does not get its own session. A
    session would give it a separate CPU allocation (autogroups, sched(7)), which the Mufakat nodes do not have.
    """
    with log.open("ab") as output:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=environ,
            cwd=log.parent,
            process_group=0,
        )
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def wait_until(check: Callable[[], bool], what: str) -> None:
    """Polls until `check` returns True. Ignores `Refused` and OSError, which occur while a server starts.

    Raises: Missing: `check` did not succeed within `READY_SECONDS_MAX`.
    """
    end = time.monotonic() + READY_SECONDS_MAX
    last: Exception | None = None
    while time.monotonic() < end:
        try:
            if check():
                return
        except (OSError, Refused) as error:
            last = error
        time.sleep(0.1)
    raise Missing(f"{what} was not ready within {READY_SECONDS_MAX:.0f} seconds: {last}")


def _install_from_debian(package: str) -> None:
    if os.geteuid() != 0 or shutil.which("apt-get") is None:
        return
    print(f"Installing {package} from Debian's packages.", flush=True)
    options = ("--yes", "--no-install-recommends", "--no-remove", "-o", "DPkg::Lock::Timeout=120")
    ours = not _POLICY.exists()
    if ours:
        _POLICY.write_text("#!/bin/sh\nexit 101\n")
        _POLICY.chmod(0o755)
    try:
        environ = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        for command in (("apt-get", "update"), ("apt-get", "install", *options, package)):
            subprocess.run(command, env=environ, capture_output=True)
    finally:
        if ours:
            _POLICY.unlink()
