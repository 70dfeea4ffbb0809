"""The files of another commit, to be run beside those of this checkout."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parents[1]
_BASE = HERE / "build" / "base"
_PACKAGES = Path("requirements", "run.txt")


def programs(checkout: Path) -> Path:
    """The folder with the `python` and the `mufakat` for this code. Where it is not that of this environment, say
    PYTHONPATH=`code_path(checkout)` besides."""
    own = checkout / ".venv" / "bin"
    return own if own.exists() else Path(sys.executable).parent


def code_path(checkout: Path) -> str:
    """What is found here comes before what an environment has of the project."""
    return f"{checkout}:{checkout / 'clients' / 'python'}"


@contextmanager
def commit_beside(commit: str, python: str = "") -> Iterator[Path]:
    """A worktree of a commit, with an environment of its own where it needs other packages than this checkout, or
    another Python.

    Raises: subprocess.CalledProcessError: git does not know it, or the packages cannot be installed.
    """
    git = ("git", "-C", str(HERE), "worktree")
    remove = (*git, "remove", "--force", str(_BASE))
    if _BASE.exists():
        subprocess.run(remove, check=True)
    subprocess.run((*git, "add", "--quiet", "--detach", str(_BASE), commit), check=True)
    try:
        # Our `mufakat` script imports `mufakat_server`. In a commit without that package, it would run our code.
        has_other_layout = not (_BASE / "mufakat_server").is_dir()
        if python or has_other_layout or (_BASE / _PACKAGES).read_bytes() != (HERE / _PACKAGES).read_bytes():
            chosen = (f"PYTHON={python}",) if python else ()
            subprocess.run(("make", "-C", str(_BASE), *chosen, ".venv/.installed-run"), check=True)
        yield _BASE
    finally:
        subprocess.run(remove, check=True)
