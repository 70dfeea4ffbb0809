"""Defines the base types of the commands of all state machines, and of their results.

    class ReleaseResult(CommandResult, total=False):
        token: int

    class Release(Command[ReleaseResult], frozen=True):
        OP = "release"
        DESCRIPTION = Description("lock.release", "key")

A result is a plain dict, because it is stored for retries (`idempotency`). All its fields are optional:
a rejection lacks most of them, and an older release may have stored the result.
"""

from collections.abc import Callable
from typing import Any, ClassVar, Generic, NamedTuple, Self, TypedDict, TypeVar

from msgspec import Struct

from mufakat_server.common.wire import Packed
from mufakat_server.raft.state_machine import VERSION_0, ApplyContext

from .subjects import Subject, name


class CommandResult(TypedDict, total=False):
    """The fields that the result of any command can have."""

    #: Missing if the request waits, and in the results of some reads.
    ok: bool
    #: If `ok` is false: a code for programs, and possibly a text for people.
    reason: str
    detail: str
    #: True if this is the stored result for a repeated idempotency key.
    replayed: bool
    #: "not_kept" if the result was too large to store. A replayed result then lacks the fields of its command.
    answer: str
    #: True if the request waits, for example for a lock. An event reports the outcome later.
    waiting: bool
    #: The id under which the request waits, if it is not the id in the command.
    waiter: str


#: The syntax for type parameters cannot declare covariance, so this is a `TypeVar`.
ResultT = TypeVar("ResultT", bound=CommandResult, default=CommandResult, covariant=True)
#: Applies the commands of one class.
Handler = Callable[[ApplyContext, Any], CommandResult]


class Description(NamedTuple):
    """What `GET /log` shows of a command. Show only what the role `reader` can also get from other operations."""

    #: The name of the public operation, if the command has one.
    title: str
    #: The field with the subject, or with a list of subjects. All other fields stay hidden.
    field: str = ""
    subject: Subject = name


class Command(Struct, Generic[ResultT], frozen=True):
    """A command whose result has the type `ResultT`. msgpack must be able to encode its fields.

    The log stores `OP` and the fields in order, so neither may change, and a tuple arrives as a list. A new field
    comes last. It needs a default, which never changes, and its log version in `FIELDS_SINCE`. The default is not
    encoded, so older nodes can still read the command, and a retry after an upgrade counts as the same request.
    """

    OP: ClassVar[str]
    #: The log version that introduced the command (`services.base.replicated.versions`).
    SINCE: ClassVar[int] = VERSION_0
    #: The log versions of the later fields. Those of version 0 are always encoded.
    FIELDS_SINCE: ClassVar[dict[str, int]] = {}
    DESCRIPTION: ClassVar[Description]
    #: True if a retry may be waiting at some node while this command takes effect. An event on
    #: `idempotency.stored_topic` then tells the retry that its response is stored.
    WAKES_RETRIES: ClassVar[bool] = False

    @classmethod
    def description_of(cls, fields: Packed) -> Description | None:
        """Returns the description for these encoded fields, or None if they belong to another group's command."""
        return cls.DESCRIPTION

    @classmethod
    def field_in(cls, fields: Packed, field: str) -> Packed:
        return fields.item(cls.__struct_fields__.index(field))

    @classmethod
    def handled_by(cls, handler: Callable[[ApplyContext, Self], ResultT]) -> tuple[type[Command], Handler]:
        """Returns an item for a state machine's table of handlers. mypy then checks that `handler` takes this command
        and returns its result type. A dict literal would hide a mismatch."""
        return cls, handler
