"""Common entry point of the benchmarks. Raises the limit on open files and cleans up after a signal."""

import signal
import sys
from collections.abc import Callable
from typing import NoReturn

from mufakat_server.common.descriptors import raise_limit


def run_program(main: Callable[[], int]) -> NoReturn:
    """Exits with the status that `main` returns. Ctrl-C and SIGTERM unwind the stack, so that all nodes are
    stopped."""
    raise_limit()
    # A shell starts background jobs with SIGINT ignored, so restore the handler.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
