"""Tests that the version is derived from the git commit in clones, archives and builds (mufakat_cli/version.py)."""

import os
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from packaging.version import Version

from mufakat_cli.version import RELEASE

ROOT = Path(__file__).parent.parent
#: The paths that are needed to compute the version.
SAYING = (".gitattributes", "clients", "mufakat_server", "services")
#: The additional paths that are needed to build both distributions.
SOURCES = ("LICENSE", "MANIFEST.in", "README.md", "pyproject.toml", "server_wheel.py", "setup.py", "common", "raft")
SAYS = "clients/python/mufakat_cli/version.py"
PYTHON = (sys.executable, "-I")
WHEEL = ("-m", "pip", "wheel", "--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--wheel-dir")
SDIST = "import sys; from setuptools import build_meta; build_meta.build_sdist(sys.argv[1])"
RUNNING = "from mufakat_server.services.version import VERSION; print(VERSION)"
#: Time of the first commit, in seconds since the epoch.
FIRST = 1_700_000_000

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="there is no git")


def output(*command: str | Path, cwd: Path, **environ: str) -> str:
    kept = {name: text for name, text in os.environ.items() if not name.startswith(("GIT_", "MUFAKAT_"))}
    done = subprocess.run(command, cwd=cwd, env={**kept, **environ}, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout.strip()


def commit(clone: Path, seconds: int) -> str:
    """Commits all files with the commit time `seconds`, and returns the new version."""
    who = ("-c", "user.name=A", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false")
    made = f"{seconds} +0700"
    output("git", "add", "--all", cwd=clone)
    output("git", *who, "commit", "--quiet", "--allow-empty", "-m", "A", cwd=clone, GIT_COMMITTER_DATE=made)
    return said(clone)


def copy(names: tuple[str, ...], clone: Path) -> None:
    """Copies the named files and folders from this repository into `clone`."""
    ignore = shutil.ignore_patterns("__pycache__", "*.egg-info", "build", "web", "examples")
    for name in names:
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, clone / name, ignore=ignore)
        else:
            shutil.copy(ROOT / name, clone / name)


def said(folder: Path) -> str:
    return output(*PYTHON, SAYS, cwd=folder)


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """Returns a new git repository with one commit of this code."""
    clone = tmp_path / "clone"
    clone.mkdir()
    copy(SAYING, clone)
    output("git", "init", "--quiet", cwd=clone)
    commit(clone, FIRST)
    return clone


def test_a_later_commit_has_a_higher_version(clone):
    """The version uses UTC, regardless of the committer's time zone."""
    first, second = said(clone), commit(clone, FIRST + 1)

    assert re.fullmatch(r"0\.1\.0\.post20231114221320\+g[0-9a-f]{9}", first)
    assert Version(RELEASE) < Version(first) < Version(second)


def test_a_shallow_clone_and_an_archive_have_the_same_version(clone, tmp_path):
    latest = commit(clone, FIRST + 60)

    output("git", "clone", "--quiet", "--depth=1", clone.as_uri(), tmp_path / "shallow", cwd=tmp_path)
    output("git", "archive", f"--output={tmp_path / 'archive.tar'}", "HEAD", cwd=clone)
    with tarfile.open(tmp_path / "archive.tar") as archive:
        archive.extractall(tmp_path / "archive", filter="data")

    assert [latest, latest] == [said(tmp_path / "shallow"), said(tmp_path / "archive")]


def test_a_clone_reports_the_version_that_is_checked_out(clone):
    """The version must change after `git pull` without a reinstall."""
    path = os.pathsep.join((str(clone), str(clone / "clients" / "python")))

    told = [output(sys.executable, "-c", RUNNING, cwd=clone, PYTHONPATH=path)]
    latest = commit(clone, FIRST + 60)
    told.append(output(sys.executable, "-c", RUNNING, cwd=clone, PYTHONPATH=path))

    assert latest == told[1] != told[0]


@pytest.mark.long
def test_both_distributions_are_built_with_the_version(clone, tmp_path):
    """This applies to wheels, to sdists, and to wheels that are built from the sdists without git."""
    copy(SOURCES, clone)
    version = commit(clone, FIRST + 60)
    for project in (clone, clone / "clients" / "python"):
        output(*PYTHON, "-c", SDIST, tmp_path, cwd=project)
    sources = sorted(tmp_path.glob("*.tar.gz"))
    output(*PYTHON, *WHEEL, tmp_path / "direct", "./clients/python", ".", cwd=clone)
    output(*PYTHON, *WHEEL, tmp_path / "packed", *sources, cwd=tmp_path)

    wheels = [sorted(path.name for path in (tmp_path / folder).iterdir()) for folder in ("direct", "packed")]

    names = [f"{name}-{version}" for name in ("mufakat", "mufakat_server")]
    assert [f"{name}.tar.gz" for name in names] == [path.name for path in sources]
    assert [[f"{name}-py3-none-any.whl" for name in names]] * 2 == wheels


def test_a_build_without_git_reads_the_version_from_the_environment(clone):
    """The image is built this way. Without `MUFAKAT_VERSION`, the version is the plain release number."""
    shutil.rmtree(clone / ".git")

    assert [RELEASE, "7.1"] == [said(clone), output(*PYTHON, SAYS, cwd=clone, MUFAKAT_VERSION="7.1")]


def test_an_applications_own_repository_is_not_used_for_the_version(clone, tmp_path):
    """`pip install --target .` puts the packages into the application's repository."""
    for folder in ("clients/python/mufakat_cli", "mufakat_server", "services"):
        shutil.move(clone / folder, tmp_path / "program" / Path(folder).name)
    shutil.move(clone / ".git", tmp_path / "program" / ".git")

    told = output(sys.executable, "-S", "-c", RUNNING, cwd=tmp_path / "program")

    assert "unknown" == told


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a folder away")
def test_a_clone_owned_by_another_user_reports_its_version(clone):
    """By default, git rejects such a repository. Containers often run a clone that belongs to a user of the host."""
    version = said(clone)
    for path in (clone, *clone.rglob("*")):
        os.chown(path, 12_345, 12_345)

    assert version == said(clone)
