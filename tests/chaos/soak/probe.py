"""Runs a node that measures its heap on a signal: `python probe.py FOLDER LEAK_BYTES_PER_SECOND PROGRAM ARGUMENT...`

A forked copy of the node reads the statistics of both allocators. It then empties the parts of the heap that have
their own limits, and reads the statistics again. It needs glibc 2.33.
"""

import ctypes
import functools
import gc
import json
import os
import re
import runpy
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

#: The node has its own handlers for SIGUSR1 and SIGHUP.
SIGNAL = getattr(signal, "SIGRTMIN", signal.SIGUSR2)
LEAKED_OBJECT_BYTES = 256


class Heap(NamedTuple):
    """The bytes of a node. All fields after `resident` add up to it."""

    resident: int
    #: The allocated bytes outside the next three parts. A leak shows here.
    kept: int
    #: The Raft logs depend on the time since the last snapshot.
    logs: int
    #: The local copies of cache lines depend on which node the readers have used.
    copies: int
    #: The memoized results of functions may take an hour to reach their limits.
    memos: int
    free_in_arenas: int
    free_in_malloc: int
    mapped_files: int
    #: Stacks and static data, minus the free pages that `malloc_trim` has returned.
    other: int


class _Mallinfo(ctypes.Structure):
    """`struct mallinfo2` of glibc."""

    _NAMES = "arena ordblks smblks hblks hblkhd usmblks fsmblks uordblks fordblks keepcost"
    _fields_ = tuple((name, ctypes.c_size_t) for name in _NAMES.split())


class _Allocators(NamedTuple):
    allocated: int
    free_in_arenas: int
    free_in_malloc: int


def file_of(folder: Path, pid: int) -> Path:
    return folder / f"heap-{pid}.json"


def memos() -> list[Any]:
    """Returns the table of parsed HTTP heads, and our functions with an `lru_cache` that has a limit."""
    kind = type(functools.lru_cache(len))
    ours = [each for each in gc.get_objects() if type(each) is kind and each.__module__.startswith("mufakat_server.")]
    http = sys.modules["mufakat_server.common.net.http_connection"]
    assert len(http._heads) <= http.HEADS_MAX
    return [http._heads, *(each for each in ours if each.cache_info().maxsize is not None)]


def _read_allocators() -> _Allocators:
    # Python prints its statistics only to the standard error of C.
    with tempfile.TemporaryFile("w+") as file:
        stderr = os.dup(2)
        os.dup2(file.fileno(), 2)
        sys._debugmallocstats()
        os.dup2(stderr, 2)
        file.seek(0)
        text = file.read()
    blocks, arenas = (
        int(re.search(rf"^{line} *= *([\d,]+)", text, re.MULTILINE)[1].replace(",", ""))
        for line in ("# bytes in allocated blocks", r"\d+ arenas \* \d+ bytes/arena")
    )
    mallinfo = ctypes.CDLL(None).mallinfo2
    mallinfo.restype = _Mallinfo
    info = mallinfo()
    return _Allocators(blocks + info.uordblks + info.hblkhd, arenas - blocks, info.fordblks)


def _take_apart(status: str) -> Heap:
    """Destroys the state of this process. `status` is the node's /proc/self/status."""
    resident, mapped = (1024 * int(re.search(rf"{name}:\s*(\d+)", status)[1]) for name in ("VmRSS", "RssFile"))
    context = next(each for each in gc.get_objects() if type(each).__name__ == "NodeContext")
    whole = _read_allocators()
    for replica in context.nodes.values():
        replica.core.log._entries.clear()
        replica.core.log._ends.clear()
    without_logs = _read_allocators().allocated
    context.services.cache.coherence._held._granted.clear()
    without_copies = _read_allocators().allocated
    for each in memos():
        each.clear() if isinstance(each, dict) else each.cache_clear()
    kept = _read_allocators().allocated
    parts = (whole.allocated - without_logs, without_logs - without_copies, without_copies - kept)
    return Heap(resident, kept, *parts, *whole[1:], mapped, resident - sum(whole) - mapped)


def _measure(file: Path) -> None:
    # The copy must not finalize garbage, because it shares the event loop's queues in the kernel with the node.
    gc.collect()
    status = Path("/proc/self/status").read_text()
    if child := os.fork():
        os.waitpid(child, 0)
        return
    try:
        gc.disable()
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        # After the second fork, the node neither waits for the copy nor has it as a child.
        if not os.fork():
            gc.unfreeze()
            heap = _take_apart(status)
            objects = Counter(type(each).__qualname__ for each in gc.get_objects())
            file.with_suffix(".new").write_text(json.dumps([heap, objects]))
            file.with_suffix(".new").replace(file)
    except Exception:
        # The copy must never return into the node's code. The traceback in the node's log fails the soak test.
        traceback.print_exc()
    finally:
        os._exit(0)


def _leak(bytes_per_s: float) -> None:
    """Leaks small objects once a second. It follows the clock, so it catches up after a freeze."""
    leaked: Any = None
    leaked_bytes, began_s = 0, time.monotonic()
    while True:
        time.sleep(1)
        while leaked_bytes < bytes_per_s * (time.monotonic() - began_s):
            # The tuple takes 64 bytes, and the header of `bytes` takes 33.
            leaked = (leaked, bytes(LEAKED_OBJECT_BYTES - 64 - 33))
            leaked_bytes += LEAKED_OBJECT_BYTES


def main() -> None:
    _, folder, leak, *program = sys.argv
    signal.signal(SIGNAL, lambda *_: _measure(file_of(Path(folder), os.getpid())))
    if float(leak):
        threading.Thread(target=_leak, args=(float(leak),), daemon=True).start()
    sys.argv = program
    runpy.run_path(program[0], run_name="__main__")


if __name__ == "__main__":
    main()
