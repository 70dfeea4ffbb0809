"""Checks that a leader does not send the same entry to a follower too often on one connection. A leader that loses
track of its in-flight entries resends them repeatedly, until they fill its memory."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING
from unittest.mock import patch

from mufakat_server.raft.core.messages import AppendEntries
from mufakat_server.raft.messaging.peer_messages import PeerMessage
from mufakat_server.raft.transport.client import PeerLink

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Limit per connection. It allows for the first transmission and for repetitions after elections.
SENT_MAX = 5


@contextmanager
def entries_counted(run: Run) -> Iterator[None]:
    """Within this context, the run fails if an entry is sent to one node more than `SENT_MAX` times."""
    counts: dict[PeerLink, Counter[tuple[str, int, int]]] = {}
    send, tell_lost = PeerLink.send, PeerLink._report_lost

    def counting(link: PeerLink, group: str, message: PeerMessage) -> bool:
        is_sent = send(link, group, message)
        if is_sent and isinstance(message, AppendEntries) and message.entries:
            sent = counts.setdefault(link, Counter())
            sent.update((group, entry.term, entry.index) for entry in message.entries)
            times = max(sent[group, entry.term, entry.index] for entry in message.entries)
            if times > SENT_MAX:
                run.fail(f"{message.sender} sent {message.to} an entry of {group} {times} times")
        return is_sent

    def forgetting(link: PeerLink) -> None:
        counts.pop(link, None)
        tell_lost(link)

    with patch.object(PeerLink, "send", counting), patch.object(PeerLink, "_report_lost", forgetting):
        yield
