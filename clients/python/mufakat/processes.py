"""The options of a worker whose jobs run in child processes."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Processes:
    """Says when a child process is replaced, so that a leak cannot grow for ever. Pass it to `Queue.worker`::

        @documents.worker(processes=mufakat.Processes(max_jobs=100, max_bytes=500_000_000), concurrency=2)

    A child is replaced only between two jobs.

    Attributes:
        max_jobs: the number of jobs that one child runs.
        max_bytes: the resident memory above which a child gets no further job.
    """

    max_jobs: int | None = None
    max_bytes: int | None = None

    def __post_init__(self) -> None:
        for name, value in (("max_jobs", self.max_jobs), ("max_bytes", self.max_bytes)):
            if value is not None and type(value) is not int:
                raise TypeError(f"`{name}` is {value!r}, but must be an integer or None.")
            if value is not None and value < 1:
                raise ValueError(f"`{name}` is {value}, but must be at least 1. None means no limit.")
