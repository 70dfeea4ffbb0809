"""Reads the memory limit and the memory use of this process on Linux. Both are 0 on other systems."""

import ctypes
import re
from mmap import PAGESIZE
from pathlib import Path

from .control_groups import control_groups, read

#: The memory of a node without data.
PROCESS_BYTES = 80 << 20
#: Version 1 of control groups reports "no limit" as a number near 2**63. Version 2 reports `max`.
_NO_LIMIT = 1 << 60
#: Above `memory.high`, the kernel slows the process down so much that it misses its heartbeats. So that limit counts
#: like the hard limits, which are `memory.max` in version 2 and `memory.limit_in_bytes` in version 1.
_LIMIT_FILES = ("memory.high", "memory.max", "memory.limit_in_bytes")


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """Returns the lowest limit of this process's control group and its parents, or 0 if they have no limit."""
    folders = [*control_groups(root, "memory")]
    texts = [read(f"{folder}/{name}") for folder in folders for name in _LIMIT_FILES]
    limits = [int(text) for text in (*texts, _hidden_limit(folders)) if text.strip().isdecimal()]
    return min([each for each in limits if 0 < each < _NO_LIMIT], default=0)


def _hidden_limit(folders: list[str]) -> str:
    """Returns the limit that includes the parents outside a container, or "". Only version 1 reports it."""
    visible = [each for each in folders if read(f"{each}/memory.limit_in_bytes")]
    # Only the host's root group has `cgroup.sane_behavior`. No parent is hidden then, and reading the `memory.stat`
    # of a group with many descendants could block the event loop for seconds.
    if not visible or read(f"{visible[-1]}/cgroup.sane_behavior"):
        return ""
    found = re.search(r"^hierarchical_memory_limit (\d+)", read(f"{visible[0]}/memory.stat"), re.MULTILINE)
    return found[1] if found else ""


def resident_bytes() -> int:
    fields = read("/proc/self/statm").split()
    return PAGESIZE * int(fields[1]) if fields else 0


def release_free_memory() -> None:
    """Returns the free pages of glibc's heap to the system. Other C libraries lack the function."""
    if trim := getattr(ctypes.pythonapi, "malloc_trim", None):
        trim(ctypes.c_size_t(0))
