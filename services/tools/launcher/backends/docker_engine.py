"""Wraps the Docker CLI: detects the engine, runs commands and checks the node image.

Both the compose plugin (`docker compose`) and the older `docker-compose` (1.28 or newer) are supported. The image
is built from the repository, unless MUFAKAT_IMAGE names a prebuilt image.
"""

import contextlib
import os
import queue
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Generator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from ..errors import ClusterError
from ..printing import ProgressLine

#: It is long, because `up` would select local mode if a slow engine seemed absent.
DETECT_TIMEOUT_SECONDS = 30.0

#: Timeout of short commands, which inspect, start or stop containers.
CALL_TIMEOUT_SECONDS = 60.0

#: Interval between the progress updates of a long command.
PROGRESS_SECONDS = 0.5
#: How long a command may take to exit after Ctrl-C.
INTERRUPTED_SECONDS_MAX = 20.0

#: Number of output lines that are shown when a command fails.
FAILURE_LINES = 20

#: Maximum number of buffered lines in `follow_docker`. When the buffer is full, the command blocks.
LINES_WAITING_MAX = 10_000

#: Contains the Dockerfile and the compose files. Exists in a clone, but not in an installed package.
COMPOSE_FOLDER = Path(__file__).resolve().parents[4] / "docker"

IMAGE_VARIABLE = "MUFAKAT_IMAGE"
#: The name that the compose files give to the image that they build.
IMAGE_DEFAULT = "mufakat:local"
BASE_VARIABLE = "MUFAKAT_BASE_IMAGE"
#: The image that `make base-image` builds.
BASE_LOCAL = "mufakat-base:local"
#: `make base-image` also writes this file, which makes the build use the packages in its folder instead of PyPI.
WHEELS_CONFIG = COMPOSE_FOLDER / "wheels" / "pip.conf"
#: Passes the git commit to docker/Dockerfile, which stores it in an image label.
REVISION_VARIABLE = "MUFAKAT_REVISION"
GIT_SECONDS_MAX = 5.0


class ImageNotBuilt(ClusterError):
    """The image build failed. Running the nodes as local processes may still work."""


@dataclass(frozen=True, slots=True)
class Engine:
    """A reachable Docker engine and its compose command."""

    version: str
    #: ("docker", "compose") or ("docker-compose",).
    compose: tuple[str, ...]

    def describe(self) -> str:
        return f"a Docker engine is running (version {self.version}, with `{' '.join(self.compose)}`)"


def _output(command: Sequence[str], timeout_seconds: float) -> str | None:
    """Returns a command's standard output, or None if the command failed, timed out or does not exist."""
    try:
        done = _run(command, timeout_seconds)
    except OSError, subprocess.TimeoutExpired:
        return None
    return done.stdout.strip() if done.returncode == 0 else None


def _run(command: Sequence[str], timeout_seconds: float) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout_seconds, check=False
    )


def detect_engine() -> Engine | str:
    """Returns the Docker engine, or the reason why Docker mode is unavailable (a clause that follows "because")."""
    if not (COMPOSE_FOLDER / "docker-compose.yml").is_file():
        return "the compose files are missing (they come with the repository, not with the package)"
    if shutil.which("docker") is None:
        return "there is no `docker` command"
    version = _output(("docker", "version", "--format", "{{.Server.Version}}"), DETECT_TIMEOUT_SECONDS)
    if not version:
        return "no Docker engine responds"
    if _output(("docker", "compose", "version", "--short"), DETECT_TIMEOUT_SECONDS):
        return Engine(version, ("docker", "compose"))
    # Skip the version check: `docker-compose version` takes many seconds on a busy host.
    if shutil.which("docker-compose"):
        return Engine(version, ("docker-compose",))
    return "a Docker engine is running, but neither `docker compose` nor `docker-compose` is installed"


def call_docker(*arguments: str, with_errors: bool = False) -> str:
    """Runs a short `docker` command and returns its stdout. With `with_errors`, appends its stderr."""
    try:
        done = _run(("docker", *arguments), CALL_TIMEOUT_SECONDS)
    except OSError as error:
        raise ClusterError(f"`docker` cannot be run: {error}.") from error
    except subprocess.TimeoutExpired:
        raise ClusterError(
            f"`docker {arguments[0]}` did not finish within {CALL_TIMEOUT_SECONDS:.0f} s. Is the engine healthy? "
            "Check with `docker info`."
        ) from None
    if done.returncode:
        last_line = (done.stderr.strip() or done.stdout.strip() or "no output").splitlines()[-1]
        raise ClusterError(f"`docker {' '.join(arguments)}` failed: {last_line}")
    return done.stdout + done.stderr if with_errors else done.stdout


