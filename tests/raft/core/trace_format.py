"""Formats roles and messages for a trace. A message takes one line, and a log position is written `index/term`.

a -> b pre-vote term 3, log ends 5/2          a -> b append term 2 after 5/2, commits 4: 6/2 7/2
b -> a pre-vote term 3: yes                   b -> a append term 2: holds 7
"""

from mufakat_server.raft.core import messages as m
from mufakat_server.raft.core.types import Role
from tests.raft.core.replica import Replica


def format_role(node: Replica) -> str:
    state = node.core.state
    of = f" of {state.leader}" if state.role is Role.FOLLOWER and state.leader else ""
    vote = f", vote {state.vote}" if state.vote else ""
    role = state.role.name.lower().replace("_", "-")
    return f"{role}{of}, term {state.term}{vote}"


def kind_of(message: m.Message) -> str:
    """Returns the word that scenario commands use to select the message: `vote`, `pre-vote-reply`, `append`, ..."""
    if isinstance(message, m.RequestVote | m.RequestVoteReply):
        kind = "pre-vote" if message.pre_vote else "vote"
        return kind + ("-reply" if isinstance(message, m.RequestVoteReply) else "")
    return _KINDS.get(type(message), type(message).__name__)


def format_message(message: m.Message) -> str:
    kind = kind_of(message).removesuffix("-reply")
    return f"{message.sender} -> {message.to} {kind} term {message.term}{_details(message)}"


def _details(message: m.Message) -> str:
    match message:
        case m.RequestVote():
            transfer = ", asked to by the leader" if message.transfer else ""
            return f", log ends {message.last_log_index}/{message.last_log_term}{transfer}"
        case m.RequestVoteReply():
            return ": yes" if message.granted else ": no"
        case m.AppendEntries():
            head = f" after {message.prev_log_index}/{message.prev_log_term}, commits {message.leader_commit}"
            entries = " ".join(f"{e.index}/{e.term}" for e in message.entries)
            return f"{head}: {entries}" if entries else head
        case m.AppendEntriesReply(success=False):
            return f": refused after {message.rejected_index}, try {message.hint_index}/{message.hint_term}"
        case m.AppendEntriesReply() | m.InstallSnapshotReply():
            return f": holds {message.match_index}"
        case m.InstallSnapshot():
            return f" at {message.snapshot.index}/{message.snapshot.term}"
        case m.ReadIndex():
            return f": question {message.sequence}"
        case m.ReadIndexReply():
            return f": question {message.sequence}, index {message.index}"
    return ""


_KINDS: dict[type, str] = {
    m.AppendEntries: "append",
    m.AppendEntriesReply: "append-reply",
    m.InstallSnapshot: "snapshot",
    m.InstallSnapshotReply: "snapshot-reply",
    m.ReadIndex: "read",
    m.ReadIndexReply: "read-reply",
    m.TimeoutNow: "timeout-now",
}
