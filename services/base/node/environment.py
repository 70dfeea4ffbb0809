"""Defines the injectable dependencies of a node: clocks, randomness, files and threads.

All nondeterminism enters a node through its `Environment` or its event loop (sockets, timers and the executor). A
simulation can therefore run `services.app` unchanged, with its own loop and `Environment`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from mufakat_server.common.net.json_bodies import is_hung_up
from mufakat_server.common.system import descriptors, disk_space, memory
from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.raft.host_settings import HostEnvironment


@dataclass(frozen=True, slots=True)
class Environment(HostEnvironment):
    """The external dependencies of one node, besides those of its Raft groups. The defaults use the real system."""

    #: Returns the limit of open file descriptors. Called once at startup.
    open_files_max: Callable[[], int] = descriptors.raise_limit
    #: Returns True if the kernel knows that the peer has closed a socket.
    is_hung_up: Callable[[Any], bool] = is_hung_up
    #: Returns the disk space of the directories, like `common.system.disk_space.look`. Called in a thread.
    look_at_disk: Callable[[Sequence[Path]], DiskSpace] = disk_space.look
    #: The memory limit and the memory use of this process. 0 means no limit, or unknown.
    memory_limit_bytes: Callable[[], int] = memory.memory_limit_bytes
    resident_bytes: Callable[[], int] = memory.resident_bytes

    def wall_ms(self) -> int:
        """Returns this host's wall clock in milliseconds."""
        return self.wall_us() // 1_000


SYSTEM = Environment()
