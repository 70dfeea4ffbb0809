"""What the workloads have in common.

A workload changes only names that begin with its prefix, and gives everything a TTL. A write with an unknown outcome
may take effect or not, even after later writes. Only acknowledged writes can be lost.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from mufakat import MufakatError
from mufakat._runtime.clock import now_s

from ..sender import RequestFailed, Sender

#: Lifetime of locks, messages and values. It exceeds a usual outage, so that they can be verified afterwards.
TTL_SECONDS = 300
#: A write may have expired this long after it was sent. The rest of the TTL allows for different clock rates.
EXPIRED_AFTER_SECONDS = 0.9 * TTL_SECONDS
#: Every payload begins with its number, in this many digits.
NUMBER_DIGITS = 16
#: Maximum number of losses that are described.
EXAMPLES_MAX = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The options of one run."""

    services: tuple[str, ...]
    #: Begins every name. It is unique for the run.
    prefix: str
    seconds: float
    #: Clients and operations per second, for each service.
    clients: int
    rate: float | None
    #: Bytes of a message or value.
    size: int

    def payload(self, number: int) -> str:
        return f"{number:0{NUMBER_DIGITS}}".ljust(self.size, "x")


@dataclass(slots=True)
class Checks:
    """The acknowledged writes of a workload, and what became of them."""

    acknowledged: int = 0
    lost: int = 0
    #: Writes that are gone after their TTL or an eviction, so that they cannot be verified.
    expired: int = 0
    examples: list[str] = field(default_factory=list)

    def add_loss(self, description: str) -> None:
        self.lost += 1
        if len(self.examples) < EXAMPLES_MAX:
            self.examples.append(description)

    def add_missing(self, sent_s: float, description: str) -> None:
        """Records that an acknowledged write is gone. It was sent at `sent_s`, by `now_s`."""
        if now_s() - sent_s >= EXPIRED_AFTER_SECONDS:
            self.expired += 1
        else:
            self.add_loss(description)


class Doubt:
    """Remembers whether a write of some kind has had an unknown outcome."""

    def __init__(self) -> None:
        self.exists = False

    @contextmanager
    def during_write(self) -> Iterator[None]:
        """Leaves a doubt, unless the write is acknowledged or certainly not executed. A cancellation leaves one."""
        is_unknown = True
        try:
            yield
            is_unknown = False
        except (RequestFailed, MufakatError) as error:
            is_unknown = isinstance(error, RequestFailed) and error.is_unknown
            raise
        finally:
            self.exists |= is_unknown


class Workload(ABC):
    #: A read that needs the group's leader and a name with the prefix, and the field for that name.
    PROBE: tuple[str, str]
    #: Describes a run without a loss.
    VERIFIED: str

    def __init__(self, plan: Plan, senders: Sequence[Sender]) -> None:
        self.checks = Checks()
        #: True once every acknowledged write has been checked.
        self.is_verified = False
        self._plan = plan
        self._senders = senders

    def _sender_of(self, client: int) -> Sender:
        return self._senders[client % len(self._senders)]

    async def check_room(self, *, is_running: bool) -> None:  # noqa: B027  # only the cache evicts
        """Raises `CommandFailed` if the load could displace other data, or `RequestFailed`."""

    @abstractmethod
    async def operate(self, client: int) -> None:
        """Runs one operation. Raises `OperationFailed`, or another error that ends the run."""

    @abstractmethod
    async def finish(self) -> None:
        """Verifies the last writes and removes everything. Can be repeated after an `OperationFailed`."""

    @abstractmethod
    def leftover(self) -> str:
        """Describes what may still be in the cluster, and how it goes away. Empty if nothing is left."""
