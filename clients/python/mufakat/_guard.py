"""Kills the nodes of a test cluster when the test process exits. `testing` runs this file as a separate process.

This process and the nodes form one process group. One signal kills them all, and no new node can join the group
afterwards. To detect the exit of the tests, this process polls its parent's process id. Waiting for a pipe to close
would not work, because a process forked from the tests would keep the pipe open.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
import time

POLL_SECONDS = 0.2


def main(parent: int, folder: str) -> None:
    # Ignore SIGHUP. The kernel sends it to the group if the tests exit while a node is frozen with SIGSTOP.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    while os.getppid() == parent:
        time.sleep(POLL_SECONDS)
    shutil.rmtree(folder, ignore_errors=True)
    # Pid 0 means the whole process group, including this process.
    os.kill(0, signal.SIGKILL)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
