"""Tests the limits and the eviction policy that `mufakat import` proposes."""

import pytest

from mufakat_server.services.cache.replicated.admission import Usage
from mufakat_server.services.cache.replicated.eviction_policies import EXPIRING, POLICIES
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
        ("allkeys-lru", "allkeys-lfu", "allkeys-lru"),
        ("volatile-lru", "allkeys-lfu", "volatile-lru"),
        ("allkeys-lru", "volatile-ttl", "noeviction"),
        ("volatile-first", "noeviction", "noeviction"),
        ("volatile-lru", "", "noeviction"),
    ],
)
def test_policy_changes_only_if_it_evicts_more_than_the_source(current, source, proposed):
    assert proposed == proposed_policy(current, source)


@pytest.mark.parametrize(("lines", "fits"), [(875, True), (876, False)])
def test_protected_keys_fit_up_to_the_quota(lines, fits):
    usage = Usage()
    usage.lines[EXPIRING] = lines

    assert fits == Capacity("noeviction", 1_000, 1 << 20).holds(usage)
