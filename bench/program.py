"""How a program that measures begins and ends: with room for all connections, and with what it started."""

import signal
import sys
from collections.abc import Callable
from typing import NoReturn

from mufakat_server.common.descriptors import raise_limit


def run_program(main: Callable[[], int]) -> NoReturn:
    """Exit with what `main` returns. Ctrl-C and SIGTERM end it in order, so that no node runs on."""
    raise_limit()
    # A shell lets what it starts in the background ignore it.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
