"""Runs a leader for an hour without a quorum while clients keep sending requests: known bug 35 (etcd#10167)."""

import tracemalloc
from contextlib import suppress

import pytest

from mufakat_server.raft.core.errors import ProposalRefused
from tests.raft.core.replica import Replica, settled_leader

HOUR_MS = 3_600_000
COMMAND = b"x" * 1_000
#: Tolerance for Python's own memory pools. An hour has 14,400 heartbeats and 3,600 proposals.
GROWTH_BYTES_MAX = 64 << 10


def live(replica: Replica, milliseconds: int) -> None:
    """Advances the time with one proposal and one read per second. All sent messages are lost."""
    end_ms = replica.now_ms + milliseconds
    context = 0
    while replica.now_ms < end_ms:
        replica.run_ms(1_000)
        context += 1
        replica.read(context)
        with suppress(ProposalRefused):
            replica.propose(COMMAND)
        replica.sent()
        replica.read_states.clear()


@pytest.mark.parametrize("check_quorum", [True, False])
@pytest.mark.nightly
def test_memory_does_not_grow_in_an_hour_without_a_quorum(check_quorum) -> None:
    """With CheckQuorum the node campaigns in vain. Without it, the node leads with a full uncommitted tail."""
    replica = settled_leader(
        check_quorum=check_quorum,
        heartbeat_ms=250,
        election_timeout_min_ms=1_000,
        election_timeout_max_ms=2_000,
        uncommitted_bytes_max=100_000,
        reads_waiting_max=50,
    )
    live(replica, 300_000)
    tracemalloc.start()
    before, _ = tracemalloc.get_traced_memory()

    live(replica, HOUR_MS)

    after, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert after - before < GROWTH_BYTES_MAX
    assert check_quorum != replica.leads
