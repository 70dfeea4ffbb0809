"""Stores the read leases that a node has granted and received. `raft.core.leases` explains the rules.

A read lease lets a node serve cached values from memory. A follower numbers its *replies* to AppendEntries. The
leader *grants* a lease for one reply, and the lease runs from the time at which the follower sent that reply.
A *response* goes to a client. The leader *releases* a log index when no node can serve a value that the entries up to
that index have replaced. A response is *withheld* until its index is released.
"""

from collections import OrderedDict
from collections.abc import Mapping

from msgspec import Struct

from .messages import AppendEntries
from .types import Index, NodeId

#: A follower remembers the send times of its last replies, up to this number. It ignores a grant for an older
#: reply, because it no longer knows when that lease started.
REPLIES_MAX = 256
#: A lease stays safe if the leader's clock jumps this many times before the lease expires.
JUMPS_MAX = 3


class _Expiry(Struct):
    """The time at which the lease of another node has certainly expired."""

    at_ms: int
    pauses_ms: tuple[int, ...] = ()

    def on_pause(self, pause_ms: int) -> None:
        """Adds only the longest pauses. Otherwise a leader that is paused all the time would wait forever."""
        longest_ms = tuple(sorted((*self.pauses_ms, pause_ms))[-JUMPS_MAX:])
        self.at_ms += sum(longest_ms) - sum(self.pauses_ms)
        self.pauses_ms = longest_ms


_EXPIRED = _Expiry(0)


