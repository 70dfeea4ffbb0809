"""Builds the source archives and the wheels, and installs them in empty environments."""

import os
import sys
import venv
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from zipfile import ZipFile

from release.commands import ReleaseError, run

PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")
#: pip must not find other packages through the developer's settings, or reuse a wheel of an earlier attempt.
OFFLINE = ("--no-index", "--no-cache-dir")
NO_SETTINGS = {"PIP_CONFIG_FILE": os.devnull, "PIP_FIND_LINKS": ""}


@dataclass(frozen=True, slots=True)
class Project:
    #: The first part of its file names.
    name: str
    #: Its folder in the repository.
    folder: str
    #: For each folder of the repository that the wheel must contain, its path in the wheel.
    contents: Mapping[str, str]


SERVER_PACKAGES = ("common", "raft", "services")
_LIBRARY_PACKAGES = ("mufakat", "mufakat_cli")
LIBRARY = Project("mufakat", "clients/python", {f"clients/python/{name}": name for name in _LIBRARY_PACKAGES})
SERVER = Project(
    "mufakat_server",
    ".",
    {name: f"mufakat_server/{name}" for name in SERVER_PACKAGES}
    | {f"clients/python/{name}": f"mufakat_server/shared/{name}" for name in _LIBRARY_PACKAGES},
)


def build(project: Project, source: Path, version: str, folder: Path) -> tuple[Path, Path]:
    """Builds a wheel and a source archive of the clone `source` into `folder`, and returns their paths.

    The wheel is built from the archive and then compared with the clone, which proves that both are complete.
    """
    archive = folder / f"{project.name}-{version}.tar.gz"
    wheel = folder / f"{project.name}-{version}-py3-none-any.whl"
    program = "import sys, hatchling.build; hatchling.build.build_sdist(sys.argv[1])"
    run(sys.executable, "-c", program, folder, cwd=source / project.folder)
    _require(archive)
    run(*PIP, "wheel", *OFFLINE, "--no-deps", "--no-build-isolation", "--wheel-dir", folder, archive, cwd=folder)
    _require(wheel)
    _check_contents(project, source, wheel)
    return wheel, archive


def download_dependencies(source: Path, folder: Path) -> None:
    """Downloads the locked runtime dependencies and build tools into `folder`."""
    locked = ("--only-binary", ":all:", "--require-hashes", "--requirement", "release/requirements/run.txt")
    run(*PIP, "download", *locked, "--dest", folder, cwd=source)


def install(package: Path, dependencies: Path, environment: Path) -> None:
    """Creates a virtual environment with only `package` and the dependencies that it declares."""
    venv.create(environment, symlinks=True)
    pip = (*PIP, "--python", environment / "bin" / "python", "install", *OFFLINE, "--no-compile")
    run(*pip, "--find-links", dependencies, package, cwd=environment, **NO_SETTINGS)


def _require(path: Path) -> None:
    if not path.is_file():
        built = ", ".join(sorted(each.name for each in path.parent.iterdir()))
        raise ReleaseError(f"The build did not produce {path.name}. The folder has: {built}.")


def _check_contents(project: Project, source: Path, wheel: Path) -> None:
    """Raises ReleaseError unless the wheel has every committed file of the packages, unchanged."""
    with ZipFile(wheel) as opened:
        packed = {name: opened.read(name) for name in opened.namelist()}
    wrong = [
        f"{folder}/{name}"
        for folder, place in project.contents.items()
        for name in run("git", "ls-files", cwd=source / folder).splitlines()
        if packed.get(f"{place}/{name}") != (source / folder / name).read_bytes()
    ]
    if wrong:
        raise ReleaseError(
            f"These files are missing or different in {wheel.name}: {', '.join(wrong)}. The build leaves out hidden "
            "files and build folders; see `tool.hatch.build` in pyproject.toml."
        )
