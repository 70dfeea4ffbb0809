"""Builds cores and messages for the tests of read leases."""

from msgspec.structs import replace

from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply
from mufakat_server.raft.core.types import Configuration
from tests.raft.core.replica import Replica, acknowledge, leader_of

LEASE = {"lease_ms": 600, "lease_drift_percent": 5}
#: A configuration in which the group has agreed on that lease length.
AGREED = Configuration(("a", "b", "c"), lease_ms=600)
#: L * (1 + drift), plus the clock resolution.
LONGEST_MS = 632


def answer(request: AppendEntries, *, applied: int, number: int = 7) -> AppendEntriesReply:
    """Returns a successful reply with the given applied index and reply number."""
    return replace(acknowledge(request, applied=applied), number=number)


def leading(*peers: str, configuration: Configuration = AGREED, **options: int) -> Replica:
    """Returns a leader that has applied its no-op, as have `peers`. The other peers have never replied. CheckQuorum
    is off, so that tests can advance the time without deposing the leader."""
    leader = leader_of(configuration, **{"check_quorum": False, **LEASE, **options})
    for _ in range(2):
        for request in leader.sent(AppendEntries):
            if request.to in peers:
                leader.receive(answer(request, applied=leader.core.applied_index))
    return leader


def heartbeat(leader: Replica, to: str) -> AppendEntries:
    """Returns the next heartbeat to the peer."""
    leader.sent()
    leader.pass_ms(leader.core.config.heartbeat_ms)
    return leader.sent(AppendEntries, to)[-1]


def granted(leader: Replica, to: str) -> tuple[int, int]:
    """Returns the latest lease grant sent to the peer, up to and including the next heartbeat."""
    leader.pass_ms(leader.core.config.heartbeat_ms)
    return max(message.lease for message in leader.sent(AppendEntries, to))


def acknowledged(leader: Replica) -> None:
    """Lets all peers store and apply all entries and reply to the next heartbeats."""
    for _ in range(4):
        leader.pass_ms(50)
        while requests := leader.sent(AppendEntries):
            leader.receive(*(answer(request, applied=leader.core.applied_index) for request in requests))
