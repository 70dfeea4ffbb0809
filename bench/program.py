"""Common entry point of the benchmarks that start processes."""

import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

from mufakat_server.common.system.descriptors import raise_limit


def interrupt_on_signals() -> None:
    """Makes Ctrl-C and SIGTERM raise KeyboardInterrupt, so that the program stops all its nodes."""
    # A shell starts background jobs with SIGINT ignored, so restore the handler.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))


def run_program(main: Callable[[], int]) -> NoReturn:
    """Runs `main`, reports the CPU time that the hypervisor took meanwhile, and exits with the status of `main`."""
    raise_limit()
    interrupt_on_signals()
    before = _ticks()
    try:
        status = main()
    except KeyboardInterrupt:
        sys.exit(130)
    spent = [now - then for now, then in zip(_ticks(), before, strict=True)]
    print(f"CPU steal time was {spent[-1] / max(1, sum(spent)):.0%}; if this is high, measure again.")
    sys.exit(status)


def _ticks() -> list[int]:
    """Returns the ticks of all CPUs: user, nice, system, idle, iowait, irq, softirq and steal."""
    return [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
