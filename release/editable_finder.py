"""Finds the packages of the server and the library in a clone.
An editable installation runs a copy of this file when Python starts.

The clone's root is not put on Python's path, because its `common`, `raft`, `docker` and `tests` could hide the
packages of an application.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder

#: The folder of each package in the clone.
FOLDERS = {"mufakat_server": "", "mufakat": "/clients/python", "mufakat_cli": "/clients/python"}


class CloneFinder:
    def __init__(self, root: str) -> None:
        self._root = root

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, [self._root + FOLDERS[name]]) if name in FOLDERS else None


def install(root: str) -> None:
    """Adds the finder after the others, so that a package on Python's path wins."""
    sys.meta_path.append(CloneFinder(root))
