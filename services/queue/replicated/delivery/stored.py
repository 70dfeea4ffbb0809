"""What delivery may see of the store. `storage.store` has the meaning of each member."""

from typing import Protocol

from mufakat_server.services.base.replicated.limits import Limits

from ..indexes.message_table import MessageTable
from ..indexes.queue import Queue
from ..model.messages import Exit, Message


class Stored(Protocol):
    queues: dict[str, Queue]
    messages: MessageTable
    limits: Limits
    version: int
    time_ms: int
    expiry_budget: int
    changed_queues: dict[Queue, None]

    @property
    def removal_cost(self) -> int: ...

    def is_expired(self, queue: Queue, message: Message) -> bool: ...

    def outlasts_ttl(self, message: Message) -> bool: ...

    def remove(self, queue: Queue, message_id: int, message: Message, why: Exit) -> None: ...
