"""What the clients have asked and seen, and the faults. Times are simulated seconds."""

from dataclasses import dataclass, field
from math import inf
from typing import Any


@dataclass(eq=False)
class Batch:
    name: str
    parent: Batch | None
    #: The start of the first request that cancels this batch.
    cancelled_s: float = inf
    #: For a root, the start of the first redrive in it or in its descendants.
    redriven_s: float = inf
    #: The time at which a client first knew that the batch has succeeded. That state is final.
    settled_s: float = inf

    @property
    def lineage(self) -> list[Batch]:
        return [self, *(self.parent.lineage if self.parent else ())]


@dataclass(eq=False)
class Job:
    name: str
    batch: Batch | None
    #: The condition of a final job. Empty for other jobs.
    when: str = ""
    #: The id from each acknowledged send and each delivery, and the time of the first.
    ids: set[str] = field(default_factory=set)
    known_s: float = inf
    #: The start and the end of each request that has received the job.
    deliveries: list[tuple[float, float]] = field(default_factory=list)
    #: The start of the first request that has ended the job: an ack, a reject or a cancel.
    ending_s: float = inf
    #: The start, the result and the progress of each successful ack, and the time of the first response.
    acks: list[tuple[float, Any, Any]] = field(default_factory=list)
    settled_s: float = inf
    #: Each `result` that a client has read.
    results: list[Any] = field(default_factory=list)

    @property
    def id(self) -> str:
        return min(self.ids)


@dataclass
class Wait:
    """One request with a `wait` that is longer than the run."""

    target: Job | Batch
    node: str
    began_s: float
    ended_s: float = inf
    #: None if the request has failed.
    answer: dict[str, Any] | None = None


@dataclass
class Fault:
    kind: str
    nodes: list[str]
    began_s: float
    #: The end of the fault, and the time at which all nodes had caught up again.
    healed_s: float
    recovered_s: float
    has_installed_snapshot: bool


@dataclass
class History:
    jobs: dict[str, Job] = field(default_factory=dict)
    batches: dict[str, Batch] = field(default_factory=dict)
    waits: list[Wait] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
