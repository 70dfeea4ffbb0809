"""Defines the reasons why a node is not ready in a group. Programs use a reason's code, and people read its text."""

from typing import Literal

from msgspec import Struct

# fmt: off
ReasonCode = Literal[
    # The node cannot run its replica.
    "not_started", "damaged", "too_new", "duplicate_id", "stopping", "storage_failed",
    # The node has a fault.
    "disk_full", "stuck_disk", "blocked_link",
    # The node has no data, and waits for its peers or for a backup (`raft.admission.reasons`).
    "admission_pending", "no_leader_yet", "all_needed", "majority_needed", "backup_needs_all", "waits_for_backup",
    "group_exists", "group_may_exist", "join_forbids", "admission_unsaved",
    # The group does not accept the node. With `refused`, the text is a peer's.
    "refused", "no_member", "wrong_id", "reverted", "other_cluster", "other_group", "unknown_leader",
    # The group cannot serve.
    "no_leader", "old_peers", "below_floor",
    # The node is catching up.
    "replaying", "restoring_snapshot", "receiving_snapshot", "copying_payloads", "missing_payloads",
    "no_space_for_snapshot", "new_term", "behind", "learner", "disk_unregistered", "catching_up",
]

#: With these reasons, the group does not accept the node until an operator acts.
NEEDS_OPERATOR: frozenset[ReasonCode] = frozenset({
    "waits_for_backup", "group_exists", "group_may_exist", "join_forbids",
    "refused", "no_member", "wrong_id", "reverted", "other_cluster", "other_group", "unknown_leader",
})
# fmt: on


class Reason(Struct, frozen=True):
    code: ReasonCode
    text: str
    #: A number that grows while the node advances in this step, or None if the step is not measured.
    progress: int | None = None


def in_progress(code: ReasonCode, step: str, fraction: float, total: str = "") -> Reason:
    """Returns the reason for a step whose progress is a percentage."""
    percent = round(fraction * 100)
    return Reason(code, f"{step}: {percent}%{total and f' of {total}'}", percent)
