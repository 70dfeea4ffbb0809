"""Re-exports `Worker` for programs that import it from this module."""

from .queues import Worker as Worker
