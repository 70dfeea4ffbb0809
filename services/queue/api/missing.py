"""The responses to a request that needs an existing queue. An empty result would hide a mistyped name."""

from typing import Literal

from mufakat_server.services.base.api.answers import NotDone
from mufakat_server.services.base.api.call import Call

from ..replicated.machine import QueueMachine
from ..replicated.storage.store import QueueStore


class NoQueue(NotDone, kw_only=True):
    """The queue does not exist. A queue begins with its first message or setting."""

    reason: Literal["not_found"] = "not_found"


def is_known(store: QueueStore, name: str) -> bool:
    """The queue of a schedule counts too. It does not exist before the first run, and can end between two runs."""
    return name in store.queues or store.idle.has_sources(name)


def describe_missing(name: str) -> str:
    return f"There is no queue `{name}`. Check the name: a queue begins with its first message or setting."


async def is_missing(call: Call[QueueMachine], name: str) -> bool:
    """Returns True if a write must answer `NoQueue`. A retry gets its stored response, even if the queue is gone."""
    return not is_known((await call.linearizable()).store, name) and not call.has_known_key()
