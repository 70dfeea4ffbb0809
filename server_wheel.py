"""Builds the wheel of the server; pip, pipx and uv call this backend (PEP 517).

The backend copies the source files, unchanged, into the layout of an installation:

    mufakat_server/common, raft, services
    mufakat_server/shared/      the client library, and the public module `services.world.world`
    mufakat_server.pth          appends `shared` to Python's path, so that it cannot hide an application's packages

setuptools does the rest. An editable installation uses the folders of the clone.
"""

import os
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from runpy import run_path
from shutil import copy, copytree, ignore_patterns
from tempfile import TemporaryDirectory
from typing import Any

from setuptools import build_meta
from setuptools.build_meta import build_editable, build_sdist, prepare_metadata_for_build_editable

# Without `prepare_metadata_for_build_wheel`, an installer builds the wheel once and reads the metadata from it.
__all__ = ["build_editable", "build_sdist", "build_wheel", "prepare_metadata_for_build_editable"]

PACKAGE = "mufakat_server"
OURS = ("common", "raft", "services")
LIBRARY = Path("clients/python")
#: `setup.py` reads the version from this module.
VERSION = LIBRARY / "mufakat_cli/version.py"
FILES = ("pyproject.toml", "setup.py", "README.md", "LICENSE", f"{PACKAGE}/__init__.py")
#: Installed without `__init__.py` files, as a namespace package, so that an application's own `services` wins.
WORLD = Path("services/world/world.py")


def build_wheel(directory: str, settings: Any = None, metadata: str | None = None) -> str:
    """Build the wheel into `directory`, and return its name."""
    directory, metadata = os.path.abspath(directory), metadata and os.path.abspath(metadata)
    with _arranged():
        return build_meta.build_wheel(directory, settings, metadata)


@contextmanager
def _arranged() -> Iterator[None]:
    """Change into a temporary copy of the project that has the layout of an installation."""
    version = run_path(str(VERSION))
    os.environ[version["VARIABLE"]] = version["built_version"]()
    with TemporaryDirectory(prefix="mufakat-") as folder:
        _arrange(Path(folder))
        with chdir(folder):
            yield


def _arrange(folder: Path) -> None:
    package = folder / PACKAGE
    shared = package / "shared"
    for name in OURS:
        copytree(name, package / name, ignore=ignore_patterns("__pycache__"))
    for name in ("mufakat", "mufakat_cli"):
        copytree(LIBRARY / name, shared / name, ignore=ignore_patterns("__pycache__"))
    for path, base in ((WORLD, shared), (VERSION, folder), *((Path(name), folder) for name in FILES)):
        (base / path).parent.mkdir(parents=True, exist_ok=True)
        copy(path, base / path)
    (folder / f"{PACKAGE}.pth").write_text(f"{PACKAGE}/shared\n")
