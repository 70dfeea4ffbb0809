"""Kills the nodes of a test cluster and removes their files when the test process exits.

`testing` runs this file as a separate process, which forms one process group with the nodes. One signal kills them
all, and no new node can join the group afterwards. To detect the exit of the tests, this process polls its parent's
process id. Waiting for a pipe to close would not work, because a process forked from the tests would keep it open.
"""

import os
import shutil
import signal
import sys
import time

POLL_SECONDS = 0.2
REMOVALS_MAX = 25


def main(parent: int, folder: str) -> None:
    # Ignore SIGHUP. The kernel sends it to the group if the tests exit while a node is frozen with SIGSTOP.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    while os.getppid() == parent:
        time.sleep(POLL_SECONDS)
    # A running node would create files during the removal, so the nodes must end first. The signal also ends this
    # process, which leads the group and cannot leave it. A child can.
    group = os.getpgrp()
    if os.fork() == 0:
        os.setsid()
        os.killpg(group, signal.SIGKILL)
        remove(folder)


def remove(folder: str) -> None:
    """Tries several times, because a killed node still completes its current system call."""
    for _ in range(REMOVALS_MAX):
        shutil.rmtree(folder, ignore_errors=True)
        if not os.path.exists(folder):
            return
        time.sleep(POLL_SECONDS)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
