"""The values for the status of a job and for its place in a batch (`batches/DESIGN.md`)."""

from typing import Literal, NamedTuple

from msgspec import Struct

from mufakat_server.services.base.replicated.limits import text_bytes

from .limits import DEDUP_ID_OVERHEAD_BYTES, JOB_OVERHEAD_BYTES

#: The condition of a final message.
When = Literal["succeeded", "failed", "ended"]

#: Separates the queue from the `dedup_id` in a `kept_id`. No name contains it.
_SEPARATOR = "\0"


class Job(Struct, frozen=True, gc=False):
    """The part of `Details` that a message keeps for its whole life. Snapshots store the fields in this order."""

    #: How long the record stays. 0 follows the setting of the queue.
    keep_ms: int = 0
    #: The id of the batch, or 0, and the place in it.
    batch: int = 0
    place: int = 0
    #: The result of `kept_id_of`, if the message has a `dedup_id` of the kind `kept`.
    kept_id: str = ""
    #: JSON text, or empty.
    progress: bytes = b""
    #: The start of the last delivery, or 0. It is valid only after the end of the job, like the next field.
    started_ms: int = 0
    #: The number of deliveries of a dead letter. It needs this field, because its dead-letter queue counts from 0.
    attempts: int = 0
    #: True for a final message that has never been released. `ttl_ms` starts at the release.
    waits: bool = False
    ttl_ms: int = 0
    #: Why the result of a finished job was not stored.
    no_result: str = ""
    #: True for the record of a `Pop` with a large payload (`storage.popped`).
    is_popped: bool = False

    @property
    def counted_bytes(self) -> int:
        """The bytes that count for the limits."""
        size = len(self.progress) + text_bytes(self.no_result) if self.progress or self.no_result else 0
        if self.kept_id:
            size += DEDUP_ID_OVERHEAD_BYTES + text_bytes(self.kept_id)
        return size + JOB_OVERHEAD_BYTES

    @property
    def dedup_id(self) -> str:
        return self.kept_id.partition(_SEPARATOR)[2]


NO_JOB = Job()


def kept_id_of(queue: str, dedup_id: str) -> str:
    return f"{queue}{_SEPARATOR}{dedup_id}"


class Tracking(NamedTuple):
    """The fields of a send that ask for a status or a batch. The log stores them in this order."""

    keep_ms: int = 0
    #: True if the `dedup_id` is of the kind `kept`.
    is_kept_id: bool = False
    #: The name of the batch, and the key of the message in it.
    batch: str = ""
    member: str = ""
    #: The delivery of a running member, which may add to a closed batch.
    by_id: int = 0
    by_receipt: str = ""


NO_TRACKING = Tracking()


class Returned(NamedTuple):
    """What an ack says about the result of its job: its JSON text, or else why it is missing."""

    result: bytes
    no_result: str = ""
