"""Runs a function in a forked process, so that it leaves no state behind in the caller."""

from __future__ import annotations

import os
import pickle
import resource
from collections.abc import Callable

#: CPU time limit of the child. It stops a function that never returns.
SECONDS_MAX = 600


def forked[Result](call: Callable[[], Result]) -> Result:
    """Returns the (picklable) result of `call`. Raises RuntimeError if the child exits without a result."""
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        status = 1
        try:
            os.close(reading)
            resource.setrlimit(resource.RLIMIT_CPU, (SECONDS_MAX, SECONDS_MAX))
            with os.fdopen(writing, "wb") as pipe:
                pickle.dump(call(), pipe)
            status = 0
        finally:
            # Skip the exit handlers, which belong to the parent.
            os._exit(status)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        told = pipe.read()
    _, status = os.waitpid(child, 0)
    if not told:
        raise RuntimeError(f"the forked process ended without a result, status {status}")
    result: Result = pickle.loads(told)
    return result
