"""Decides what a group may do, from one report of each member. This module does no I/O, and has no clock."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from mufakat_server.services.base.replicated.room import Absent, Room


class DiskState(NamedTuple):
    #: Less than the margin is free.
    is_short: bool = False
    #: The replica is at its floor.
    is_low: bool = False
    #: The replica refuses entries or a snapshot for lack of space.
    is_full: bool = False
    #: The next snapshot needs an entry with this index, because two snapshots cannot have the same index.
    wanted_index: int = 0
    #: The snapshot and the log, which must stay until the replica has caught up.
    kept_bytes: int = 0
    #: The rest of the node's space: what is free, and all its other files. So it stays the same while they grow.
    left_bytes: int = 0
    #: The replica has refused entries a while ago, and the others have not committed them.
    is_awaited: bool = False


class Report(NamedTuple):
    #: The data that fits on the node.
    room: Room = Room()
    disk: DiskState = DiskState()
    #: True if the replica has started, has a leader, and has committed the entries that it knew of a second ago.
    keeps_up: bool = True


class Member(NamedTuple):
    #: The last report, however old it is.
    report: Report
    is_connected: bool = True
    is_recent: bool = True


class Decision(NamedTuple):
    #: The data that fits on the voters. None if no majority reports, so that the room stays as it is.
    room: Room | None = None
    #: A voter whose short disk stops a backlog, or "".
    short_node: str = ""
    #: The voters that must catch up, and the space that the deciding node reserves for them.
    absent: tuple[Absent, ...] = ()
    reserve_bytes: int = 0
    #: True if the other voters cannot commit without the deciding node.
    is_needed: bool = False
    #: True if a voter is stopped. It can end an outage when it returns.
    awaits_voter: bool = False
    #: The members that should not get the leadership.
    avoided: frozenset[str] = frozenset()
    #: What members ask of the leader: a smaller snapshot, and entries up to an index.
    wants_snapshot: bool = False
    wanted_index: int = 0


def decide(
    own_id: str, voters: Collection[str], members: Mapping[str, Member], *, leader: str, is_backlog: bool
) -> Decision:
    """`members` has the voters, the learners and the deciding node. A backlog must fit on every running voter. Other
    data must fit on a majority."""
    running = {name: each.report for name, each in members.items() if each.is_connected and each.is_recent}
    voting = {name: running[name] for name in sorted(voters) if name in running}
    helping = {name for name, report in voting.items() if report.keeps_up}
    behind = {name: members[name].report.disk for name in sorted(voters) if name not in helping}
    majority, own = len(voters) // 2 + 1, members[own_id].report.disk
    # While nothing commits, the followers have all committed entries. So counting them would miss a stall.
    is_stalled = own.is_awaited or (leader in running and not running[leader].keeps_up)
    bounds = zip(*[report.room for report in voting.values()], strict=True)
    rank = 0 if is_backlog else -majority
    return Decision(
        room=Room(*[sorted(each)[rank] for each in bounds]) if len(voting) >= majority else None,
        short_node=next((name for name, report in voting.items() if report.disk.is_short and is_backlog), ""),
        absent=tuple([Absent(name, disk.kept_bytes, disk.left_bytes) for name, disk in behind.items()]),
        reserve_bytes=max([0, *[_reserve_bytes(own, disk) for name, disk in behind.items() if name != own_id]]),
        is_needed=own_id in voters and (is_stalled or len(helping - {own_id}) < majority),
        awaits_voter=not all([members[name].is_connected for name in voters]),
        avoided=frozenset([name for name in members if name not in running or _lacks_space(running[name].disk)]),
        wants_snapshot=any([report.disk.is_full for report in running.values()]),
        wanted_index=max([0, *[report.disk.wanted_index for report in running.values()]]),
    )


def _reserve_bytes(own: DiskState, other: DiskState) -> int:
    """Returns the space to keep free, so that an absent voter can receive this node's data beside its own files. The
    reserve is smaller if that voter has a larger disk."""
    return min(other.kept_bytes, own.kept_bytes + own.left_bytes - other.left_bytes)


def _lacks_space(disk: DiskState) -> bool:
    return disk.is_low or disk.is_full
