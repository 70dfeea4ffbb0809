"""Pure functions for majority decisions (Raft paper 5.2, 5.3). A group without voters cannot decide anything."""

from collections.abc import Container, Mapping, Sequence
from enum import Enum

from .types import NodeId


class VoteResult(Enum):
    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def quorum_size(voters: int) -> int:
    """Returns the size of a majority."""
    return voters // 2 + 1


def is_quorum(nodes: Container[NodeId], voters: Sequence[NodeId]) -> bool:
    """Returns True if `nodes` contains a majority of `voters`."""
    return len([voter for voter in voters if voter in nodes]) >= quorum_size(len(voters))


def quorum_value(values: Mapping[NodeId, int], voters: Sequence[NodeId]) -> int:
    """Returns the largest value that a quorum of `voters` has reached. A missing value counts as 0.

    Example: for three voters with the match indexes 9, 7 and 4, the result is 7, the highest index on a quorum.
    """
    if not voters:
        return 0
    reached = sorted([values.get(voter, 0) for voter in voters], reverse=True)
    return reached[quorum_size(len(voters)) - 1]


def vote_result(votes: Mapping[NodeId, bool], voters: Sequence[NodeId]) -> VoteResult:
    """Returns the current result of an election. Votes of non-voters are ignored."""
    if not voters:
        return VoteResult.LOST
    needed = quorum_size(len(voters))
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    rejected = sum(1 for voter in voters if votes.get(voter) is False)
    if granted >= needed:
        return VoteResult.WON
    if len(voters) - rejected < needed:
        return VoteResult.LOST
    return VoteResult.PENDING
