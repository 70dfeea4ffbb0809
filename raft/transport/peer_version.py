"""Decides whether a peer supports the floor, which is the lowest log version at which a group serves.

A peer below the floor must never get the entry that raises the log to the floor, because it could not restart with
that entry on its disk. So only a report permits entries, and a report is valid only while its connection is open: the
peer may restart with another release.

Every request has its sender's version, and the listener rejects a version below the floor. A response has it too, so
the handshake of this node's stream is the report. The responses of releases up to 0.4.0 have no version, and never
count.
"""

import asyncio
from collections.abc import Mapping

from .identity import known_in

#: The status of the response to a request whose sender is below the floor: Upgrade Required.
TOO_OLD_STATUS = 426
#: How long a rejected request marks its sender. A running peer repeats its request much sooner. The mark must end,
#: because a delayed request may come from a process that an upgrade has replaced.
REFUSED_SECONDS = 5.0


class PeerVersion:
    """What one link knows about the version of its peer."""

    def __init__(self, floor: int) -> None:
        self._floor = floor
        #: True while this node's stream to the peer is open, if the handshake's response has reported the floor. Only
        #: then does the peer get entries and snapshots.
        self.has_reported = False
        #: The peer's version while it is known to be below the floor, otherwise None. Such a peer gets no message.
        self.refused: int | None = None
        #: The version in the last request if that was below the floor, and the timer that forgets it.
        self._rejected: int | None = None
        self._forgetting: asyncio.TimerHandle | None = None

    @property
    def refusal(self) -> str:
        """The cause and the fix if the peer is refused, otherwise empty."""
        if self.refused is None:
            return ""
        return (
            f"the peer's release is too old: it supports log version {self.refused}, and this node needs log version "
            f"{self._floor}; upgrade the peer"
        )

    def on_request(self, known: int) -> None:
        """Takes the version in an authenticated request of the peer."""
        self.forget_requests()
        if known < self._floor:
            self._rejected = known
            self._forgetting = asyncio.get_running_loop().call_later(REFUSED_SECONDS, self.forget_requests)
            self._update()

    def forget_requests(self) -> None:
        if self._forgetting is not None:
            self._forgetting.cancel()
            self._rejected = self._forgetting = None
            self._update()

    def on_outgoing_stream(self, headers: Mapping[str, str] | None) -> None:
        """Takes the headers of the handshake's response, or None when the stream has ended."""
        self.has_reported = headers is not None and self.does_reply_count(headers)
        self._update()

    def does_reply_count(self, headers: Mapping[str, str]) -> bool:
        """Returns True if the sender of a response with these headers has reported the floor."""
        return known_in(headers) >= self._floor

    def _update(self) -> None:
        # The handshake has priority, because it comes from the process that gets the entries.
        self.refused = None if self.has_reported else self._rejected
