"""Names the causes of sickness. The log, `/status`, `mufakat doctor`, the web page and the alert use these words."""

from typing import Literal, NamedTuple

from msgspec import Struct

from ..core.types import NodeId

Cause = Literal["stuck_disk", "slow_processor", "slow_network", "slow_disk", "unstable_connection", "wrong_clock"]


class _Texts(NamedTuple):
    evidence: str
    advice: str


#: In the order of their priority: a node with several causes is reported with the first.
CAUSES: dict[Cause, _Texts] = {
    "stuck_disk": _Texts(
        "A write has waited for {seconds:.0f} s.",
        "Check whether its disk is full or hangs. The node resumes when the write completes.",
    ),
    "slow_processor": _Texts(
        "It is paused for {own} ms per second, and its peers for at most {peers} ms.",
        "Raise its CPU limit, or look for swapping and busy programs on its host.",
    ),
    "slow_network": _Texts(
        "Its round trips reach {own} ms, and those between its peers {peers} ms.",
        "Check its network for delay and packet loss. If it is far away on purpose, raise MUFAKAT_SICK_DELAY_MS.",
    ),
    "slow_disk": _Texts(
        "Its writes take {own} ms, and those of its peers at most {peers} ms.",
        "Look for other programs that use its disk, or for a limit of its volume.",
    ),
    "unstable_connection": _Texts(
        "Its peers have lost it repeatedly.",
        "Look for crashes in its log, and check its network.",
    ),
    "wrong_clock": _Texts(
        "Its clock is {seconds:.0f} s {direction} the majority's.",
        "Synchronize its clock with NTP. Dates follow the majority, but its log has wrong timestamps.",
    ),
}


class Sickness(Struct, frozen=True):
    node: NodeId
    cause: Cause
    #: The node's figure and that of its peers, when the symptom was last seen.
    own_ms: int = 0
    peers_ms: int = 0

    @property
    def problem(self) -> str:
        return f"{self.node} is sick: {self.cause.replace('_', ' ')}"

    @property
    def evidence(self) -> str:
        return CAUSES[self.cause].evidence.format(
            own=self.own_ms,
            peers=self.peers_ms,
            seconds=abs(self.own_ms) / 1000,
            direction="ahead of" if self.own_ms > 0 else "behind",
        )

    @property
    def advice(self) -> str:
        return CAUSES[self.cause].advice
