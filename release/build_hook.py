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
FINDER = "_mufakat_server_finder"


def editable_files(root: Path) -> dict[str, bytes]:
    """Returns the files through which an editable installation finds the clone `root`."""
    # The line is ASCII, so that it does not depend on the encoding of the locale.
    line = f"import {FINDER}; {FINDER}.install({str(root)!a})\n"
    return {PTH_FILE: line.encode(), f"{FINDER}.py": (root / "release" / "editable_finder.py").read_bytes()}


class AddFiles(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """`version` is the kind of wheel: "standard" or "editable"."""
        files = editable_files(Path(self.root)) if version == "editable" else {PTH_FILE: f"{SHARED}\n".encode()}
        # Hatchling takes only files on disk.
        self._folder = TemporaryDirectory(prefix="mufakat-")
        for target, content in files.items():
            source = Path(self._folder.name, Path(target).name)
            source.write_bytes(content)
            build_data["force_include"][str(source)] = target

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._folder.cleanup()
