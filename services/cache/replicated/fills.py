"""Applies the reads that go through the log, and the commands for sharers and fill leases.

A *fill* reads a key and makes the reading node a holder of its line. A *fill lease* is one caller's right to compute
the value of a missing key.
"""

from sys import intern

from mufakat_server.raft.events import Topic
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import POLICIES_SINCE

from . import line_changes
from .commands import Barrier, Fill, FillMany, RenewLeases, ReturnLeases, SetSharing
from .conditional_writes import await_holders
from .directory import Directory, I
from .results import BarrierResult, FillManyResult, FillResult, ReadResult
from .store import BARRIER_TOPIC, LEASE_GRANTED_TOPIC, LEASE_RENEWED_TOPIC, LineStore

#: Event topic: the sharers have changed.
SHARING_TOPIC = Topic["SharingEvent"]("cache.sharing")
#: `(directory before, directory after, number of lines)`. These changes of lines have no `Transition`.
SharingEvent = list[tuple[Directory, Directory, int]]


def fill(store: LineStore, context: ApplyContext, command: Fill) -> FillResult:
    read = _filled(store, context, command.key, command.node)
    result: FillResult = {**read}  # type: ignore[typeddict-item]  # mypy assumes that `read` may have more fields
    if command.lease_ms and not result["hit"]:
        return _lease(store, context, command, result)
    return result


def fill_many(store: LineStore, context: ApplyContext, command: FillMany) -> FillManyResult:
    keys = sorted(set(command.keys))
    context.spend(len(keys))
    return {"ok": True, "items": {key: _filled(store, context, key, command.node) for key in keys}}


def _filled(store: LineStore, context: ApplyContext, key: str, node: str) -> ReadResult:
    line = line_changes.live(store, context, key)
    if line is None:
        return {"hit": False, "val": None, "state": I}
    line = line_changes.touch(store, context, line, node)
    state = line.stored_directory.state_of(node)
    return {"hit": True, "val": line.value, "state": state, "version": line.version, "source": "fill"}


def set_sharing(store: LineStore, context: ApplyContext, command: SetSharing) -> CommandResult:
    node = command.node
    if command.is_sharing == (node in store.sharers.nodes):
        return {"ok": True}
    changes: SharingEvent = []
    if command.is_sharing:
        store.sharers = store.sharers.with_node(node, context.index)
        for before in [each for each in store.directories if each.lines]:
            if (after := before.shared_with((node,))) is not before:
                changes.append((before, after, before.lines))
                after.lines, before.lines = after.lines + before.lines, 0
    else:
        store.sharers = store.sharers.without_node(node)
        # New keys no longer wait for the node, but it reports them as missing until it has applied this entry.
        context.events.append((BARRIER_TOPIC, (context.index, (node,))))
    context.events.append((SHARING_TOPIC, changes))
    return {"ok": True}


def _lease(store: LineStore, context: ApplyContext, command: Fill, absent: FillResult) -> FillResult:
    """Grants the fill lease of a missing key: the right to compute its value. If another caller has the lease,
    the result has `filling` instead. A caller that already has the lease gets it again."""
    leases = store.fill_leases
    asker, claim = intern(command.asker), command.claim or ""
    lease = leases.of(command.key, context.time_ms)
    if lease is None:
        line_changes.end_lease(store, context, command.key)
        leases_max = store.in_force["fill_leases_max"]
        if len(leases) + (leases.extra_weight if context.version >= POLICIES_SINCE else 0) >= leases_max:
            return {"ok": False, "reason": "quota", "limit": "fill_leases_max", "limit_value": leases_max}
        lease = leases.take(command.key, context.index, context.time_ms, command.lease_ms, asker, claim)
    elif not lease.belongs_to(asker, claim):
        return {**absent, "filling": True, "lease_expires_ms": lease.expires_at}
    elif command.claim is not None:
        grant = leases.grant_again(lease, context.index, asker, beside=command.beside)
        if grant is None:
            return {**absent, "filling": True, "lease_expires_ms": lease.expires_at}
        lease = grant
    context.events.append((LEASE_GRANTED_TOPIC, lease))
    result: FillResult = {**absent, "lease": lease.token, "lease_expires_ms": lease.expires_at}
    if claim and lease.told != lease.token:
        result["replayed"] = True
    return result


def return_leases(store: LineStore, context: ApplyContext, command: ReturnLeases) -> CommandResult:
    for key, token, grant in command.leases:
        lease = store.fill_leases.of(key, context.time_ms)
        if lease is not None and lease.token == token and store.fill_leases.remove_grant(lease, grant):
            line_changes.end_lease(store, context, key)
    return {"ok": True}


def renew_leases(store: LineStore, context: ApplyContext, command: RenewLeases) -> CommandResult:
    for key, token in command.leases:
        lease = store.fill_leases.of(key, context.time_ms)
        if lease is not None and lease.token == token:
            store.fill_leases.renew(lease, context.time_ms, command.ttl_ms)
            context.events.append((LEASE_RENEWED_TOPIC, key))
    return {"ok": True}


def barrier(store: LineStore, context: ApplyContext, command: Barrier) -> BarrierResult:
    await_holders(store, context)
    # An undecided large commit may still extend the life of a line that has expired since it began.
    time_ms = store.large.progress.time_ms if store.large is not None and store.is_frozen else context.time_ms
    return {"ok": True, "time_ms": time_ms}