class Leases:
    """Lease state of one node, both as a follower and as the leader."""

    def __init__(self, now_ms: int, last_reply: int) -> None:
        #: Follower: expiry time of its lease, on the local clock.
        self.valid_until_ms = 0
        #: Follower: number of its last reply. Numbers are unique across restarts.
        self._last_reply = last_reply
        #: Follower: send time of each reply by its number, oldest first.
        self._replied_ms: OrderedDict[int, int] = OrderedDict()
        #: Time of the last membership change, or of startup. A node removed at that time may still hold a lease.
        self.members_changed_ms = now_ms
        #: Total length of this node's pauses, any of which may have been a jump of its clock.
        self.paused_ms = 0
        #: The highest index that the leader of the current term has released to this node. It says nothing about
        #: this node's own cache, so the node must also have applied an entry before it responds.
        self.released_index: Index = 0
        #: Follower: True if the leader is waiting for a report of this node's applied index.
        self.wanted = False
        #: Leader: cached expiry time of its own lease.
        self.leader_until_ms = 0
        #: Leader: its applied index at the last call of `publish`.
        self.published_index: Index = 0
        #: Leader: the nodes that may still serve an old value, each with the index that is released to it.
        self._pending: dict[NodeId, Index] = {}
        #: Leader: expiry time of the leases granted to each node, on the leader's clock.
        self._granted: dict[NodeId, _Expiry] = {}
        #: Leader: time at which all leases that earlier leaders granted have expired.
        self._earlier = _Expiry(0)
        #: Leader: expiry time of the long leases from before its last change to short ones.
        self._longer = _Expiry(0)
        #: Leader: if a new member reuses the id of a removed server, the expiry time of the removed server's lease.
        self._earlier_members: dict[NodeId, _Expiry] = {}
        #: Leader: `(commit index, time)` at the last two heartbeats, newest first.
        self._commit_marks: tuple[tuple[Index, int], tuple[Index, int]] = ((0, now_ms), (0, now_ms))
        #: Leader: the grant `(reply number, duration in ms)` for the next message to each node.
        self._grants: dict[NodeId, tuple[int, int]] = {}
        #: Leader: the index that each node must apply before it gets another lease.
        self._barriers: dict[NodeId, Index] = {}

    def on_new_term(self) -> None:
        """Forgets which responses were released. Also forgets the replies, so that no lease starts from an old one.
        An existing lease stays valid. That is safe, because a new leader assumes that every node holds a lease."""
        self._replied_ms.clear()
        self.released_index = self.published_index = 0
        self.wanted = False

    def give_up(self) -> None:
        """Ends the lease that this node holds as a follower."""
        self.valid_until_ms = 0

    def on_pause(self, pause_ms: int) -> None:
        """Assumes that the leases of other nodes have not aged, because the pause may be a jump of this clock."""
        self.paused_ms += pause_ms
        self.members_changed_ms += pause_ms
        for expiry in (self._earlier, self._longer, *self._granted.values(), *self._earlier_members.values()):
            expiry.on_pause(pause_ms)

    # Follower

    def on_reply(self, now_ms: int) -> int:
        """Records the send time of a reply and returns the reply's number."""
        self._last_reply += 1
        self._replied_ms[self._last_reply] = now_ms
        if len(self._replied_ms) > REPLIES_MAX:
            self._replied_ms.popitem(last=False)
        return self._last_reply

    def on_append_entries(self, message: AppendEntries) -> None:
        """Stores the lease grant and the released index from a message of the leader."""
        reply, duration_ms = message.lease
        replied_ms = self._replied_ms.get(reply)
        if replied_ms is not None:
            self.valid_until_ms = max(self.valid_until_ms, replied_ms + duration_ms)
        self.released_index = max(self.released_index, message.release[0])
        self.wanted = message.wants_applied

    # Leader

    def on_elected(self, now_ms: int, longest_ms: int) -> None:
        self.on_new_term()
        self._granted.clear()
        self._grants.clear()
        self._barriers.clear()
        self._pending = {}
        self._earlier_members.clear()
        self._commit_marks = ((0, now_ms), (0, now_ms))
        self.leader_until_ms = 0
        self._earlier = _Expiry(now_ms + longest_ms)

    def on_shortened(self, until_ms: int) -> None:
        """Leader: records that it grants shorter leases from now on. The longer ones expire by `until_ms`."""
        self._longer = _Expiry(until_ms)

    @property
    def longer_until_ms(self) -> int:
        """Leader: returns the time after which no lease is longer than those that it grants now."""
        return max(self._earlier.at_ms, self._longer.at_ms)

    def on_joined(self, node: NodeId) -> None:
        """Leader: records a new member. A removed server that had the same id may still hold a lease."""
        self._earlier_members[node] = _Expiry(self.may_serve_until_ms(node))

    def on_heartbeat(self, commit_index: Index, now_ms: int) -> None:
        """Leader: records the commit index at a periodic heartbeat. A node gets a lease only if it has applied the
        index that was recorded one heartbeat before the latest. Do not call this for the extra heartbeats of
        ReadIndex rounds. They can be so frequent that no node would apply that index in time to get a lease.
        """
        self._commit_marks = ((commit_index, now_ms), self._commit_marks[0])

    def needed_index(self, node: NodeId) -> Index:
        """Leader: returns the index that `node` must have applied to get a lease."""
        return max(self._commit_marks[1][0], self._barriers.get(node, 0))

    @property
    def marked_ms(self) -> int:
        """Leader: time of the heartbeat before the latest. No new lease may end later than two full lease durations
        after this time."""
        return self._commit_marks[1][1]

    def earlier_member_until_ms(self, node: NodeId) -> int:
        return self._earlier_members.get(node, _EXPIRED).at_ms

    def may_serve_until_ms(self, node: NodeId) -> int:
        """Returns the time at which all leases that `node` may hold have expired."""
        return max(self._earlier.at_ms, self._granted.get(node, _EXPIRED).at_ms)

    def publish(self, applied_index: Index, pending: Mapping[NodeId, Index], now_ms: int) -> None:
        """Leader: releases the entries up to `applied_index` that precede every index in `pending`.

        A node does not wait for its own invalidations, because it applies an entry before it responds. The exception
        is a node with the id of a removed server: the old value may be at that server.
        """
        self.published_index = applied_index
        self.released_index = min(pending.values()) - 1 if pending else applied_index
        self._pending = {}
        for node in pending:
            has_namesake = now_ms < self.earlier_member_until_ms(node)
            before = [index - 1 for other, index in pending.items() if other != node or has_namesake]
            self._pending[node] = min(before, default=applied_index)

    def released_to(self, node: NodeId) -> Index:
        return self._pending.get(node, self.released_index)

    def take_grant(self, node: NodeId) -> tuple[int, int]:
        return self._grants.pop(node, (0, 0))

    def wants_applied(self, node: NodeId) -> bool:
        return node in self._pending

    def note_grant(self, node: NodeId, reply: int, duration_ms: int, until_ms: int) -> None:
        self._grants[node] = (reply, duration_ms)
        self._granted[node] = _Expiry(max(self._granted.get(node, _EXPIRED).at_ms, until_ms))

    def raise_barrier(self, node: NodeId, index: Index) -> None:
        self._barriers[node] = max(self._barriers.get(node, 0), index)
