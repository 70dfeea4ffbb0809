"""Checks out another commit so that its code can run next to the current checkout."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parents[1]
_BASE = HERE / "build" / "base"
_PACKAGES = Path("release", "requirements", "run.txt")


def programs(checkout: Path) -> Path:
    """Returns the folder with `python` and `mufakat` for `checkout`. Run them with
    PYTHONPATH=`code_path(checkout)`."""
    own = checkout / ".venv" / "bin"
    return own if checkout != HERE and own.exists() else Path(sys.executable).parent


def code_path(checkout: Path) -> str:
    """Returns a PYTHONPATH that gives `checkout` priority over the installed version of the project."""
    return f"{checkout}:{checkout / 'clients' / 'python'}"


@contextmanager
def temporary_worktree(commit: str, python: str = "") -> Iterator[Path]:
    """Yields a temporary worktree of `commit`.

    The worktree gets its own virtual environment if `python` is given, if its requirements differ from ours, or if it
    has an older layout. The oldest layout lacks `mufakat_server`, so our `mufakat` script would run our code.

    Raises: subprocess.CalledProcessError: The commit is unknown, or the packages cannot be installed.
    """
    git = ("git", "-C", str(HERE), "worktree")
    remove = (*git, "remove", "--force", str(_BASE))
    if _BASE.exists():
        subprocess.run(remove, check=True)
    subprocess.run((*git, "add", "--quiet", "--detach", str(_BASE), commit), check=True)
    try:
        has_other_layout = not (_BASE / _PACKAGES).is_file()
        if python or has_other_layout or (_BASE / _PACKAGES).read_bytes() != (HERE / _PACKAGES).read_bytes():
            chosen = (f"PYTHON={python}",) if python else ()
            stamp = ".venv/.installed-run" if python and not has_other_layout else ".venv/.installed-dev"
            subprocess.run(("make", "-C", str(_BASE), *chosen, stamp), check=True)
        yield _BASE
    finally:
        subprocess.run(remove, check=True)
