"""Adds the files to the server's wheel that Hatchling's configuration in pyproject.toml cannot express.

Hatchling loads this file by its path, also from a source archive, so it cannot import other modules of `release`.
"""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PTH_FILE = "mufakat_server.pth"
#: The `.pth` file appends this folder to Python's path, so that it cannot hide an application's packages.
SHARED = "mufakat_server/shared"
#: A public module. Its second copy has no `__init__.py` files, so that an application's own `services` wins.
WORLD = "services/world/world.py"
FINDER = "_mufakat_server_finder"


def wheel_files(root: Path) -> dict[str, bytes]:
    """Returns the additional files of a wheel, by their path in it."""
    return {PTH_FILE: f"{SHARED}\n".encode(), f"{SHARED}/{WORLD}": (root / WORLD).read_bytes()}


def editable_files(root: Path) -> dict[str, bytes]:
    """Returns the files through which an editable installation finds the clone `root`."""
    # The line is ASCII, so that it does not depend on the encoding of the locale.
    line = f"import {FINDER}; {FINDER}.install({str(root)!a})\n"
    return {PTH_FILE: line.encode(), f"{FINDER}.py": (root / "release" / "editable_finder.py").read_bytes()}


class AddFiles(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """`version` is the kind of wheel: "standard" or "editable"."""
        files = editable_files if version == "editable" else wheel_files
        # Hatchling takes only files on disk, and each of them only once.
        self._folder = TemporaryDirectory(prefix="mufakat-")
        for target, content in files(Path(self.root)).items():
            source = Path(self._folder.name, Path(target).name)
            source.write_bytes(content)
            build_data["force_include"][str(source)] = target

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._folder.cleanup()
