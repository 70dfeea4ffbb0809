"""The checks of `mufakat doctor`, which find problems in the status that the nodes report.

Each check is a pure function of the responses. A finding states the problem and the fix, and must be
understandable without knowledge of Raft.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import filterfalse
from shlex import quote
from types import MappingProxyType
from typing import Any
from urllib.parse import urlsplit

from .advice import is_kubernetes, kubectl
from .cluster_view import ClusterView, NodeView, Replica
from .output import in_bytes, seconds
from .queue.limits import details_command, in_words, limit_of
from .reports import NodeReport, describe_partition, describe_too_old, heal_advice
from .site import RETURNS_ERROR, RUNS_UNQUERIED, NodeResponses, view_of
from .version import differing

#: A disk is nearly full if its free space is below both this fraction and this number of bytes.
DISK_FREE_FRACTION = 0.1
DISK_FREE_BYTES = 1 << 30
#: A disk is also nearly full at this multiple of the free space below which the data stops growing.
DISK_MARGINS = 1.5
#: A certificate that expires within this time is reported.
CERTIFICATE_SECONDS = 14 * 86_400.0
#: Node clocks that differ by more than this are reported. The value allows for the latency of the responses.
CLOCKS_SECONDS = 5.0
#: A group is reported if it had this many elections within this time. Transfers of the leadership do not count.
ELECTIONS_MANY = 5
ELECTIONS_SECONDS = 600.0
#: A limit is reported when the usage reaches this fraction of the limit.
LIMIT_SHARE = 0.8
#: The consequence of a full table, by `when_full` of its limit. Other tables evict in normal operation.
WHEN_FULL = {"rejects": "At the limit, requests fail.", "forgets": "At the limit, data is removed early."}
#: The limits for the messages of all queues together.
TOTAL_QUEUE_LIMITS = ("disk_bytes_max", "memory_bytes_max", "bytes_max", "memory_room_bytes")
#: A queue with at least this many dead letters is reported.
DEAD_LETTERS_MANY = 100
#: Dead letters that use more than this share of their space are reported, as by `MufakatDeadLettersFull`.
DEAD_LETTERS_SHARE = 0.5
#: A delivery of this age is reported. The alert `MufakatJobRunsLong` has the same threshold.
LONG_JOB_SECONDS = 3_600.0
#: A job that has been snoozed or held this long is reported, as by `MufakatJobSnoozedLong`.
LONG_SNOOZE_SECONDS = 3_600.0
#: A schedule that skips runs is reported if a message of its queue is this old, as by `MufakatScheduleBlocked`.
BLOCKED_SCHEDULE_SECONDS = 900.0
#: A message of this age is reported if a delivery limit holds it back, as by `MufakatQueueLimited`.
LIMITED_SECONDS = 600.0
#: The cache's limits for the keys that it never evicts, and the limits that they are a share of.
PROTECTED_SHARES = {"pinned_lines_max": "lines_max", "pinned_bytes_max": "bytes_max"}

#: Pairs of (text, advice). If a node's reason for not being ready contains the text, the advice is shown. The advice
#: is empty if such a reason already says what to do.
_ADVICE = (
    ("`mufakat ", ""),
    ("correct MUFAKAT_NODE_ID", ""),
    ("free some space", ""),
    ("upgrade all", ""),
    ("check the MTU", "Lower the MTU, or let the firewall pass ICMP. The node then resumes without a restart."),
    ("behind", "The node catches up automatically. If the lag does not decrease, see `mufakat logs {node}`."),
    ("snapshot", "The node recovers automatically. If this takes long, see `mufakat logs {node}`."),
    ("learner", "Wait until it has caught up."),
)
#: A part of the reason of a node that was started from an old copy of its disk.
_REVERTED = "went back in time"
#: Silence does not show that a node has stopped.
_IF_RUNNING = "If a node runs, check the network, and whether it is frozen."
#: Advice for a group that has lost a majority of its disks.
_IF_LOST = "If most disks are lost, first use `mufakat recover` (docs/operate/storage.md)."
_RECOVER = (
    "Reattach a lost disk if you can. Otherwise use `mufakat recover` with a remaining disk, or `mufakat restore` "
    "with a backup."
)

Reports = Mapping[str, NodeReport]


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem.

    Attributes:
        what: a sentence that describes the problem.
        advice: how to fix it; empty if `what` already includes advice.
        names: the queue names in both texts.
    """

    what: str
    advice: str = ""
    names: tuple[str, ...] = ()


