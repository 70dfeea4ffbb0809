"""Implements `/admin/limits`, which shows and changes the limits of this node's groups.

A change is one log entry (`services.base.replicated.limits`), so all nodes apply it at the same index. Null resets a
limit to its default. A lower limit removes no data, except cached values and responses kept for idempotent retries.
"""

from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import Annotated

import msgspec
from msgspec import UNSET, Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.telemetry.metrics import Sample
from mufakat_server.raft.errors import NotKnownToAll
from mufakat_server.services.base.api.answers import Answer, NotKept, check
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import Operations, get, post
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.idempotency import ARCHIVE_FULL_TOPIC
from mufakat_server.services.base.replicated.limits import Limit, SetLimits, WhenFull
from mufakat_server.services.base.replicated.machine import ServiceMachine
from mufakat_server.services.base.replicated.room import AMPLE, DISK_ROOM, MEMORY_ROOM, Room

from .fixed_limits import FIXED_LIMITS
from .groups import GroupName, GroupQuery, requested_groups, single_group

logger = get_logger("services.node.limits")
operations = Operations()


class LimitsBody(Struct, forbid_unknown_fields=True):
    limits: Annotated[dict[str, int | None], Meta(description="new values by limit name; null restores the default")]
    group: Annotated[GroupName | None, Meta(description="optional if the node hosts only one group")] = None


class LimitUsage(Struct):
    """One limit. `used` is its current usage, or null if no single number describes the usage. At the limit, the
    group `rejects` requests, `forgets` data early, or `evicts` data as part of its normal operation."""

    value: int
    used: int | None
    what: str
    when_full: WhenFull


class ShownLimit(LimitUsage):
    """A limit that can be set, in the range from `least` to `most`. If it is unset and has the value of another
    limit, `follows` names that limit."""

    default: int
    least: int
    most: int
    follows: str | None = None


class ShownLimits(Answer, kw_only=True):
    """The limits of each group. Those in `groups` can be set, and those in `fixed` cannot. If a name starts with
    `node_`, its usage is that of the responding node."""

    groups: dict[str, dict[str, ShownLimit]]
    fixed: dict[str, dict[str, LimitUsage]]


class LimitsSet(Answer, kw_only=True):
    """The limits that apply from now on."""

    limits: dict[str, int]
    group: str


def watch_limits(context: NodeContext) -> None:
    """Registers metrics for the limits of each group and their usage, and logs keys that are forgotten early."""
    metrics, log = context.metrics, SparseLog(logger)

    def read(named: Collection[str]) -> Iterator[Sample]:
        for group in (group for group, node in context.nodes.items() if node.machine.has_state):
            for name, limit in {**_replicated(context, group), **_fixed(context, group)}.items():
                yield metrics.mufakat_limit, (group, name), limit.value
                if limit.used is not None:
                    yield metrics.mufakat_limit_used, (group, name), limit.used

    def warn(group: str, event: None) -> None:
        log.warning("idempotency keys are forgotten early; raise `idempotency_archive_bytes_max`", group, group=group)

    metrics.watch(read)
    for group, node in context.nodes.items():
        node.subscribe(ARCHIVE_FULL_TOPIC, partial(warn, group))


@operations.answers("admin.limits", get("/admin/limits"), refuses=READ, right="admin", example={"group": "queue"})
async def show_limits(call: Call, body: GroupQuery) -> ShownLimits:
    """Show the limits of one group, or of all groups of this node.

    The read is linearizable: it includes every acknowledged change.
    """
    groups, fixed = {}, {}
    for group in requested_groups(call, body.group):
        await call.context.nodes[group].read_index(call.deadline_ms)
        groups[group], fixed[group] = _replicated(call.context, group), _fixed(call.context, group)
    return ShownLimits(groups=groups, fixed=fixed)


@operations.answers(
    "admin.set_limits",
    post("/admin/limits"),
    refuses=WRITE,
    right="admin",
    example={"group": "queue", "limits": {"bytes_max": 536870912, "idempotency_keys_max": None}},
)
async def set_limits(call: Call, body: LimitsBody) -> LimitsSet | NotKept:
    """Change limits of one group atomically."""
    group = single_group(call, body.group)
    await call.context.wait_started(group, call.deadline_ms)
    node = call.context.nodes[group]
    machine = node.machine
    declared = machine.limits.declared
    if not body.limits:
        raise bad_request(f"The field `limits` must name at least one of {', '.join(declared)}.")
    for name, value in body.limits.items():
        _check_limit(declared, group, name, value)
    if any(declared[name].since > machine.version for name in body.limits):
        raise NotKnownToAll()
    result = await call.replicate_at(node, SetLimits(tuple(sorted(body.limits.items()))))
    logger.warning("limits were set", group=group, limits=body.limits, asked_from=call.asked_from)
    check(result)
    # The result has the declared default of a limit that was reset, but that limit may now follow another one.
    followers = [name for name in body.limits if body.limits[name] is None and declared[name].successor]
    limits = result["limits"] | {name: machine.limits.value(name, machine.version) for name in followers}
    return LimitsSet(limits=limits, group=group, replayed=result.get("replayed", UNSET))


def _check_limit(declared: Mapping[str, Limit], group: str, name: str, value: int | None) -> None:
    """Raises ApiError 400 if the limit does not exist or the value is out of range."""
    for each in FIXED_LIMITS[group]:
        if each.name == name and isinstance(each.size, str):
            raise bad_request(f"The limit `{name}` is a setting of each node. Set MUFAKAT_{each.size.upper()}.")
        if each.name == name:
            raise bad_request(f"The limit `{name}` cannot be set. You can set {', '.join(declared)}.")
    limit = declared.get(name)
    if limit is None:
        raise bad_request(f"The group `{group}` has no limit `{name[:60]}`; it has {', '.join(declared)}.")
    if value is not None and not limit.least <= value <= limit.most:
        raise bad_request(f"The limit `{name}` must be from {limit.least} to {limit.most}, or null for its default.")


def _replicated(context: NodeContext, group: str) -> dict[str, ShownLimit]:
    machine = context.nodes[group].machine
    return msgspec.convert(machine.limits.described(machine.used(), machine.version), dict[str, ShownLimit])


def _fixed(context: NodeContext, group: str) -> dict[str, LimitUsage]:
    inner, settings = context.nodes[group].machine.inner, context.settings
    return {
        each.name: LimitUsage(each.value(inner, settings), each.used(inner, context), each.what, each.when_full)
        for each in FIXED_LIMITS[group]
    } | _rooms(inner)


def _rooms(machine: ServiceMachine) -> dict[str, LimitUsage]:
    """Returns the group's room for each scarce resource. Usually the result is empty."""
    room, size = machine.limits.room or Room(), machine.footprint()
    in_memory: WhenFull = "evicts" if size.evictable_bytes else "rejects"
    rooms = {
        MEMORY_ROOM: LimitUsage(room.memory_bytes, size.data_bytes, "Bytes that fit into memory.", in_memory),
        DISK_ROOM: LimitUsage(room.disk_bytes, size.disk_bytes, "Bytes that fit on the disks.", "rejects"),
    }
    return {name: each for name, each in rooms.items() if each.value != AMPLE}
