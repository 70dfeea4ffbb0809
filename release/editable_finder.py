"""Finds the server's packages in a clone. An editable installation runs a copy of this file when Python starts.

The clone's root is not put on Python's path, because its `common`, `raft`, `docker` and `tests` could hide the
packages of an application.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder

#: `services` is listed for the public module `services.world.world`.
PACKAGES = ("mufakat_server", "services")


class CloneFinder:
    def __init__(self, root: str) -> None:
        self._root = root

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return PathFinder.find_spec(name, [self._root]) if name in PACKAGES else None


def install(root: str) -> None:
    """Adds the finder after the others, so that an application's own `services` wins."""
    sys.meta_path.append(CloneFinder(root))
