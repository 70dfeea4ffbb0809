"""Log commands for batches. The rules of `Command` apply. A member is added by a send (`Tracking`)."""

from typing import NamedTuple

from mufakat_server.services.base.replicated.command import Command, Description

from ..model.jobs import When
from ..model.results import SendResult


class BatchResult(SendResult, total=False):
    #: The ids of the final messages.
    msg_ids: list[str]
    #: True if the batch existed already.
    duplicate: bool


class Final(NamedTuple):
    """A final message. The fields mean the same as in `Enqueue`."""

    queue: str
    payload: bytes
    when: When
    priority: int = 0
    ttl_ms: int = 0
    group: str = ""
    headers: bytes = b""
    keep_ms: int = 0


class OpenBatch(Command[BatchResult], frozen=True):
    """Creates a batch and stores its final messages, unless the name is in use."""

    OP = "open_batch"
    DESCRIPTION = Description("queue.batch.open", "name")
    SINCE = 25
    name: str
    finals: tuple[Final, ...] = ()
    #: The batch of which this one is a member.
    parent: str = ""
    #: See `Tracking`.
    by_id: int = 0
    by_receipt: str = ""


class CloseBatch(Command[BatchResult], frozen=True):
    """Lets a batch end. From now on, only its running members can add members."""

    OP = "close_batch"
    DESCRIPTION = Description("queue.batch.close", "name")
    SINCE = 25
    name: str


class CancelBatch(Command[BatchResult], frozen=True):
    """Starts to cancel the jobs of a batch and of its descendants. The following entries continue."""

    OP = "cancel_batch"
    DESCRIPTION = Description("queue.batch.cancel", "name")
    SINCE = 25
    name: str
    #: Each queue of the batch must begin with one of these. Only the state machine can check that without a race.
    prefixes: tuple[str, ...] = ("",)
