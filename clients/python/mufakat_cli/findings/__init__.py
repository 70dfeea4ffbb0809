"""The checks of `mufakat doctor`, which find problems in the status that the nodes report.

Each check is a pure function of the responses. A finding states the problem and the fix, and must be
understandable without knowledge of Raft.
"""

from collections.abc import Collection, Mapping

from . import availability, batches, elections, health, limits, queues, readiness, security
from .finding import Finding
from .survey import Survey


def findings_in(survey: Survey) -> list[Finding]:
    """Returns all problems, the most serious first."""
    view, groups = survey.view, survey.groups
    members, reports = view.replicas, view.reports
    too_new = dict.fromkeys(group for report in reports.values() for group in report.too_new)
    # A requested partition is reported instead of its symptoms, whose advice would be wrong.
    cut, stopped = view.isolated, view.lost_to_partitions()
    # The same applies to a sick node.
    unstable = view.sick_with("unstable_connection")
    # Nodes that run but cannot be queried may still form a majority.
    unqueried = [node.id for node in view.nodes if node.no_report_code == "unqueried"]
    unknown = {member.group for member in members if member.node in unqueried}
    return [
        *availability.partitions(reports, stopped),
        *map(Finding, view.describe_refusals()),
        *availability.groups_down(members, () if unqueried else groups),
        *availability.split_groups(members),
        *availability.too_old(view, too_new),
        # Skip groups whose data is too new for some node. Otherwise `leaders` would report the data as lost.
        *availability.leaders(view, {*too_new, *stopped, *unknown}),
        *health.sick_nodes(view),
        *health.delays(_without(reports, view.sick_with("slow_network"))),
        *availability.nodes_down(view, groups),
        *availability.disconnected_from_leader(_without(reports, [*cut, *unstable])),
        *readiness.not_ready(view, stopped),
        *health.damaged_payloads(reports),
        *health.overloads(_without(reports, view.sick_with("slow_processor"))),
        *security.token_files(reports),
        *health.redis_ports(reports),
        *health.disks(reports),
        *health.memory_limits(reports),
        *limits.unchosen_policy(survey.eviction),
        *limits.nearly_reached(survey.limits, survey.queues),
        *limits.full_queues(survey.queues, survey.limits),
        *queues.full_of_dead_letters(survey.queues),
        *security.authorities(reports),
        *security.certificates(reports),
        *availability.single_voter(members),
        *security.authentication(reports, survey.addresses),
        *health.versions(reports),
        *elections.frequent_elections(survey.elections, view, {it.group for it in members if it.node in cut}),
        *elections.clocks(_without(survey.elections, view.sick_with("wrong_clock"))),
        *queues.long_jobs(survey.queues),
        *queues.long_snoozes(survey.queues),
        *queues.limited_queues(survey.queues),
        *batches.idle_batches(survey.batches),
        *queues.blocked_schedules(survey.schedules, survey.queues),
        *queues.undeclared_schedules(survey.schedules),
        *queues.dead_letters(survey.queues),
    ]


def _without[Response](responses: Mapping[str, Response], nodes: Collection[str]) -> dict[str, Response]:
    return {node: each for node, each in responses.items() if node not in nodes}
