"""Holds what a node remembers between the requests of operators. A restart resets this state."""

import asyncio
from itertools import count
from typing import TYPE_CHECKING

from msgspec import Struct

if TYPE_CHECKING:
    from .incoming_restores import IncomingRestores

#: Maximum number of backups and hashes, in total, that run concurrently on one node.
COPIES_MAX = 4


class LostMessage(Struct):
    """A message whose payload no node has supplied. `queue` is null if the message was popped already."""

    msg_id: str
    queue: str | None
    dead: bool


class PayloadCheck(Struct):
    running: bool
    total_bytes: int = 0
    checked_bytes: int = 0
    restored: int = 0
    damaged: int = 0
    lost: list[LostMessage] = []
    unreachable: list[str] = []
    problem: str | None = None


class EarlierElection(Struct):
    """An election that replaced a leader before this node's start. `is_transfer` tells whether the node has seen a
    leadership transfer."""

    term: int
    began_at: float
    is_transfer: bool


class OperatorState:
    def __init__(self, boot: str) -> None:
        #: The ids start at a different number after each restart, so that an old id cannot close another client's
        #: connection. All ids are below 2**53, so JavaScript can represent them exactly.
        self.connection_ids = count(1 + (int.from_bytes(boot.encode()) % 999_983) * 10**9)
        #: Limits the number of state copies that the node reads concurrently.
        self.copies = asyncio.Semaphore(COPIES_MAX)
        #: A copy of the time of each group's last backup, so that a scrape does not wait for the disk.
        self.backup_taken_ms: dict[str, int] = {}
        #: Serializes the writes of those times, because they use the same temporary file.
        self.recording_backup = asyncio.Lock()
        #: The running or the last check of the payload files.
        self.payload_check: PayloadCheck | None = None
        #: By group. Empty unless `mufakat serve` has started the node.
        self.earlier_elections: dict[str, list[EarlierElection]] = {}
        #: None unless `mufakat serve` has started the node.
        self.restores: IncomingRestores | None = None
