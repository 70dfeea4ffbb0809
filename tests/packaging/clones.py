"""Creates small git repositories from this checkout, and reads the versions that they build."""

import shutil
import sys
from pathlib import Path

import pytest

from release.commands import run
from release.numbering import VERSION_FILE

ROOT = Path(__file__).parents[2]
#: Time of the first commit, in seconds since the epoch.
FIRST = 1_700_000_000


def make_clone(clone: Path, *names: str) -> Path:
    """Creates a repository with one commit, which has the named files and folders as they are in the working tree."""
    if shutil.which("git") is None or not (ROOT / ".git").exists():
        pytest.skip("this is no clone")
    for name in run("git", "ls-files", "--cached", "--others", "--exclude-standard", *names, cwd=ROOT).splitlines():
        if (ROOT / name).exists():
            (clone / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, clone / name, follow_symlinks=False)
    run("git", "init", "--quiet", cwd=clone)
    with (clone / ".git" / "config").open("a") as config:
        config.write("[user]\nname = A\nemail = a@example.org\n[commit]\ngpgsign = false\n[tag]\ngpgsign = false\n")
    commit(clone, FIRST)
    return clone


def commit(clone: Path, seconds: int) -> str:
    """Commits all files with the commit time `seconds`, and returns the new version."""
    run("git", "add", "--all", cwd=clone)
    run("git", "commit", "--quiet", "--allow-empty", "-m", "A", cwd=clone, GIT_COMMITTER_DATE=f"{seconds} +0700")
    return version_of(clone)


def version_of(folder: Path, **environ: str) -> str:
    return run(sys.executable, "-I", "-S", VERSION_FILE, cwd=folder, **environ)
