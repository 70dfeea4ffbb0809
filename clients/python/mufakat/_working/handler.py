"""A registered worker function."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from .._consuming.source import Source
from .._values.arguments import seconds
from ..backoff import Backoff
from ..processes import Processes
from .declarations import Declaration


@dataclass(frozen=True, slots=True)
class Handler:
    """A function with the arguments of `Queue.worker` and of its queues."""

    name: str
    function: Callable[..., Any]
    source: Source
    visibility: float | None
    type: Any
    retry: Backoff | None
    concurrency: int
    timeout: float | None = None
    processes: Processes | None = None
    #: `Worker.schedule` adds to this list.
    schedules: list[Declaration] = field(default_factory=list, compare=False)

    def __post_init__(self) -> None:
        if self.timeout is not None:
            seconds(self.timeout, "timeout", above=True)

    def check_beside(self, other: Handler) -> None:
        """Raises `TypeError` if the two workers would get the same messages, but expect different types."""
        if self.type == other.type or not self.source.overlaps(other.source):
            return
        # A prefix skips dead-letter queues, whose workers need no type because any payload may arrive there.
        for named, by_prefix in ((self, other), (other, self)):
            if named.type is Any and named.source.names and by_prefix.source.prefix:
                return
        raise TypeError(
            f"The worker {self.name} takes {self.type!r} from {self.source}, and the worker {other.name} takes "
            f"{other.type!r} from {other.source}. Either worker can get any message of a queue that they share. "
            "Use a queue for each type, or one worker for all types."
        )
