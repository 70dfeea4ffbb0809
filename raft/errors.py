"""Defines the errors for a command that was not executed, or whose outcome is unknown.

RaftError
├── NotDone               definitely not executed, so a retry is safe
│   ├── NoLeader          this node knows no leader
│   │   └── StillLoading  a leader may exist, but this node is still loading its state
│   ├── LinkBlocked       large messages do not pass between this node and the leader
│   ├── NoQuorum          a majority of the voters is unreachable
│   ├── Overloaded        too many commands are pending at this node or in the log
│   ├── StorageFailed     this node's disk failed or is full
│   │   └── DiskStuck     this node's disk does not complete its writes
│   ├── NotKnownToAll     some member may run a release that does not support the command
│   └── Stopping          this node is shutting down
├── TooLarge              the command does not fit into a peer message, so it can never be executed
├── MembershipRefused     the membership change is not possible
├── TransferFailed        the leadership did not move to the requested node
└── OutcomeUnknown        the command may or may not have been executed
    └── StateDropped      this node has no state, because it is installing a leader's snapshot
"""

from mufakat_server.common.telemetry.no_sample import NoSample


class RaftError(Exception):
    """Base class of the expected errors of `RaftNode.propose` and `RaftNode.read_index`."""


class NotDone(RaftError):
    """The command was not executed and never will be. A retry is safe."""


class NoLeader(NotDone):
    """No leader became known before the request's deadline."""


class StillLoading(NoLeader):
    """The node has just started or is installing a snapshot, and did not catch up before the request timed out."""


class LinkBlocked(NotDone):
    """Large messages do not pass between this node and the leader (`raft.node.blocked_links`)."""


class NoQuorum(NotDone):
    """A majority of the group's voters is unreachable."""


class Overloaded(NotDone):
    """A limit on pending requests was reached. The client should back off before it retries."""


class Reserved(Overloaded):
    """The leader has held the command back for too long, because another command has reserved its data."""


class TooLarge(RaftError):
    """The command does not fit into a peer message. It was not executed, and a retry cannot succeed."""


class StorageFailed(NotDone):
    """This node's disk has failed or is full."""


class DiskStuck(StorageFailed):
    """This node's disk does not complete its writes, while another node's disk does (`raft.health`)."""


class NotKnownToAll(NotDone):
    """Some member may run an older release that does not support this command (`raft.group.versions`)."""

    def __init__(self) -> None:
        super().__init__("some nodes of the group do not support this request yet; upgrade all of them first")


class MembershipRefused(RaftError):
    """The membership change is not possible in the current state. The message gives the reason."""


class TransferFailed(RaftError):
    """The leadership did not move to the requested node. The message gives the reason."""


class Stopping(NotDone):
    """This node is shutting down and accepts no new requests."""


class OutcomeUnknown(RaftError):
    """The leader was lost or the deadline passed while the command was in flight. It may still be executed. Only a
    retry with the same idempotency key reveals the outcome. Never report this as a definite failure."""


class StateDropped(OutcomeUnknown, NoSample):
    """Code has tried to read the state while a leader's snapshot replaces it. New requests wait instead, so this
    fails only a request that was already running. Its command may have been executed."""

    def __init__(self) -> None:
        super().__init__("this node is installing the leader's snapshot")