def findings_of(
    status: NodeResponses,
    elections: NodeResponses,
    queues: Sequence[Mapping[str, Any]],
    addresses: Sequence[str],
    groups: Collection[str],
    limits: NodeResponses = MappingProxyType({}),
    schedules: Sequence[Mapping[str, Any]] = (),
    eviction: NodeResponses = MappingProxyType({}),
) -> list[Finding]:
    """Returns all problems, the most serious first.

    Args:
        status, elections: the responses of each node to `node.status` and `node.elections`.
        queues: the rows of `queue.list`.
        addresses: the addresses at which the cluster was reached.
        groups: all Raft groups of the cluster.
        limits: the responses to `admin.limits`, if the token allows that operation.
        schedules: the rows of `queue.schedules`.
        eviction: the responses to `cache.eviction`, if `is_cache_ready`.
    """
    view = view_of(status)
    members, responses = view.replicas, view.reports
    too_new = dict.fromkeys(group for report in responses.values() for group in report.too_new)
    # A requested partition is reported instead of its symptoms, whose advice would be wrong.
    cut, stopped = view.isolated, view.lost_to_partitions()
    # The same applies to a sick node.
    unstable = view.sick_with("unstable_connection")
    # Nodes that run but cannot be queried may still form a majority.
    unqueried = [node for node, why in view.away.items() if why.startswith(RUNS_UNQUERIED)]
    unknown = {member.group for member in members if member.node in unqueried}
    return [
        *_partitions(responses, stopped),
        *map(Finding, view.describe_refusals()),
        *_groups_down(members, () if unqueried else groups),
        *_split_groups(members),
        *_too_old(view, too_new),
        # Skip groups whose data is too new for some node. Otherwise `_leaders` would report the data as lost.
        *_leaders(view, {*too_new, *stopped, *unknown}),
        *_sick_nodes(view),
        *_delays(_without(responses, view.sick_with("slow_network"))),
        *_nodes_down(view, groups),
        *_disconnected_from_leader(_without(responses, [*cut, *unstable])),
        *_not_ready(view, stopped),
        *_damaged_payloads(responses),
        *_overloads(_without(responses, view.sick_with("slow_processor"))),
        *_token_files(responses),
        *_redis_ports(responses),
        *_disks(responses),
        *_memory_limits(responses),
        *_unchosen_policy(eviction),
        *_limits(limits, queues),
        *_full_queues(queues, limits),
        *_full_of_dead_letters(queues),
        *_authorities(responses),
        *_certificates(responses),
        *_single_voter(members),
        *_authentication(responses, addresses),
        *_versions(responses),
        *_elections(elections, view, {member.group for member in members if member.node in cut}),
        *_clocks(_without(elections, view.sick_with("wrong_clock"))),
        *_long_jobs(queues),
        *_long_snoozes(queues),
        *_limited_queues(queues),
        *_blocked_schedules(schedules, queues),
        *_dead_letters(queues),
    ]


def _without[Response](responses: Mapping[str, Response], nodes: Collection[str]) -> dict[str, Response]:
    return {node: each for node, each in responses.items() if node not in nodes}


