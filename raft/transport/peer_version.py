"""Decides whether a peer supports the floor, which is the lowest log version at which a group serves.

A peer below the floor must never get the entry that raises the log to the floor, because it could not restart with
that entry on its disk. So only a report permits entries, and a report is valid only while its connection is open: the
peer may restart with another release.

Every request has its sender's version, and the listener rejects a version below the floor. Responses of release 0.4.0
have no version, so such a peer reports only by the stream that it opens to this node.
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
        #: True if the peer has reported the floor, so that it may get entries and snapshots.
        self.has_reported = False
        #: The peer's version while it is known to be below the floor, otherwise None. Such a peer gets no message.
        self.refused: int | None = None
        #: The version in the last request if that was below the floor, and the timer that forgets it.
        self._rejected: int | None = None
        self._forgetting: asyncio.TimerHandle | None = None
        self._has_incoming_stream = False
        #: True while this node's stream to the peer is open, if the handshake's response has reported the floor.
        self._is_confirmed = False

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

    def on_incoming_streams(self, count: int) -> None:
        self._has_incoming_stream = count > 0
        self._update()

    def on_outgoing_stream(self, headers: Mapping[str, str] | None) -> None:
        """Takes the headers of the handshake's response, or None when the stream has ended."""
        self._is_confirmed = headers is not None and known_in(headers) >= self._floor
        self._update()

    def does_reply_count(self, headers: Mapping[str, str]) -> bool:
        """Returns True if the sender of a response with these headers has reported the floor."""
        return known_in(headers) >= self._floor or self._has_reported_by_stream

    @property
    def _has_reported_by_stream(self) -> bool:
        # After a rejected request, the stream may be that of an earlier process, and only look open.
        return self._has_incoming_stream and self._rejected is None

    def _update(self) -> None:
        # The handshake has priority, because it comes from the process that gets the entries.
        self.has_reported = self._is_confirmed or self._has_reported_by_stream
        self.refused = None if self._is_confirmed else self._rejected
