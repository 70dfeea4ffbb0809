"""Python client for Mufakat: distributed locks, queues and a consistent cache::

    async with mufakat.connect("http://a:8000,http://b:8000") as mk:
        async with mk.lock("invoice:42") as held: ...
        await mk.queue("mail").send({"to": "arya@example.org"})
        await mk.cache().get_or_set("answer", compute)

`mufakat.sync` offers the same API for programs without asyncio.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._runtime.to_thread import to_thread
    from ._working.current import current_message
    from .backoff import Backoff
    from .batches import Batch, BatchStatus, Member
    from .caches import Cache, Change, Versioned
    from .client import Client, connect
    from .errors import (
        AlreadyDone,
        Deadlock,
        Fenced,
        JobFailed,
        JobNotFound,
        JobTimeout,
        LockLost,
        LockTimeout,
        MufakatError,
        OutcomeUnknown,
        Overloaded,
        Refused,
        ResultMissing,
        Unavailable,
        VersionMismatch,
    )
    from .holds import Hold
    from .jobs import Job, JobStatus
    from .locks import Held, Leadership, Lock, LockHolder
    from .messages import Draft, Message
    from .middleware import Middleware, Send
    from .moves import Move
    from .outcomes import Outcome, Reject, Snooze
    from .processes import Processes
    from .queue_admin import DeadLetter, DeadLetters, GroupLimits
    from .queues import Queue, Queues, Worker
    from .schedules import Schedule

    #: The version that `mufakat --version` prints.
    __version__: str

__all__ = [
    "AlreadyDone",
    "Backoff",
    "Batch",
    "BatchStatus",
    "Cache",
    "Change",
    "Client",
    "DeadLetter",
    "DeadLetters",
    "Deadlock",
    "Draft",
    "Fenced",
    "GroupLimits",
    "Held",
    "Hold",
    "Job",
    "JobFailed",
    "JobNotFound",
    "JobStatus",
    "JobTimeout",
    "Leadership",
    "Lock",
    "LockHolder",
    "LockLost",
    "LockTimeout",
    "Member",
    "Message",
    "Middleware",
    "Move",
    "MufakatError",
    "Outcome",
    "OutcomeUnknown",
    "Overloaded",
    "Processes",
    "Queue",
    "Queues",
    "Refused",
    "Reject",
    "ResultMissing",
    "Schedule",
    "Send",
    "Snooze",
    "Unavailable",
    "VersionMismatch",
    "Versioned",
    "Worker",
    "connect",
    "current_message",
    "to_thread",
]

#: The names of the imports above, by module. Each module is imported on first use, so that a command starts quickly.
_NAMES = {
    "_runtime.to_thread": "to_thread",
    "_working.current": "current_message",
    "backoff": "Backoff",
    "batches": "Batch BatchStatus Member",
    "caches": "Cache Change Versioned",
    "client": "Client connect",
    "errors": "AlreadyDone Deadlock Fenced JobFailed JobNotFound JobTimeout LockLost LockTimeout MufakatError "
    "OutcomeUnknown Overloaded Refused ResultMissing Unavailable VersionMismatch",
    "holds": "Hold",
    "jobs": "Job JobStatus",
    "locks": "Held Leadership Lock LockHolder",
    "messages": "Draft Message",
    "middleware": "Middleware Send",
    "moves": "Move",
    "outcomes": "Outcome Reject Snooze",
    "processes": "Processes",
    "queue_admin": "DeadLetter DeadLetters GroupLimits",
    "queues": "Queue Queues Worker",
    "schedules": "Schedule",
}
_MODULES = {name: module for module, names in _NAMES.items() for name in names.split()}

# A type checker would accept any misspelled name if it saw `__getattr__`.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        if name in _MODULES:
            value = getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
        elif name in _NAMES:
            value = import_module(f"{__name__}.{name}")
        elif name == "__version__":
            # The command is part of the same distribution.
            value = import_module("mufakat_cli.version").library_version()
        else:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        globals()[name] = value
        return value

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__, "__version__"})
