"""What delivery may see of the store. `replicated.store` has the meaning of each member."""

from typing import Protocol

from mufakat_server.services.base.replicated.limits import Limits

from ..replicated.messages import Message
from ..replicated.state import Queue
from ..storage.message_table import MessageTable


class Stored(Protocol):
    queues: dict[str, Queue]
    messages: MessageTable
    limits: Limits
    version: int
    time_ms: int
    expiry_budget: int
    changed_queues: dict[Queue, None]

    def is_expired(self, queue: Queue, message: Message) -> bool: ...

    def outlasts_ttl(self, message: Message) -> bool: ...

    def expire(self, queue: Queue, message_id: int, message: Message) -> None: ...
