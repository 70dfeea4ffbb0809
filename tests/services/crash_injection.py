"""Crash injection: kills a function with SIGKILL just before a chosen disk operation.

The function runs in a child process that counts its disk operations (mkdir, rename, remove, open for writing,
write, sync) and kills itself at the requested step. The crash point therefore does not depend on timing.
"""

import os
import signal
import sys
from collections.abc import Callable
from typing import Any

from mufakat_server.raft.storage.files import RealFile

_NAMES = frozenset({"os.rename", "os.remove", "os.rmdir", "os.mkdir"})
_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT
#: Upper bound for the number of disk operations in these tests.
STEPS_MAX = 1_000


def is_killed_at(step: int, work: Callable[[], None]) -> bool:
    """Runs `work` in a child and kills it before disk operation `step` (from 0). Returns False if it finished
    first."""
    child = os.fork()
    if not child:
        _run(step, work)
    _, status = os.waitpid(child, 0)
    if os.WIFSIGNALED(status):
        assert os.WTERMSIG(status) == signal.SIGKILL
        return True
    assert os.WEXITSTATUS(status) == 0, f"the child failed before it reached step {step}"
    return False


def _run(step: int, work: Callable[[], None]) -> None:
    """Runs in the child process and never returns."""
    left = step

    def count() -> None:
        nonlocal left
        if left == 0:
            os.kill(os.getpid(), signal.SIGKILL)
        left -= 1

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        opens_for_writing = event == "open" and isinstance(arguments[2], int) and arguments[2] & _WRITING
        if event in _NAMES or (opens_for_writing and not str(arguments[0]).startswith("/dev/")):
            count()

    for name in ("write", "sync"):
        setattr(RealFile, name, _counted(getattr(RealFile, name), count))
    sys.addaudithook(on_event)
    try:
        work()
    except BaseException as error:
        os.write(2, f"{error!r}\n".encode())
        os._exit(1)
    os._exit(0)


def _counted(call: Callable[..., Any], count: Callable[[], None]) -> Callable[..., Any]:
    def counted(*arguments: Any) -> Any:
        count()
        return call(*arguments)

    return counted
