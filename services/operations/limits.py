"""Implements `/admin/limits`, which shows and changes the limits of this node's groups.

A change is one log entry (`services.replicated.limits`), so all nodes apply it at the same index. Null resets a
limit to its default. A lower limit removes no data, except cached values and responses kept for idempotent retries.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.logs import get_logger
from mufakat_server.common.metric_families import Row
from mufakat_server.common.metrics import Metrics
from mufakat_server.raft.node import RaftNode
from mufakat_server.services.api.answers import Answer, NotKept, done_of
from mufakat_server.services.api.call import Call
from mufakat_server.services.api.errors import READ, WRITE
from mufakat_server.services.api.operation import Operations, get, post
from mufakat_server.services.operations.groups import GroupName, GroupQuery, requested_groups, single_group
from mufakat_server.services.replicated.limits import Limit, SetLimits
from mufakat_server.services.replicated.machine import ReplicatedMachine, machine_of

logger = get_logger("services.node.limits")
operations = Operations()


class LimitsBody(Struct, forbid_unknown_fields=True):
    limits: Annotated[dict[str, int | None], Meta(description="new values by limit name; null restores the default")]
    group: Annotated[GroupName | None, Meta(description="optional if the node hosts only one group")] = None


class ShownLimit(Struct):
    """One limit. `used` is its current usage, or null if no single number describes the usage."""

    value: int
    default: int
    least: int
    most: int
    used: int | None
    what: str


class ShownLimits(Answer, kw_only=True):
    """The limits of each group. A limit has its `value`, its `default`, its range (`least` to `most`) and a
    description (`what`). `used` is the current usage, or null if no single number describes the usage."""

    groups: dict[str, dict[str, ShownLimit]]


class LimitsSet(Answer, kw_only=True):
    """The limits that apply from now on."""

    limits: dict[str, int]
    group: str


def watch_limits(metrics: Metrics, nodes: Mapping[str, RaftNode]) -> None:
    """Registers metrics for the limits of each group and their usage. Each scrape reads them from `nodes`."""

    def rows(read: Callable[[ReplicatedMachine], Mapping[str, int]]) -> Callable[[], Iterable[Row]]:
        return lambda: [
            ((group, name), value) for group, node in nodes.items() for name, value in read(machine_of(node)).items()
        ]

    metrics.mufakat_limit.watch(rows(lambda machine: machine.limits.in_force))
    metrics.mufakat_limit_used.watch(rows(lambda machine: machine.used()))


@operations.answers(
    "admin.limits", get("/admin/limits"), refuses=READ, right="admin", example={"group": "queue"}
)
async def show_limits(call: Call, body: GroupQuery) -> ShownLimits:
    """Show the limits of one group, or of all groups of this node.

    The read is linearizable: it includes every acknowledged change.
    """
    groups = {name: await _described(call, name) for name in requested_groups(call, body.group)}
    return ShownLimits(groups=groups)


@operations.answers(
    "admin.set_limits",
    post("/admin/limits"),
    refuses=WRITE,
    right="admin",
    example={"group": "queue", "limits": {"bytes_max": 536870912, "queues_max": None}},
)
async def set_limits(call: Call, body: LimitsBody) -> LimitsSet | NotKept:
    """Change limits of one group atomically."""
    group = single_group(call, body.group)
    await call.context.wait_started(group)
    declared = machine_of(call.node(group)).limits.declared
    if not body.limits:
        raise bad_request(f"The field `limits` must name at least one of {', '.join(declared)}.")
    for name, value in body.limits.items():
        _check_limit(declared, group, name, value)
    result = await call.replicate(SetLimits(tuple(sorted(body.limits.items()))), group=group)
    logger.warning("limits were set", group=group, limits=body.limits, asked_from=call.asked_from)
    return done_of({"group": group, **result} if result["ok"] else result, LimitsSet)


def _check_limit(declared: Mapping[str, Limit], group: str, name: str, value: int | None) -> None:
    """Raises ApiError 400 if the limit does not exist or the value is out of range."""
    limit = declared.get(name)
    if limit is None:
        raise bad_request(f"The group `{group}` has no limit `{name[:60]}`; it has {', '.join(declared)}.")
    if value is not None and not limit.least <= value <= limit.most:
        raise bad_request(f"The limit `{name}` must be from {limit.least} to {limit.most}, or null for its default.")


async def _described(call: Call, group: str) -> dict[str, ShownLimit]:
    await call.linearizable(group)
    machine = machine_of(call.node(group))
    return msgspec.convert(machine.limits.described(machine.used()), dict[str, ShownLimit])
