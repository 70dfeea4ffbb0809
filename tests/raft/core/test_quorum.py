"""Compares the quorum functions with their definitions for groups of up to seven voters.

Known bug 31 lists the usual mistakes: even group sizes, the wrong sorted prefix, and off-by-one majorities.
"""

from functools import cache
from itertools import combinations, product

import pytest

from mufakat_server.raft.core.quorum import VoteResult, quorum_value, vote_result

IDS = ("n1", "n2", "n3", "n4", "n5", "n6", "n7")


@cache
def majorities(voters: tuple[str, ...]) -> list[set[str]]:
    """Returns every set that contains more than half of the voters."""
    return [
        set(chosen)
        for size in range(len(voters) + 1)
        for chosen in combinations(voters, size)
        if 2 * size > len(voters)
    ]


def reference_quorum_value(values: dict[str, int], voters: tuple[str, ...]) -> int:
    """Reference implementation: returns the highest value that all members of some majority have reached."""
    return max((min(values.get(v, 0) for v in chosen) for chosen in majorities(voters)), default=0)


def reference_vote_result(votes: dict[str, bool], voters: tuple[str, ...]) -> VoteResult:
    """Reference implementation: a vote is won if a majority granted it, and lost if no majority can grant it."""
    if any(all(votes.get(v) is True for v in chosen) for chosen in majorities(voters)):
        return VoteResult.WON
    if any(all(votes.get(v) is not False for v in chosen) for chosen in majorities(voters)):
        return VoteResult.PENDING
    return VoteResult.LOST


@pytest.mark.parametrize("size", range(8))
def test_quorum_value_matches_the_reference_implementation(size) -> None:
    """Tries every assignment of a few values, including missing values."""
    voters = IDS[:size]
    choices = (None, 1, 2, 3) if size <= 5 else (None, 1, 2)

    for picked in product(choices, repeat=size):
        values = {voter: value for voter, value in zip(voters, picked, strict=True) if value is not None}
        assert quorum_value(values, voters) == reference_quorum_value(values, voters), values


@pytest.mark.parametrize("size", range(8))
def test_vote_result_matches_the_reference_implementation(size) -> None:
    """Tries every combination of granted, rejected and missing votes."""
    voters = IDS[:size]

    for picked in product((None, True, False), repeat=size):
        votes = {voter: vote for voter, vote in zip(voters, picked, strict=True) if vote is not None}
        assert vote_result(votes, voters) is reference_vote_result(votes, voters), votes


def test_only_voters_count() -> None:
    assert quorum_value({"n1": 3, "n2": 1, "x": 9, "y": 9}, ("n1", "n2", "n3")) == 1
    assert vote_result({"x": True, "y": True, "n1": True}, ("n1", "n2", "n3")) is VoteResult.PENDING
    assert vote_result({"x": False, "y": False, "n1": True}, ("n1", "n2", "n3")) is VoteResult.PENDING
