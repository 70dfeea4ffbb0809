"""Reads the sentences of nodes of 0.5.0, which send no code with them.

No other module of the library or of the commands may look into a node's text. These sentences belong to a finished
release, so they cannot change. Delete this module when the floor rises above 0.5.0.
"""

import re

#: The start of each reason why a node is not ready, by code. The first match counts. A group captures the progress.
_NOT_READY = {
    # This comes first, because it may begin with the progress of a snapshot.
    "blocked_link": r".*, although small messages arrive; ",
    "not_started": r"has not started yet",
    "damaged": r"this node does not serve the group: ",
    "duplicate_id": r"another node is at ",
    "stopping": r"this node is stopping",
    "storage_failed": r"this node's storage failed",
    "disk_full": r"the disk is full",
    "stuck_disk": r"\S+ is sick: stuck disk",
    "admission_pending": r"this node has no data, and waits until",
    "no_leader_yet": r"this node is waiting to join",
    "all_needed": r"this node has no data, and has no reply from",
    "majority_needed": r"a new group is formed when",
    "backup_needs_all": r"this node has no data, and .* must reply before",
    "waits_for_backup": r"no initial member has data, and MUFAKAT_BOOTSTRAP",
    "group_exists": r"this node has no data, and the group has no leader",
    "group_may_exist": r"this node has no data, and the group may still exist",
    "join_forbids": r"no initial member has data, and MUFAKAT_JOIN",
    "admission_unsaved": r"could not save what this node knows",
    "no_member": r"this node is not a member",
    "wrong_id": r"its data belongs to ",
    "reverted": r"its disk went back in time",
    "other_cluster": r"the node at \S+ belongs to cluster ",
    "other_group": r"its data has a different group identity",
    "unknown_leader": r"its data has no group identity",
    "old_peers": r"no leader is known, and this node refuses",
    "no_leader": r"no leader is known",
    "below_floor": r"the group has log version ",
    "replaying": r"the log is being replayed: (\d+)%",
    "restoring_snapshot": r"(?:this node|the leader)'s snapshot is being restored: (\d+)%",
    "receiving_snapshot": r"the leader's snapshot is being received: (\d+)%",
    "copying_payloads": r"the payloads of the leader's snapshot are being copied: (\d+)%",
    "missing_payloads": r"\d+ payloads of the leader's snapshot are missing",
    "no_space_for_snapshot": r"not enough disk space for the leader's snapshot",
    "new_term": r"no entry of the current term",
    "behind": r"(\d+) entries behind",
    "learner": r"this node is still a learner",
    "disk_unregistered": r"the log entry that registers",
    "catching_up": r"it has just started",
}


def not_ready_code(text: str, *, is_too_new: bool = False) -> tuple[str, int | None]:
    """Returns the code and the progress of a reason in `not_ready` of `/status`."""
    if is_too_new:
        return "too_new", None
    for code, pattern in _NOT_READY.items():
        if found := re.match(pattern, text):
            sign = -1 if code == "behind" else 1
            return code, sign * int(found[1]) if found.lastindex else None
    # The table has all texts that a node writes itself. It has received any other from a peer.
    return "refused", None


def step_down_term(text: str) -> int:
    """Returns the term in `step_down_reason` of `/status`, or 0 if the node has not stepped down."""
    found = re.match(r"in term (\d+),", text)
    return int(found[1]) if found else 0


def is_unknown_field(field: str, detail: str) -> bool:
    """Returns True if an error's `detail` is the response to a field that is newer than 0.5.0."""
    return detail.startswith(f"There is no field `{field}`")


def lacks_jobs(operation: str, reason: str, detail: str) -> bool:
    """Returns True if an error shows that the node has no job status and no batches."""
    if reason == "no_such_route":
        return operation.startswith(("queue.job", "queue.batch"))
    if operation not in ("queue.push", "queue.enq_batch", "queue.config", "queue.extend", "queue.ack"):
        return False
    return bool(
        re.match(r"There is no field `(\S+\.)?(keep|batch|member|progress|result)`|.*cannot be 'kept'", detail)
    )
