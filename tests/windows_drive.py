"""Imitates a Windows drive in WSL 2: `fstat` fails for a file that was renamed while open (microsoft/WSL#8443)."""

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path


def imitate_windows_drive(patch: Callable[[object, str, object], None] = setattr) -> set[tuple[int, int]]:
    """Patches `os.replace` and `os.fstat`. Returns a set that collects the descriptor and inode of each such file."""
    real_replace, real_fstat = os.replace, os.fstat
    renamed: set[tuple[int, int]] = set()

    def replace(old: str | Path, new: str | Path) -> None:
        status = os.stat(old)
        real_replace(old, new)
        for descriptor in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):  # The list includes the descriptor that read it, which is closed by now.
                if os.path.samestat(status, real_fstat(descriptor)):
                    renamed.add((descriptor, status.st_ino))
                    # Never closed, so that no new file gets this inode and counts as renamed.
                    os.open(new, os.O_RDONLY)

    def fstat(descriptor: int) -> os.stat_result:
        status = real_fstat(descriptor)
        if (descriptor, status.st_ino) in renamed:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        return status

    patch(os, "replace", replace)
    patch(os, "fstat", fstat)
    return renamed