def follow_docker(*arguments: str) -> Generator[list[str]]:
    """Runs a `docker` command, and yields lists of its new output lines. Closing the generator kills the command."""
    lines: queue.Queue[str | None] = queue.Queue(LINES_WAITING_MAX)
    try:
        process = subprocess.Popen(
            ("docker", *arguments),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            # Use a new session, so that Ctrl-C does not reach the child. The `finally` block kills the child.
            start_new_session=True,
        )
    except OSError as error:
        raise ClusterError(f"`docker` cannot be run: {error}.") from error

    def read() -> None:
        assert process.stdout is not None
        for line in process.stdout:
            lines.put(line.removesuffix("\n"))
        lines.put(None)

    threading.Thread(target=read, daemon=True).start()
    try:
        while True:
            found = [lines.get_nowait() for _ in range(lines.qsize())]
            yield [line for line in found if line is not None]
            if None in found:
                return
    finally:
        process.kill()
        process.wait()


def run_logged(command: Sequence[str], what: str, *, log_path: Path, environ: Mapping[str, str] = os.environ) -> int:
    """Runs a long command with its output in `log_path`, and returns the exit code.

    `what` is the progress text. If the command fails, the end of its output is printed.
    """
    try:
        log_path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with open(log_path, "wb") as log, ProgressLine() as progress:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT, env=dict(environ)
            )
            exit_code = _await_end(process, what, progress)
    except OSError as error:
        raise ClusterError(f"`{command[0]}` cannot be run, or its output cannot be saved: {error}.") from error
    if exit_code:
        _print_end(log_path)
    return exit_code


def _await_end(process: subprocess.Popen[bytes], what: str, progress: ProgressLine) -> int:
    began = time.monotonic()
    try:
        while True:
            progress.update(f"{what} ({time.monotonic() - began:.0f} s)")
            with contextlib.suppress(subprocess.TimeoutExpired):
                return process.wait(PROGRESS_SECONDS)
    except BaseException:
        # The CLI was interrupted, for example by Ctrl-C. Give the child time to undo its work, then kill it.
        # Even the wait after `kill` needs a timeout. Ctrl-C inside `Popen.wait` can leave the internal lock of
        # `Popen` locked, and a `wait` without a timeout would then block forever.
        for end in (process.terminate, process.kill):
            end()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(INTERRUPTED_SECONDS_MAX)
        raise


def _print_end(log_path: Path) -> None:
    lines = log_path.read_bytes().decode("utf-8", "replace").splitlines()
    shown = [line for line in lines if line.strip()][-FAILURE_LINES:]
    for line in shown or ("(no output)",):
        print(f"  {line}", file=sys.stderr)
    print(f"These are the last lines of the output; see {log_path} for all of it.", file=sys.stderr, flush=True)


def has_image(name: str) -> bool:
    return _output(("docker", "image", "inspect", "--format", "{{.Id}}", name), CALL_TIMEOUT_SECONDS) is not None


def build_advice(environ: Mapping[str, str]) -> str:
    """Returns the remedies for a failed build. A build downloads the base image and the packages."""
    base, make = environ.get(BASE_VARIABLE), f"`make base-image` in {COMPOSE_FOLDER.parent}"
    if not base or not has_image(base):
        missing = f"The image {base} ({BASE_VARIABLE}) is not on this host. " if base else ""
        choice = "" if base == BASE_LOCAL else f", and set {BASE_VARIABLE}={BASE_LOCAL}"
        return f"{missing}If Docker cannot reach its registry or PyPI, run {make}{choice}."
    if not WHEELS_CONFIG.exists():
        return f"If the build cannot reach PyPI, run {make}, which downloads the Python packages for this clone."
    return f"The build uses only the downloaded packages. If one is missing, delete {WHEELS_CONFIG}, and run {make}."


def ensure_image(name: str) -> None:
    """Pulls the prebuilt image unless the engine already has it."""
    if not has_image(name):
        try:
            call_docker("pull", "--quiet", name)
        except ClusterError as error:
            raise ClusterError(
                f"The image {name} ({IMAGE_VARIABLE}) is not on this host, and could not be pulled: {error} Load it "
                f"with `docker load`, or unset {IMAGE_VARIABLE} to build one."
            ) from error


def revision(environ: Mapping[str, str] = os.environ, *, folder: Path = COMPOSE_FOLDER) -> str:
    """Returns the git commit, with the suffix `-modified` if the tree is dirty, or "unknown" if git fails."""
    if given := environ.get(REVISION_VARIABLE, ""):
        return given
    command = ("git", "-C", str(folder), "describe", "--always", "--abbrev=40", "--exclude=*", "--dirty=-modified")
    return _output(command, GIT_SECONDS_MAX) or "unknown"
