"""Finds the packages of the server and the library in a clone.
An editable installation runs a copy of this file when Python starts.

The clone's root is not put on Python's path, because its `common`, `raft`, `docker` and `tests` could hide the
packages of an application.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder

#: The folder of each package in the clone. `services.world` is listed in case an application has its own `services`.
FOLDERS = {
    "mufakat_server": "",
    "services": "",
    "services.world": "/services",
    "mufakat": "/clients/python",
    "mufakat_cli": "/clients/python",
}


class CloneFinder:
    def __init__(self, root: str) -> None:
        self._root = root

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, [self._root + FOLDERS[name]]) if name in FOLDERS else None


def install(root: str) -> None:
    """Adds the finder after the others, so that an application's own `services` wins."""
    sys.meta_path.append(CloneFinder(root))
