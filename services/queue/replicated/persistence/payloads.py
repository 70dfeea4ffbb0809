"""Lets the Raft node move the large payloads of the queues to disk (`raft/payloads/DESIGN.md`).

Nothing here changes the replicated state. A reference stands for the same payload as the bytes that it replaces.
"""

from collections.abc import Iterator
from itertools import chain

from msgspec.structs import replace

from mufakat_server.raft.payload_refs import Listed, Payload, PayloadRef, page_of, ref_of

from ..indexes.message_table import MessageTable
from ..storage.store import QueueStore


class QueuePayloads:
    """Implements `raft.state_machine.PayloadOwner`. The key of a payload is its message id. For a result,
    see `RESULT_KEY`."""

    def __init__(self, store: QueueStore) -> None:
        self._store = store
        self._tables = (store.messages, store.popped.table, store.results)

    @property
    def large_bytes(self) -> int:
        return self._store.large_bytes + self._store.popped.bytes

    def copy(self) -> Iterator[Payload | bytes]:
        return chain(*[_items(table.copy()) for table in self._tables])

    def get(self, key: int) -> bytes | PayloadRef | None:
        message = self._store.messages.get(key) or self._store.popped.table.get(key) or self._store.results.get(key)
        return None if message is None else message.payload

    def release(self, key: int, ref: int) -> None:
        for table in self._tables:
            if (message := table.get(key)) is not None:
                table.put(key, replace(message, payload=PayloadRef(ref)))


def _items(table: MessageTable) -> Iterator[Payload | bytes]:
    """Yields one page for each segment, after the payloads of the segment that are in memory."""
    for messages, encoded in table.segments():
        page = encoded.page
        if page is None:
            listed: list[Listed] = []
            is_on_disk = True
            for message_id, message in messages:
                payload = message.payload
                if isinstance(payload, PayloadRef):
                    listed.append((message_id, payload))
                elif message.large_bytes:
                    is_on_disk, ref = False, ref_of(payload)
                    listed.append((message_id, ref))
                    yield Payload(message_id, ref, payload)
            page = page_of(listed)
            if is_on_disk:
                encoded.page = page
        yield page
