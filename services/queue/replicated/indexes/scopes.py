"""The part of a queue's delivery limits that is not in its settings: exceptions for message groups, and buckets."""

from msgspec import Struct

from mufakat_server.common.structures.large_dict import TextDict
from mufakat_server.common.structures.sorted_set import SortedSet

from .buckets import Bucket


class GroupException(Struct, frozen=True, gc=False):
    """The limits of one message group. None follows the queue. Snapshots store the fields in this order."""

    concurrency: int | None = None
    per_second: float | None = None
    #: 0 follows this `per_second` if it is set, and otherwise the queue.
    burst: int = 0
    paused: bool = False


NO_EXCEPTION = GroupException()


class Scopes:
    """A queue gets this object with its first limit, exception or hold, and keeps it."""

    __slots__ = (
        "bucket_bytes",
        "buckets",
        "exception_bytes",
        "exceptions",
        "group_bucket_bytes",
        "listed",
        "waiting_for_rate",
    )

    def __init__(self) -> None:
        self.exceptions: dict[str, GroupException] = {}
        #: By message group. The bucket of the queue itself has the key "".
        self.buckets: TextDict[Bucket] = TextDict(starts_small=True)
        #: The message groups that have an exception or a hold.
        self.listed: SortedSet[str] = SortedSet()
        self.exception_bytes = self.bucket_bytes = 0
        #: `bucket_bytes` without the bucket of the queue itself.
        self.group_bucket_bytes = 0
        #: Number of message groups with a message that waits only for the rate of its group.
        self.waiting_for_rate = 0
