"""Kills the nodes of a test cluster when the test process exits. `testing` runs this file as a separate process.

This process leads the process group of the nodes. It therefore needs no list of nodes, and no new node can join
after the group has been killed. It polls its parent id instead of reading from a pipe, because a process forked
from the tests would keep the pipe open.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import time

#: Interval between checks of the parent process.
POLL_SECONDS = 0.2


def main(parent: int, folder: str) -> None:
    # The kernel sends SIGHUP to an orphaned process group that contains a stopped process.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    while os.getppid() == parent:
        time.sleep(POLL_SECONDS)
    shutil.rmtree(folder, ignore_errors=True)
    # Pid 0 means the whole process group, including this process.
    os.kill(0, signal.SIGKILL)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
