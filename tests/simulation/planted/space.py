"""Planted bugs in the guard for disk space: a full cluster cannot be emptied, or a node cannot catch up."""

from tests.simulation.planted import SPACE, Bug

_SPACE = "services.base.node.space"

BUGS = (
    Bug(
        "node_reserves_as_if_alone",
        f"{_SPACE}.disk:plan_disk",
        "share = min(1.0, max(len(groups) / REPLICAS_MAX, own / max(1, space.total_bytes - free)))",
        "share = 1.0",
        group=SPACE,
        symptom="each node on a shared disk counts on the same free space for its next snapshot",
        also=(
            ("raft.storage.snapshots:Snapshots.save", "self.remove_before(newest)", "0"),
            ("raft.snapshots.snapshotter:Snapshotter.disk_usage", "older_bytes=older_bytes", "older_bytes=0"),
        ),
    ),
    Bug(
        "follower_keeps_old_payloads",
        "raft.snapshots.transfer:SnapshotReceiving._may_give_up",
        "bool(files.file_bytes)",
        "False",
        group=SPACE,
        symptom="a follower keeps a consumed backlog until it has the new one, and both do not fit",
    ),
    Bug(
        "follower_keeps_rejected_snapshot",
        "raft.snapshots.transfer:SnapshotReceiving._maybe_discard",
        "if self._storage.snapshots_after(index):",
        "if self._storage.snapshots_after(index) and self.__dict__.pop('has_abandoned', False):",
        group=SPACE,
        symptom="a follower deletes only an abandoned snapshot. After a rejected one, the next one does not fit",
        also=(
            (
                "raft.snapshots.transfer:SnapshotReceiving._abandon_copy",
                "copy.cancel()",
                "copy.cancel(); self.has_abandoned = True",
            ),
        ),
    ),
    Bug(
        "stalled_transfer_never_ends",
        "raft.snapshots.transfer:SnapshotSending._stream",
        "core.now_ms - advanced_ms > STALL_MS",
        "False",
        group=SPACE,
        symptom="the leader keeps a drained backlog for a follower whose disk hangs",
    ),
    Bug(
        "connected_voter_counts_as_help",
        f"{_SPACE}.decision:decide",
        "is_stalled or len(helping - {own_id})",
        "own.is_awaited or len([name for name in voters if name != own_id and members[name].is_connected])",
        group=SPACE,
        symptom="a follower refuses a snapshot that fits, because an empty node seems to replace it",
    ),
    Bug(
        "restart_forgets_absent_voter",
        f"{_SPACE}.reports:GroupReports._member",
        "if each.node == name:",
        "if False:",
        group=SPACE,
        symptom="restarted nodes accept a backlog that a stopped voter cannot copy",
    ),
)
