"""Tests the limits and the eviction policy that `mufakat import` proposes."""

import pytest

from mufakat_server.services.cache.replicated.admission import Usage
from mufakat_server.services.cache.replicated.eviction_policies import COPY, EXPIRING, POLICIES
from mufakat_server.services.tools.transfer.capacity import Capacity, proposal

#: "" is the policy of a file.
SOURCES = ["", "noeviction", "volatile-ttl", "allkeys-lfu"]


def proposed_policy(current: str, source: str) -> str:
    return proposal(Capacity(current, 1_000, 1 << 20), Usage(), source).policy


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("current", POLICIES)
def test_proposal_exposes_no_key_that_the_cluster_protects(current, source):
    proposed = POLICIES[proposed_policy(current, source)]

    assert all(after >= before for before, after in zip(POLICIES[current].protects, proposed.protects, strict=True))


@pytest.mark.parametrize(
    ("current", "source", "proposed"),
    [
        *(("copies-lru", source, "copies-lru") for source in SOURCES),
        ("allkeys-lru", "allkeys-lfu", "allkeys-lru"),
        ("volatile-lru", "allkeys-lfu", "volatile-lru"),
        ("allkeys-lru", "volatile-ttl", "noeviction"),
        ("volatile-first", "noeviction", "noeviction"),
        ("volatile-lru", "", "noeviction"),
    ],
)
def test_policy_changes_only_if_it_evicts_more_than_the_source(current, source, proposed):
    assert proposed == proposed_policy(current, source)


@pytest.mark.parametrize(
    ("policy", "imported", "copies", "fits"),
    [
        ("copies-lru", 875, 1_000, True),
        ("copies-lru", 876, 0, False),
        ("noeviction", 875, 1, False),
        ("allkeys-lru", 900, 100, True),
        ("allkeys-lru", 900, 101, False),
    ],
)
def test_copies_make_room_only_if_no_imported_key_can_be_evicted_in_their_place(policy, imported, copies, fits):
    usage = Usage()
    usage.lines[EXPIRING], usage.lines[COPY] = imported, copies

    assert fits == Capacity(policy, 1_000, 1 << 20).holds(usage)
