"""Describes the Raft group of each service to the host (`raft.host`)."""

import asyncio
from functools import partial
from pathlib import Path

from mufakat_server.common.system.runtime import Tasks
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.raft.host_settings import NO_LEASES, GroupSettings, ReadLeases, StoredGroup
from mufakat_server.raft.storage import CorruptStorage, UnknownFormat
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.damaged import DamagedGroup
from mufakat_server.services.base.node.data_watch import log_recovery
from mufakat_server.services.base.node.slow_entries import log_slow_entry
from mufakat_server.services.base.node.start_gate import StartGate
from mufakat_server.services.base.node.versions import log_versions, raise_versions
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.replica import HostedReplica
from mufakat_server.services.base.replicated.versions import UnknownCommand, check_entries, check_snapshot
from mufakat_server.services.cache import GROUP as CACHE
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.compat.detection import beginning_of
from mufakat_server.services.operations.catalogue import SERVICES

logger = get_logger("services.app")


def group_settings(context: NodeContext, group: str, known: int) -> GroupSettings[ReplicatedMachine]:
    """`known` is the highest log version that this node supports."""
    settings, service = context.settings, SERVICES[group]
    leases = ReadLeases(settings.cache_lease_ms, settings.cache_short_lease_ms, settings.cache_lease_drift_percent)
    return GroupSettings(
        machine=partial(_machine, context, group, known),
        check=partial(_check, context, group, known),
        attach=partial(service.attach, context),
        on_start=partial(_on_start, context),
        on_damaged=partial(_on_damaged, context, group),
        on_slow_entry=partial(log_slow_entry, group),
        leases=leases if service.has_leases else NO_LEASES,
    )


def _machine(context: NodeContext, group: str, known: int, stored: StoredGroup) -> ReplicatedMachine:
    directory, recovered = stored
    begins = beginning_of(directory, recovered.snapshot, fresh=recovered.fresh, files=context.environment.files)
    return SERVICES[group].replicated(begins, known)


async def _check(context: NodeContext, group: str, known: int, stored: StoredGroup) -> None:
    directory, recovered = stored
    try:
        if recovered.snapshot is not None:
            await asyncio.to_thread(lambda: check_snapshot(recovered.chunks(), known))
        check_entries(recovered.entries, known)
    except UnknownCommand as error:
        raise UnknownFormat(f"{directory}: {error}") from error
    log_recovery(group, directory, recovered, context.metrics, files=context.environment.files)


def _on_start(context: NodeContext, node: HostedReplica, tasks: Tasks) -> None:
    group, gate = node.group, StartGate(node, context.starting)
    log_versions(node)
    tasks.start(f"version of {group}", raise_versions(node, context.admins[group]))
    if group == CACHE:
        # This task must not wait for the gate, because a leader confirms no read until the task has opened its term.
        tasks.start("measure outages", local_cache(context).outages.run())
    if (chore := SERVICES[group].chore) is not None:
        tasks.start(f"chore of {group}", gate.run_when_open(partial(chore, context, node)))


def _on_damaged(context: NodeContext, group: str, directory: Path, error: CorruptStorage | UnknownFormat) -> None:
    damage = DamagedGroup.of(group, context.node_id, directory, error, files=context.environment.files)
    context.damaged[group] = damage
    event = f"data is {damage.fault}: this node takes no part in the group"
    logger.critical(event, group=group, problem=damage.problem, advice=damage.advice)
