"""Python client for Mufakat: distributed locks, queues and a consistent cache::

    async with mufakat.connect("http://a:8000,http://b:8000") as mk:
        async with mk.lock("invoice:42") as held: ...
        await mk.queue("mail").send({"to": "arya@example.org"})
        await mk.cache().get_or_set("answer", compute)

`mufakat.sync` offers the same API for programs without asyncio.
"""

from ._working.job_runner import current_message
from .backoff import Backoff
from .caches import Cache, Change, Versioned
from .client import Client, connect
from .errors import (
    AlreadyDone,
    Deadlock,
    Fenced,
    LockLost,
    LockTimeout,
    MufakatError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    Unavailable,
    VersionMismatch,
)
from .holds import Hold
from .locks import Held, Leadership, Lock, LockHolder
from .messages import Draft, Message
from .middleware import Middleware, Send
from .moves import Move
from .outcomes import Outcome, Reject, Snooze
from .queue_admin import DeadLetter, DeadLetters, GroupLimits
from .queues import Queue, Queues
from .schedules import Schedule
from .workers import Worker

__all__ = [
    "AlreadyDone",
    "Backoff",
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
    "Leadership",
    "Lock",
    "LockHolder",
    "LockLost",
    "LockTimeout",
    "Message",
    "Middleware",
    "Move",
    "MufakatError",
    "Outcome",
    "OutcomeUnknown",
    "Overloaded",
    "Queue",
    "Queues",
    "Refused",
    "Reject",
    "Schedule",
    "Send",
    "Snooze",
    "Unavailable",
    "VersionMismatch",
    "Versioned",
    "Worker",
    "connect",
    "current_message",
]
