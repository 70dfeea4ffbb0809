"""Re-exports `Worker` for programs that import it from this module."""

from mufakat.queues import Worker as Worker