def _partitions(responses: Reports, stopped: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    cut = {node: report for node, report in responses.items() if report.partition and not report.is_slowed}
    sentences = [f"{node} {describe_partition(report)}." for node, report in cut.items()]
    for group, missing in stopped.items():
        sentences.append(f"`{group}` rejects all requests: it has no majority without {', '.join(missing)}.")
    if sentences:
        yield Finding(" ".join(sentences), "`mufakat heal` ends the partition.")


def _delays(responses: Reports) -> Iterator[Finding]:
    for node, report in responses.items():
        if report.is_slowed:
            yield Finding(f"{node} {describe_partition(report)}.", heal_advice(report))


def _sick_nodes(view: ClusterView[NodeView]) -> Iterator[Finding]:
    """A requested delay or an overload tells why the node is slow, so its advice replaces the general one."""
    for node, sick in view.sick.items():
        what, report = f"{sick.problem}. {sick.evidence}", view.reports.get(node)
        if report and report.is_slowed and sick.cause == "slow_network":
            yield Finding(f"{what} It {describe_partition(report)}.", heal_advice(report))
        elif report and report.overload and sick.cause == "slow_processor":
            yield Finding(f"{what} {report.overload['evidence']}", report.overload["advice"])
        else:
            yield Finding(what, sick.advice)


def _groups_down(members: Sequence[Replica], groups: Iterable[str]) -> Iterator[Finding]:
    for group in groups:
        if all(member.group != group for member in members):
            yield Finding(
                f"`{group}` cannot be reached: none of its nodes responds.", f"Start the stopped ones. {_IF_RUNNING}"
            )


def _split_groups(members: Sequence[Replica]) -> Iterator[Finding]:
    serving: dict[str, dict[str, str]] = {}
    for member in members:
        if member.known and member.known.ready and member.known.life:
            serving.setdefault(member.group, {})[member.known.life] = member.node
    for group, nodes in serving.items():
        if len(nodes) > 1:
            what = f"`{group}` exists twice: {' and '.join(nodes.values())} serve different data."
            yield Finding(what, "Stop the nodes whose data you do not keep, and move their group folders away.")


def _too_old(view: ClusterView[NodeView], groups: Iterable[str]) -> Iterator[Finding]:
    if described := describe_too_old(view.reports, view.reports.keys()):
        what, advice = described
        if down := [f"`{group}`" for group in groups if view.leader_of(group) is None]:
            what += f" All requests to {', '.join(down)} are rejected."
        yield Finding(what, advice)


def _leaders(view: ClusterView[NodeView], skipped: Collection[str]) -> Iterator[Finding]:
    members = [member for member in view.replicas if member.group not in skipped]
    # Skip groups that have a ready node: a node is ready only if a majority is running. Counting the running nodes
    # could give a false alarm there, because a node that this program cannot reach appears to be down.
    ready = {member.group for member in members if member.state == "running"}
    for group in dict.fromkeys(member.group for member in members if member.group not in ready):
        hosts = [member for member in members if member.group == group]
        # If the data of all nodes is damaged, no node knows who votes.
        is_all_damaged = not any(member.known for member in hosts)
        voters = [member for member in hosts if member.membership == "voter" or is_all_damaged]
        away = [member.node for member in voters if member.state == "away" and not _is_running(view, member.node)]
        # A node has lost its data if the data is damaged, or if its log is empty while other logs are not. In a new
        # group, all logs are empty.
        has_begun = any(member.known and member.known.last_index for member in voters)
        here = [member for member in voters if member.state != "away"]
        lost = [member.node for member in here if not member.known or (has_begun and not member.known.last_index)]
        lost += [member.node for member in here if _REVERTED in member.why and member.node not in lost]
        # If no running node has data, only the reasons tell a group that was lost from a new one.
        hints = ("MUFAKAT_BOOTSTRAP",) if has_begun else ("MUFAKAT_BOOTSTRAP", "`mufakat recover")
        if waiting := next((member.why for member in hosts if any(hint in member.why for hint in hints)), ""):
            yield Finding(f"`{group}` rejects all requests: {waiting}.")
        elif voters and 2 * (len(voters) - len(away) - len(lost)) <= len(voters):
            count = len(voters)
            why = f"{count - len(away)} of {count} nodes are known to run, but a majority is required"
            if lost:
                why = f"{', '.join(lost)} lost the stored data, but a majority of the {count} nodes must have it"
            advice = (
                f"Start the stopped nodes among {', '.join(away)}. {_IF_RUNNING} {_IF_LOST}" if away else _RECOVER
            )
            yield Finding(f"`{group}` rejects all requests: {why}.", advice)
        elif view.leader_of(group) is None:
            what = f"`{group}` has no leader, so it rejects requests."
            is_refused = any(member.node in pair for member in hosts for pair in view.refusals)
            advice = "Repair the connections." if is_refused else "An election takes about a second. Check again."
            yield Finding(what, advice)


def _is_running(view: ClusterView[NodeView], node: str) -> bool:
    """Returns True if there is evidence that a node without a report runs."""
    return node in view.witnesses or view.away[node].startswith((RUNS_UNQUERIED, RETURNS_ERROR))


def _nodes_down(view: ClusterView[NodeView], groups: Collection[str]) -> Iterator[Finding]:
    members, responses = view.replicas, view.reports
    # The view may include a removed node, because the settings of other nodes still name it. So report only members.
    # But if some group has no leader, the member lists may be incomplete. Then report every node that is down.
    is_complete = all(view.leader_of(group) for group in groups)
    expected = {member.node for member in members} if is_complete else view.away.keys()
    learners = {member.node for member in members if member.membership == "learner"}
    for node, why in view.away.items():
        if why.startswith(RUNS_UNQUERIED):
            yield Finding(f"{node} {why}.")
        elif why.startswith(RETURNS_ERROR):
            yield Finding(f"{node} {why.rstrip('.')}.", f"See `mufakat logs {node}`.")
        elif node in view.witnesses:
            advice = (
                "Its process runs. Check the firewall of its client port, and whether it is frozen or overloaded."
            )
            yield Finding(f"{node} {why}.", advice)
        elif node in expected:
            advice = f"If it has stopped, `mufakat start {node}` starts it, on the host that runs the cluster."
            advice += " Otherwise check the network."
            if node in learners:
                # A learner that does not respond may have been added with a wrong address, so mention that too.
                advice = f"If it has stopped, start it. {_address_advice(node, responses)}"
            if is_kubernetes():
                advice = (
                    f"{kubectl(f'describe pod {node}')} shows why. If scaling down has deleted the pod, it still "
                    f"counts for the majority: run `mufakat member remove {node}`."
                )
            if _overloaded(responses):
                advice += " If it shares a host with an overloaded node, it may only be slow."
            yield Finding(f"{node} {why}.", advice)


def _disconnected_from_leader(responses: Reports) -> Iterator[Finding]:
    """Finds members that respond to us but not to their leader, for an unknown reason such as a firewall."""
    leaders: dict[str, dict[str, str]] = {}
    for leader, response in responses.items():
        for group, known in response.groups.items():
            known_members = {*known.voters, *known.learners} if known.role == "leader" else set()
            for node in known_members & responses.keys() - {leader, *known.connected}:
                if node in response.peer_refusals or leader in responses[node].peer_refusals:
                    continue
                # Skip a node whose data for this group is damaged or too new. Such a node does not try to connect.
                if group not in (*responses[node].refused, *responses[node].too_new):
                    leaders.setdefault(node, {})[group] = leader
    for node, by_group in sorted(leaders.items()):
        what = f"{node} is not connected to the leader of {', '.join(f'`{group}`' for group in by_group)}."
        look = f"See `mufakat logs {min(by_group.values())}`, and check the firewall, the cluster secret and TLS."
        yield Finding(what, f"{look} {_address_advice(node, responses)}")


def _address_advice(node: str, responses: Reports) -> str:
    """Returns the advice for a member that was added with a wrong address."""
    address = next((found for response in responses.values() if (found := response.addresses.get(node))), "this")
    again = f"`mufakat member remove {node}`, then `mufakat member add {node} HOST:PORT`"
    return f"If {address} is not its address: {again}."


def _not_ready(view: ClusterView[NodeView], stopped: Collection[str]) -> Iterator[Finding]:
    groups: dict[tuple[str, str], list[str]] = {}
    for member in view.replicas:
        # A member without a report of its group has damaged data, which a partition does not explain.
        if member.known and (member.node in view.isolated or member.group in stopped):
            continue
        if member.node in view.reports and member.group in view.reports[member.node].too_new:
            continue
        if view.is_own_verdict(member.node, member.why):
            continue
        is_refused = any(member.node in pair for pair in view.refusals)
        is_unstable = member.node in view.sick_with("unstable_connection")
        if (is_refused or is_unstable) and member.why.startswith("no leader"):
            continue
        # `_leaders` already reports a group without a leader, but not these causes of it.
        is_cause = "MUFAKAT_NODE_ID" in member.why or _REVERTED in member.why
        if (member.state == "unready" and view.leader_of(member.group)) or is_cause:
            groups.setdefault((member.node, member.why), []).append(f"`{member.group}`")
    for (node, why), named in groups.items():
        advice = next((text for part, text in _ADVICE if part in why), "See `mufakat logs {node}`.")
        yield Finding(f"{node} is not ready for {', '.join(named)}: {why}.", advice.format(node=node))


def _damaged_payloads(responses: Reports) -> Iterator[Finding]:
    for node, response in responses.items():
        if count := sum(group.damaged_payloads for group in response.groups.values()):
            what = f"The disk of {node} has lost the payload of {count} message{'' if count == 1 else 's'}."
            advice = f"Start all nodes. `mufakat repair {node}` then restores what they have, and lists the rest."
            yield Finding(what, advice)


def _overloaded(responses: Reports) -> dict[str, dict[str, Any]]:
    """Returns the overload of each node that reports one."""
    return {node: response.overload for node, response in responses.items() if response.overload}


def _overloads(responses: Reports) -> Iterator[Finding]:
    """Yields one finding per cause with the evidence of its slowest node, because nodes often share a host."""
    by_cause: dict[str, list[str]] = {}
    overloads = _overloaded(responses)
    for node in sorted(overloads, key=lambda node: -responses[node].pauses["total_ms"]):
        by_cause.setdefault(overloads[node]["cause"], []).append(node)
    for slowest, *others in by_cause.values():
        overload = overloads[slowest]
        also = f" Also affected: {', '.join(sorted(others))}." if others else ""
        yield Finding(f"{slowest}: {overload['problem']}. {overload['evidence']}{also}", overload["advice"])


def _token_files(responses: Reports) -> Iterator[Finding]:
    for node, response in responses.items():
        if problem := response.token_file_problem:
            what = f"{node} has an unusable token file: {problem}."
            yield Finding(what, "Correct the token file. The node then applies it without a restart.")


def _redis_ports(responses: Reports) -> Iterator[Finding]:
    for response in responses.values():
        if problem := response.redis_problem:
            yield Finding(f"{problem[0].upper()}{problem[1:]}.")


def _disks(responses: Reports) -> Iterator[Finding]:
    for node, response in responses.items():
        disk = response.disk
        if disk is None:
            continue
        low_bytes = min(DISK_FREE_FRACTION * disk.total_bytes, DISK_FREE_BYTES)
        if disk.free_bytes < max(low_bytes, DISK_MARGINS * disk.margin_bytes):
            what = f"The disk of {node} is nearly full: {in_bytes(disk.free_bytes)} are left."
            advice = f"Free some space on the disk of {response.data_dir}. A node with a full disk rejects writes."
            if disk.margin_bytes:
                advice += f" With less than {in_bytes(disk.margin_bytes)}, new data is rejected."
            yield Finding(what, advice)


def _memory_limits(responses: Reports) -> Iterator[Finding]:
    for node, response in responses.items():
        if (memory := response.memory) and memory.limit_bytes < memory.needed_bytes:
            yield Finding(
                f"{node} has a memory limit of {in_bytes(memory.limit_bytes)}, but its data limits need "
                f"{in_bytes(memory.needed_bytes)}.",
                "Data is rejected or evicted earlier. Add memory, or lower the data limits (docs/operate/sizing.md).",
            )


def is_cache_ready(status: NodeResponses) -> bool:
    return any(each.known.ready for each in view_of(status).replicas if each.group == "cache" and each.known)


def _unchosen_policy(responses: NodeResponses) -> Iterator[Finding]:
    answers = [each for each in responses.values() if isinstance(each, dict)]
    if any(each.get("policy") == "volatile-first" and not each.get("chosen") for each in answers):
        yield Finding(
            "`cache` was too full at its upgrade to protect its keys. It still has the policy `volatile-first`, "
            "which also evicts counters, sessions and values without a TTL.",
            "Raise its `bytes_max` and `lines_max` on the web page or with `POST /admin/limits`, and run "
            "`mufakat cache eviction copies-lru`. If the cache holds nothing but copies, confirm the old policy with "
            "`mufakat cache eviction volatile-first`.",
        )
    elif legacy := max([each.get("legacy_lines", 0) for each in answers], default=0):
        yield Finding(
            f"`cache` was too full at its upgrade to protect its keys. It protects new writes, but may still evict "
            f"the older keys that are no copies ({legacy}).",
            "If they include counters or sessions, raise its `bytes_max` and `lines_max` on the web page or with "
            "`POST /admin/limits`, and run `mufakat cache eviction copies-lru`. Otherwise, let the cache evict them.",
        )


def _limits(responses: NodeResponses, queues: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """Yields one finding per limit, although several nodes report it."""
    high = {
        (group, name): limit
        for response in responses.values()
        if isinstance(response, dict)
        for group, limits in response["groups"].items()
        for name, limit in {**limits, **response.get("fixed", {}).get(group, {})}.items()
        if limit["used"] is not None and limit["used"] >= LIMIT_SHARE * limit["value"] and not limit.get("follows")
    }
    for (group, name), limit in high.items():
        when_full = limit["when_full"]
        if when_full in WHEN_FULL:
            what = f"`{group}` uses {limit['used']} of {limit['value']} (limit `{name}`)."
            other = "raise the limit on the web page" if "default" in limit else "see docs/reference/limits.md"
            if name in PROTECTED_SHARES:
                what += " These keys are never evicted."
                other = f"raise `{PROTECTED_SHARES[name]}` on the web page, or put cached copies with `evictable`"
            names = _largest(queues, name) if group == "queue" and name in TOTAL_QUEUE_LIMITS else ()
            what += "".join(f" The largest queue is `{each}`." for each in names)
            yield Finding(what, f"{WHEN_FULL[when_full]} Reduce the usage, or {other}.", names)


def _largest(queues: Iterable[Mapping[str, Any]], limit: str) -> tuple[str, ...]:
    """Returns the name of the queue that uses most of a limit, if there are queues."""
    fields = ("ready", "in_flight", "delayed", "dead") if limit.startswith("memory") else ("bytes",)
    largest = max(queues, key=lambda queue: sum(queue[field] for field in fields), default=None)
    return () if largest is None else (largest["queue"],)


def _full_queues(queues: Iterable[Mapping[str, Any]], limits: NodeResponses) -> Iterator[Finding]:
    # An unset `max_bytes` shows a limit of the group. `_limits` reports that one, with the right advice.
    of_group = {
        ("max_bytes", limit["value"])
        for response in limits.values()
        if isinstance(response, dict)
        for name, limit in response["groups"].get("queue", {}).items()
        if name in ("disk_bytes_max", "bytes_max")
    }
    for queue in queues:
        used = {
            "max_messages": queue["ready"] + queue["in_flight"] + queue["delayed"],
            "max_bytes": queue["bytes"] - queue.get("dead_bytes", 0),
        }
        for setting, amount in used.items():
            limit = queue.get("settings", {}).get(setting)
            if limit and amount >= LIMIT_SHARE * limit and (setting, limit) not in of_group:
                name = queue["queue"]
                what = f"The queue `{name}` uses {amount} of {limit} (limit `{setting}`)."
                command = f"`mufakat queue set {quote(name)} {setting}=...`"
                advice = f"It rejects messages at the limit. Add consumers, or raise the limit: {command}."
                yield Finding(what, advice, (name,))


def _authorities(responses: Reports) -> Iterator[Finding]:
    ending = [
        (left_s, node, served)
        for node, response in responses.items()
        for served, left_s in response.certificate_authorities.items()
        if left_s < CERTIFICATE_SECONDS
    ]
    if ending:
        nodes, listeners, when = _summarize_expiry(ending)
        yield Finding(
            f"The CA that signed the certificates of {', '.join(nodes)} for {listeners} {when}.",
            'New certificates from this CA do not help. Follow "Replace the CA" in docs/operate/tls.md.',
        )


def _summarize_expiry(ending: Sequence[tuple[float, str, str]]) -> tuple[list[str], str, str]:
    """Takes (seconds left, node, listener) items. Returns the nodes, the listeners and the first expiry."""
    left_s = min(ending)[0]
    return (
        list(dict.fromkeys(node for _, node, _ in ending)),
        " and ".join(sorted({served for _, _, served in ending})),
        f"expires in {seconds(left_s)}" if left_s > 0 else "has expired",
    )


def _certificates(responses: Reports) -> Iterator[Finding]:
    """Yields one finding for all nodes, because their certificates are usually made and renewed together."""
    ending = [
        (left_s, node, served)
        for node, response in responses.items()
        for served, left_s in response.certificates.items()
        if left_s < CERTIFICATE_SECONDS and left_s != response.certificate_authorities.get(served)
    ]
    if not ending:
        return
    nodes, listeners, when = _summarize_expiry(ending)
    what = f"The certificate that {nodes[0]} presents to {listeners} {when}."
    if len(nodes) > 1:
        what = f"The certificates that {', '.join(nodes)} present to {listeners} must be renewed: the first {when}."
    yield Finding(
        what,
        "If `mufakat certs` made the files, run it again with the same arguments. Otherwise replace them "
        "with new ones from your CA. Nodes load new files without a restart.",
    )


def _single_voter(members: Sequence[Replica]) -> Iterator[Finding]:
    alone: dict[str, list[str]] = {}
    for group in dict.fromkeys(member.group for member in members):
        voters = [member.node for member in members if member.group == group and member.membership == "voter"]
        if len(voters) == 1:
            alone.setdefault(voters[0], []).append(f"`{group}`")
    for node, groups in alone.items():
        what = f"{node} is the only voter of {', '.join(groups)}: if its disk fails, all data is lost."
        yield Finding(what, "`mufakat member add` adds nodes. Three nodes survive the loss of one.")


def _authentication(responses: Reports, addresses: Sequence[str]) -> Iterator[Finding]:
    open_to_others = [each for each in addresses if not _is_this_machine(each)]
    if open_to_others and any(not response.authentication for response in responses.values()):
        what = f"Anyone who can reach {open_to_others[0]} has full access: authentication is off."
        yield Finding(what, "Set MUFAKAT_AUTH_TOKENS on all nodes.")


def _is_this_machine(address: str) -> bool:
    host = urlsplit(address).hostname or ""
    return host in ("localhost", "::1") or host.startswith("127.")


def _versions(responses: Reports) -> Iterator[Finding]:
    if what := differing({node: response.version for node, response in responses.items()}):
        yield Finding(what, "Upgrade all nodes to the newest release.")


def _elections(
    elections: NodeResponses, view: ClusterView[NodeView], partitioned: Collection[str]
) -> Iterator[Finding]:
    responses, sick = view.reports, _without(view.sick, view.sick_with("wrong_clock"))
    counts: dict[str, set[int]] = {}
    # Each rolling restart transfers the leadership several times. Not every node can tell that from a lost leader.
    transfers: dict[str, set[int]] = {}
    for response in [each for each in elections.values() if isinstance(each, dict)]:
        since = response["now"] - ELECTIONS_SECONDS
        for group, known in response["groups"].items():
            for each in known["elections"]:
                if any(step["step"] == "transfer" for step in each["steps"]):
                    transfers.setdefault(group, set()).add(each["term"])
                elif each["began_at"] > since:
                    counts.setdefault(group, set()).add(each["term"])
    for group, counted in counts.items():
        terms = counted.difference(transfers.get(group, ()))
        if len(terms) >= ELECTIONS_MANY and group not in partitioned:
            what = f"`{group}` had {len(terms)} elections in the last {seconds(ELECTIONS_SECONDS)}."
            why = "A node or the network is overloaded, or nodes are crashing."
            if blocked := _recent_step_down(view, group, terms):
                why = f"A link that loses large packets is a likely cause: {blocked}."
            elif slow := [node for node in _overloaded(responses) if group in responses[node].groups]:
                why = f"The pauses of {', '.join(slow)} are a likely cause."
            elif causes := [each.id for each in view.members(group) if each.id in sick]:
                why = f"The sickness of {', '.join(causes)} is a likely cause."
            elif any(report.partitions_allowed for report in responses.values()):
                why += " Requested partitions also cause elections."
            yield Finding(what, f"{why} See `mufakat watch`.")


def _recent_step_down(view: ClusterView[NodeView], group: str, terms: Collection[int]) -> str:
    """Describes a step-down over a blocked link that has caused the election of one of `terms`, if there is one."""
    for node in view.members(group):
        reason = state.step_down_reason if (state := node.report_of(group)) else ""
        if any(reason.startswith(f"in term {term - 1},") for term in terms):
            return f"{node.id} stepped down {reason}"
    return ""


def _clocks(elections: NodeResponses) -> Iterator[Finding]:
    """Finds the differences that make no node sick, for example between only two nodes."""
    clocks = sorted((response["now"], node) for node, response in elections.items() if isinstance(response, dict))
    if clocks and clocks[-1][0] - clocks[0][0] > CLOCKS_SECONDS:
        (behind_s, behind), (ahead_s, ahead) = clocks[0], clocks[-1]
        what = f"The clock of {ahead} is {seconds(ahead_s - behind_s)} ahead of the clock of {behind}."
        yield Finding(
            what,
            "Synchronize both clocks with NTP. With two nodes, dates follow the leader's clock. Schedules, "
            "`not_before` and expiry dates can then be early or late.",
        )


def _long_jobs(queues: Iterable[Mapping[str, Any]]) -> Iterator[Finding]:
    for queue in queues:
        if (running_s := queue.get("oldest_running_s") or 0) >= LONG_JOB_SECONDS:
            name = queue["queue"]
            what = f"A job of the queue `{name}` has been running for {seconds(running_s)}."
            yield Finding(what, _hung_job_advice(name), (name,))


def _long_snoozes(queues: Iterable[Mapping[str, Any]]) -> Iterator[Finding]:
    for queue in queues:
        if (snoozed_s := queue.get("longest_snoozed_s") or 0) >= LONG_SNOOZE_SECONDS:
            name, message_id = queue["queue"], queue["longest_snoozed_id"]
            what = f"Message {message_id} of the queue `{name}` has been snoozed or held for {seconds(snoozed_s)}."
            advice = (
                f"See `mufakat queue peek {quote(name)} --id {message_id}`. Fix what the job waits for, or remove it "
                f"with `mufakat queue cancel {message_id}`."
            )
            yield Finding(what, advice, (name,))


def _limited_queues(queues: Iterable[Mapping[str, Any]]) -> Iterator[Finding]:
    for queue in queues:
        # An operator pauses a queue in order to keep its messages waiting.
        if (limit := limit_of(queue)) and limit != "paused" and (queue["oldest_age_s"] or 0) >= LIMITED_SECONDS:
            name = queue["queue"]
            what = f"A message of the queue `{name}` has waited for {seconds(queue['oldest_age_s'])}."
            yield Finding(what, _limit_advice(name, limit), (name,))


def _limit_advice(queue: str, limit: str) -> str:
    details = f"`mufakat queue {details_command(limit)} {quote(queue)}`"
    return f"Deliveries are held back by {in_words(limit)}, so more workers do not help. See {details}."


def _blocked_schedules(
    schedules: Iterable[Mapping[str, Any]], queues: Iterable[Mapping[str, Any]]
) -> Iterator[Finding]:
    by_name = {queue["queue"]: queue for queue in queues}
    for schedule in schedules:
        name = schedule["queue"]
        if schedule["last_outcome"] != "skipped" or name not in by_name:
            continue
        what = f"The schedule `{schedule['name']}` skips its runs, because an earlier run is unfinished."
        if (by_name[name].get("oldest_running_s") or 0) >= BLOCKED_SCHEDULE_SECONDS:
            yield Finding(what, _hung_job_advice(name), (schedule["name"], name))
        elif (by_name[name]["oldest_age_s"] or 0) >= BLOCKED_SCHEDULE_SECONDS:
            limit = limit_of(by_name[name])
            advice = _limit_advice(name, limit) if limit else f"Start more workers for the queue `{name}`."
            yield Finding(what, advice, (schedule["name"], name))


def _hung_job_advice(queue: str) -> str:
    return f"If the job hangs, restart its worker: `mufakat queue peek {quote(queue)} --state in_flight` names it."


def _full_of_dead_letters(queues: Iterable[Mapping[str, Any]]) -> Iterator[Finding]:
    for queue in filter(_is_filling_with_dead_letters, queues):
        name, share = queue["queue"], queue["dead_fullness"]
        effect = "so it refuses sends" if share > 1 else "and it refuses sends above 100%"
        what = f"The dead letters of the queue `{name}` use {share:.0%} of their space, {effect}."
        names = [name]
        remedies: list[str] = []
        if queue["dead"]:
            remedies += f"redrive {quote(name)}", f"purge {quote(name)} --state dead"
        if queue["dead_elsewhere"]:
            names.append(other := queue["settings"]["dead_letter_queue"])
            remedies += f"move {quote(other)}", f"purge {quote(other)}"
        commands = " or ".join(f"`mufakat queue {each}`" for each in remedies)
        yield Finding(what, f"Fix the consumer. Then requeue or remove them: {commands}.", tuple(names))


def _is_filling_with_dead_letters(queue: Mapping[str, Any]) -> bool:
    # A node below the floor lacks this field, and `doctor` must still report that its release is too old.
    return bool(queue.get("dead_fullness", 0) > DEAD_LETTERS_SHARE)


def _dead_letters(queues: Iterable[Mapping[str, Any]]) -> Iterator[Finding]:
    for queue in filterfalse(_is_filling_with_dead_letters, queues):
        if queue["dead"] >= DEAD_LETTERS_MANY:
            name = queue["queue"]
            what = f"The queue `{name}` has {queue['dead']} dead letters (messages that are no longer retried)."
            look = f"`mufakat queue peek {quote(name)} --state dead` shows them"
            yield Finding(what, f"{look}, and `mufakat queue redrive {quote(name)}` requeues them.", (name,))
        if queue.get("dead_elsewhere", 0) >= DEAD_LETTERS_MANY:
            other = queue["settings"]["dead_letter_queue"]
            what = f"The queue `{queue['queue']}` has {queue['dead_elsewhere']} dead letters in `{other}`."
            look = f"`mufakat queue peek {quote(other)}` shows them"
            advice = f"{look}, and `mufakat queue move {quote(other)}` sends them back."
            yield Finding(what, advice, (queue["queue"], other))
