"""Finds nodes that respond but are not ready, and chooses the advice by the code of their reason."""

from collections.abc import Collection, Iterator

from ..cluster_view import ClusterView, NodeView
from .finding import Finding

_SEE_LOGS = "See `mufakat logs {node}`."
#: The advice for each code. A code that is missing here gets `_SEE_LOGS`.
ADVICE = {
    "blocked_link": "Lower the MTU, or let the firewall pass ICMP. The node then resumes without a restart.",
    "behind": "The node catches up automatically. If the lag does not decrease, see `mufakat logs {node}`.",
    "learner": "Wait until it has caught up.",
    **dict.fromkeys(
        ("receiving_snapshot", "restoring_snapshot", "copying_payloads", "missing_payloads"),
        "The node recovers automatically. If this takes long, see `mufakat logs {node}`.",
    ),
    # The text of these reasons already says what to do.
    **dict.fromkeys(
        (
            "damaged", "duplicate_id", "disk_full", "no_space_for_snapshot", "old_peers", "below_floor", "all_needed",
            "waits_for_backup", "group_exists", "group_may_exist", "join_forbids", "refused", "no_member", "wrong_id",
            "reverted", "other_cluster", "other_group", "unknown_leader",
        ),
        "",
    ),
}  # fmt: skip


def not_ready(view: ClusterView[NodeView], stopped: Collection[str]) -> Iterator[Finding]:
    groups: dict[tuple[str, str, str], list[str]] = {}
    for member in view.replicas:
        # A member without a report of its group has damaged data, which a partition does not explain.
        if member.known and (member.node in view.isolated or member.group in stopped):
            continue
        if member.code == "too_new" or view.is_own_verdict(member.node, member.code):
            continue
        is_refused = any(member.node in pair for pair in view.refusals)
        is_unstable = member.node in view.sick_with("unstable_connection")
        if (is_refused or is_unstable) and member.code in ("no_leader", "old_peers"):
            continue
        # `availability.leaders` already reports a group without a leader, but not these causes of it.
        is_cause = member.code in ("wrong_id", "duplicate_id", "reverted")
        if (member.state == "unready" and view.leader_of(member.group)) or is_cause:
            groups.setdefault((member.node, member.code, member.why), []).append(f"`{member.group}`")
    for (node, code, why), named in groups.items():
        advice = ADVICE.get(code, _SEE_LOGS).format(node=node)
        yield Finding(f"{node} is not ready for {', '.join(named)}: {why}.", advice)
