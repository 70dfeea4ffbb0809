"""Checks that a majority of the voters of a proposed configuration is alive (etcd's strict reconfiguration check).

A configuration takes effect as soon as it is in the log (thesis 4.1). Without a live majority it could be neither
committed nor reverted, and the group would be stuck. The leader puts each voter into one of three classes:

    silent    has replied to no message that was sent within the last election timeout
    alive     is not silent, and has replied to a message that was sent in this term
    unknown   any other voter, for example just after an election

An unknown voter becomes alive or silent within an election timeout. Until then the caller must retry. For a removal
the rule is stricter: a remaining voter is alive only if it has replied to a message sent after the removal was
requested. An older reply proves little, because its sender may have failed since.
"""

from collections.abc import Sequence

from .errors import ConfigurationBusy, VotersSilent
from .messages import sequence_before
from .quorum import quorum_size
from .server import Server
from .types import Configuration, NodeId


def check_removal(raft: Server, configuration: Configuration, *, after_ms: int = -1) -> None:
    """Leader: if `configuration` removes a voter, checks that a majority of the remaining voters is alive.

    Args:
        after_ms: the local time of the request. Only replies to later messages prove that a voter is alive.

    Raises:
        ConfigurationBusy: the leader does not know yet if enough voters are alive.
        VotersSilent: too many voters are silent. The message lists them.
    """
    removed = set(raft.configuration.voters) - set(configuration.voters)
    if removed:
        _check_majority(raft, configuration.voters, f"without {', '.join(sorted(removed))}", after_ms)


def check_promotion(raft: Server, configuration: Configuration) -> None:
    """Leader: checks that a majority is alive after a learner is promoted. Raises like `check_removal`."""
    added = set(configuration.voters) - set(raft.configuration.voters)
    _check_majority(raft, configuration.voters, f"with {', '.join(sorted(added))}", -1)


def _check_majority(raft: Server, voters: Sequence[NodeId], change: str, after_ms: int) -> None:
    silent = [voter for voter in voters if is_silent(raft, voter)]
    unknown = [voter for voter in voters if voter not in silent and not _is_alive(raft, voter, after_ms)]
    needed = quorum_size(len(voters))
    if len(voters) - len(silent) - len(unknown) >= needed:
        return
    if len(voters) - len(silent) >= needed:
        raise ConfigurationBusy("the leader does not know yet which voters are alive; try again")
    raise VotersSilent(
        f"{change}, {needed} of the voters {', '.join(voters)} must respond, but "
        f"{', '.join(silent)} {'does' if len(silent) == 1 else 'do'} not: start {' or '.join(silent)}, or remove "
        f"{'it' if len(silent) == 1 else 'one of them'} first"
    )


def is_silent(raft: Server, voter: NodeId) -> bool:
    if voter == raft.id:
        return False
    progress = raft.progress.get(voter)
    return progress is None or raft.timeouts.awake_ms(progress.acked_sent_ms, raft.now_ms) > raft.timeouts.max_ms


def is_responding(raft: Server, voter: NodeId) -> bool:
    return not is_silent(raft, voter) and _is_alive(raft, voter, -1)


def _is_alive(raft: Server, voter: NodeId, after_ms: int) -> bool:
    if voter == raft.id:
        return True
    progress = raft.progress[voter]
    return progress.acked_sequence > sequence_before(raft.state.term) and progress.acked_sent_ms > after_ms
