"""Finds nodes that are slow or sick, lack space, or differ from the others."""

from collections.abc import Iterator

from ..cluster_view import ClusterView, NodeView
from ..output import in_bytes
from ..reports import OverloadReport, Reports, describe_partition, heal_advice
from ..version import differing
from .finding import Finding

#: A disk is nearly full if its free space is below both this fraction and this number of bytes.
DISK_FREE_FRACTION = 0.1
DISK_FREE_BYTES = 1 << 30
#: A disk is also nearly full at this multiple of the free space below which the data stops growing.
DISK_MARGINS = 1.5


def delays(responses: Reports) -> Iterator[Finding]:
    for node, report in responses.items():
        if report.is_slowed:
            yield Finding(f"{node} {describe_partition(report)}.", heal_advice(report))


def sick_nodes(view: ClusterView[NodeView]) -> Iterator[Finding]:
    """A requested delay or an overload tells why the node is slow, so its advice replaces the general one."""
    for node, sick in view.sick.items():
        what, report = f"{sick.problem}. {sick.evidence}", view.reports.get(node)
        if report and report.is_slowed and sick.cause == "slow_network":
            yield Finding(f"{what} It {describe_partition(report)}.", heal_advice(report))
        elif report and report.overload and sick.cause == "slow_processor":
            yield Finding(f"{what} {report.overload.evidence}", report.overload.advice)
        else:
            yield Finding(what, sick.advice)


def damaged_payloads(responses: Reports) -> Iterator[Finding]:
    for node, response in responses.items():
        if count := sum(group.damaged_payloads for group in response.groups.values()):
            what = f"The disk of {node} has lost the payload of {count} message{'' if count == 1 else 's'}."
            advice = f"Start all nodes. `mufakat repair {node}` then restores what they have, and lists the rest."
            yield Finding(what, advice)


def overloaded(responses: Reports) -> dict[str, OverloadReport]:
    """Returns the overload of each node that reports one."""
    return {node: response.overload for node, response in responses.items() if response.overload}


def overloads(responses: Reports) -> Iterator[Finding]:
    """Yields one finding per cause with the evidence of its slowest node, because nodes often share a host."""
    by_cause: dict[str, list[str]] = {}
    found = overloaded(responses)
    for node in sorted(found, key=lambda node: -responses[node].pauses.total_ms):
        by_cause.setdefault(found[node].cause, []).append(node)
    for slowest, *others in by_cause.values():
        overload = found[slowest]
        also = f" Also affected: {', '.join(sorted(others))}." if others else ""
        yield Finding(f"{slowest}: {overload.problem}. {overload.evidence}{also}", overload.advice)


def redis_ports(responses: Reports) -> Iterator[Finding]:
    for response in responses.values():
        if problem := response.redis_problem:
            yield Finding(f"{problem[0].upper()}{problem[1:]}.")


def disks(responses: Reports) -> Iterator[Finding]:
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


def memory_limits(responses: Reports) -> Iterator[Finding]:
    for node, response in responses.items():
        if (memory := response.memory) and memory.limit_bytes < memory.needed_bytes:
            yield Finding(
                f"{node} has a memory limit of {in_bytes(memory.limit_bytes)}, but its data limits need "
                f"{in_bytes(memory.needed_bytes)}.",
                "Data is rejected or evicted earlier. Add memory, or lower the data limits (docs/operate/sizing.md).",
            )


def versions(responses: Reports) -> Iterator[Finding]:
    if what := differing({node: response.version for node, response in responses.items()}):
        yield Finding(what, "Upgrade all nodes to the newest release.")
