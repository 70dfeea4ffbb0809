"""Leadership transfer (thesis 3.10). The leader stops accepting proposals, brings the successor up to date, and
sends it TimeoutNow. The leader accepts proposals again if the successor has not won within an election timeout."""

from .messages import TimeoutNow
from .server import Server
from .types import NodeId, Role


def start(raft: Server, to: NodeId) -> bool:
    """Starts a transfer. Returns False unless this node leads, `to` is another voter, and no transfer is pending."""
    if raft.state.role is not Role.LEADER or raft.transfer.to:
        return False
    if to == raft.id or to not in raft.configuration.voters:
        return False
    raft.transfer.to = to
    raft.transfer.deadline_ms = raft.now_ms + raft.timeouts.max_ms
    maybe_finish(raft, to)
    return True


def maybe_finish(raft: Server, peer: NodeId) -> None:
    """Sends TimeoutNow if `peer` is the successor and has the whole log. Sends it at most once per transfer."""
    transfer = raft.transfer
    if peer == transfer.to and not transfer.notified and raft.progress[peer].match_index >= raft.log.last_index:
        transfer.notified = True
        raft.send(TimeoutNow(sender=raft.id, to=peer, term=raft.state.term, sequence=raft.next_sequence()))


def check_deadline(raft: Server) -> None:
    if raft.transfer.to and raft.now_ms >= raft.transfer.deadline_ms:
        raft.transfer.clear()
