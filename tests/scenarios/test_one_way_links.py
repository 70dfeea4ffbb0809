"""Tests all combinations of one-way cuts between three nodes (known bug 15: endless elections)."""

from itertools import combinations, permutations

import pytest

from tests.raft.core.cluster import Cluster, elected

LINKS = list(permutations("abc", 2))
MATRICES = [cut for size in range(len(LINKS) + 1) for cut in combinations(LINKS, size)]


@pytest.mark.long
def test_no_combination_of_broken_links_causes_endless_elections() -> None:
    """For all 2^6 combinations, the term stays low during the cuts, and one leader commits writes after healing."""
    for cut in MATRICES:
        cluster = elected()
        cluster.cuts = set(cut)
        cluster.run(2_500)
        terms = max(cluster.nodes[id].term for id in "abc")

        cluster.cuts = set()
        cluster.run(1_200)

        assert len(cluster.leaders) == 1, cut
        cluster.propose(cluster.leaders[0][0], b"x")
        assert [cluster.nodes[id].commands for id in "abc"] == [[b"x"]] * 3, cut
        assert terms <= 3, (cut, terms)


def test_leader_is_elected_if_one_node_has_two_way_links_to_both_peers() -> None:
    for cut in MATRICES:
        whole = [pair for pair in combinations("abc", 2) if not {pair, pair[::-1]} & set(cut)]
        if len(whole) < 2:
            continue
        cluster = Cluster()
        cluster.cuts = set(cut)

        cluster.run(6_000)

        assert cluster.leaders, cut
