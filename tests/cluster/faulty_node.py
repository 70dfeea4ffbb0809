"""Runs a real node whose syncs fail with EIO while a file named `broken` exists next to its data directory.

Tests start this module instead of `mufakat serve`.
"""

import errno
import os
import sys
from pathlib import Path

from mufakat_server.raft.storage.files import RealFile
from mufakat_server.services.cli.main import main

BROKEN = Path(os.environ["MUFAKAT_DATA_DIR"]).parent / "broken"

_sync = RealFile.sync


def sync(self: RealFile) -> None:
    if BROKEN.exists():
        raise OSError(errno.EIO, "Input/output error")
    _sync(self)


if __name__ == "__main__":
    RealFile.sync = sync  # type: ignore[method-assign]
    sys.exit(main(["serve"]))
