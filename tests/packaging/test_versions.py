"""Tests that the version is derived from the git commit in clones, archives and builds (mufakat_cli/version.py)."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import click
import pytest
from packaging.version import Version

from mufakat_cli.version import RELEASE
from release.commands import run
from tests.packaging.clones import FIRST, ROOT, commit, make_clone, version_of

pytestmark = pytest.mark.long

RUNNING = "from mufakat_server.services.base.version import VERSION; print(VERSION)"


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    server = ("mufakat_server/__init__.py", "services/__init__.py", "services/base/version.py")
    return make_clone(tmp_path / "clone", ".gitattributes", "clients/python/mufakat_cli", *server)


def test_a_clone_reports_a_higher_version_after_each_commit(clone):
    """The version must change after `git pull` without a reinstall. It uses UTC, not the committer's time zone."""
    path = os.pathsep.join((str(clone), str(clone / "clients" / "python")))
    first = run(sys.executable, "-c", RUNNING, cwd=clone, PYTHONPATH=path)
    assert f"{RELEASE}.post20231114221320+g{run('git', 'rev-parse', 'HEAD', cwd=clone)[:9]}" == first

    second = commit(clone, FIRST + 1)

    assert second == run(sys.executable, "-c", RUNNING, cwd=clone, PYTHONPATH=path)
    assert Version(RELEASE) < Version(first) < Version(second)


def test_a_shallow_clone_and_an_archive_have_the_same_version(clone, tmp_path):
    latest = commit(clone, FIRST + 60)

    run("git", "clone", "--quiet", "--depth=1", clone.as_uri(), "shallow", cwd=tmp_path)
    run("git", "archive", "--output=../archive.zip", "HEAD", cwd=clone)
    shutil.unpack_archive(tmp_path / "archive.zip", tmp_path / "archive")

    assert [latest, latest] == [version_of(tmp_path / "shallow"), version_of(tmp_path / "archive")]


def test_a_build_without_git_reads_the_version_from_the_environment(clone):
    """The image is built this way. Without `MUFAKAT_VERSION`, the version is the plain release number."""
    shutil.rmtree(clone / ".git")

    assert [RELEASE, "7.1"] == [version_of(clone), version_of(clone, MUFAKAT_VERSION="7.1")]


def test_an_applications_own_repository_is_not_used_for_the_version(clone):
    """`pip install --target .` puts the packages into the application's repository."""
    shutil.move(clone / "clients" / "python" / "mufakat_cli", clone)

    assert "unknown" == run(sys.executable, "-S", "-c", RUNNING, cwd=clone)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a folder away")
def test_a_clone_owned_by_another_user_reports_its_version(clone):
    """By default, git rejects such a repository. Containers often run a clone that belongs to a user of the host."""
    version = version_of(clone)
    for path in (clone, *clone.rglob("*")):
        os.chown(path, 12_345, 12_345)

    assert version == version_of(clone)


@pytest.mark.parametrize("library", ["", "1.0"], ids=["bundled", "older"])
def test_the_command_of_the_server_shows_the_library_that_programs_import(library, tmp_path):
    """The command runs the server's own copy of the library, even if an older library is installed."""
    shared = tmp_path / "mufakat_server" / "shared"
    shutil.copytree(ROOT / "clients" / "python" / "mufakat_cli", shared / "mufakat_cli")
    shutil.copytree(Path(click.__file__).parent, tmp_path / "click")
    for name, version in {"mufakat_server": "2.0", **({"mufakat": library} if library else {})}.items():
        (tmp_path / f"{name}-{version}.dist-info").mkdir()
        (tmp_path / f"{name}-{version}.dist-info" / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n")
    command = (sys.executable, "-S", "-c", "import mufakat_cli.entry as entry; entry.main()", "--version")

    done = subprocess.run(command, env={"PYTHONPATH": str(shared)}, cwd=tmp_path, capture_output=True, text=True)

    assert done.stdout == f"mufakat, version {library or '2.0'}\nmufakat-server, version 2.0\n"
    assert ("different releases" in done.stderr) == bool(library)
