"""The job handle of `mufakat.sync`."""

from typing import Any, overload

import mufakat

from .._runtime.threads import Portal
from ..jobs import JobStatus


class Job:
    """A message, seen by the program that wants its outcome; see `mufakat.Job`."""

    def __init__(self, portal: Portal, job: mufakat.Job) -> None:
        self.id: str = job.id
        self._portal = portal
        self._job = job

    def __repr__(self) -> str:
        return repr(self._job)

    def status(self) -> JobStatus:
        """Returns the current state, progress and result."""
        return self._portal.run(self._job.status())

    @overload
    def result(self, *, timeout: float | None = None) -> Any: ...

    @overload
    def result[Result](self, *, type: type[Result], timeout: float | None = None) -> Result: ...

    def result(self, *, type: Any = Any, timeout: float | None = None) -> Any:
        """Waits for the end of the job, and returns what its worker has returned; see `mufakat.Job.result`."""
        return self._portal.run(self._job.result(type=type, timeout=timeout))

    def cancel(self) -> bool:
        """Cancels the job. Returns False if it has already ended, or is unknown."""
        return self._portal.run(self._job.cancel())
