"""Implements the maintenance operations of a node: backup, state hash, and moving damaged data aside.

Backups and hashes read a copy of the state and yield to the event loop regularly, so they block neither heartbeats
nor clients.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from hashlib import blake2b
from itertools import chain
from pathlib import Path
from typing import Annotated

from msgspec import Meta

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.yielding import in_slices
from mufakat_server.raft.administration import Administration
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.payload_refs import Listed, Payload, in_groups, listed_in_all
from mufakat_server.raft.storage.backup import BACKUP_RECORD_BYTES, BackupEncoder, BackupHead
from mufakat_server.raft.storage.side_directories import DAMAGED_SUFFIX, put_aside
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, refused
from mufakat_server.services.base.api.operation import File, Operations, get, post
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.environment import Environment
from mufakat_server.services.base.node.exit_reasons import describe
from mufakat_server.services.base.node.last_backup import record_backup
from mufakat_server.services.base.version import VERSION

from .groups import GroupQuery, OneGroup, single_group

BACKUP_CONTENT_TYPE = "application/vnd.mufakat.backup"
HASH_BYTES = 16

logger = get_logger("services.node.maintenance")
operations = Operations()


class BackupQuery(OneGroup):
    record: Annotated[bool, Meta(description="false if the copy does not count as the latest backup")] = True


class StateHash(Answer, kw_only=True):
    """The hash of a node's state. Nodes of a group that have the same `applied_index` have the same `hash`."""

    node: str
    group: str
    applied_index: int
    hash: str


class PutAside(Answer, kw_only=True):
    """The result of a repair. `put_aside` maps each group to the new path of its damaged data."""

    node: str
    put_aside: dict[str, str]


@operations.file(
    "admin.backup",
    get("/admin/backup"),
    media_type=BACKUP_CONTENT_TYPE,
    refuses=(*READ, "not_ready"),
    right="admin",
    example={"group": "lock"},
)
async def backup(call: Call, body: BackupQuery) -> AsyncIterator[File | bytes]:
    """Take a backup of a group's state.

    The backup includes every write that was acknowledged before the request.
    """
    call.check_same_origin()
    context, group = call.context, single_group(call, body.group)
    async with _copying(context, "Other backups are running at this node"):
        node, admin = context.nodes[group], context.admins[group]
        await context.wait_started(group, call.deadline_ms)
        await node.read_index(call.deadline_ms)
        meta, chunks = _copy(admin)
        head = BackupHead(
            context.host_state.wall_clock.now_ms(), group, context.node_id, VERSION, context.host_state.cluster.id
        )
        async with admin.keeping_payloads() as (manifest, in_memory):
            encoder = BackupEncoder(head, meta, manifest)
            yield File(f"{group}-{meta.index}.backup", BACKUP_CONTENT_TYPE)
            yield encoder.begin()
            async for piece in in_slices(chain(encoder.pages(), map(encoder.chunk, chunks))):
                yield piece
            async for listed in in_slices(in_groups(listed_in_all(manifest), BACKUP_RECORD_BYTES)):
                yield encoder.payloads(await _read_all(call.context, node.group, in_memory, listed))
            yield encoder.end()
    if body.record:
        await record_backup(context, group, head.taken_ms)
        logger.info("backup taken", group=group, index=meta.index)


@operations.answers(
    "admin.hash",
    get("/admin/hash"),
    refuses=("not_ready", "storage_failed"),
    right="admin",
    # Disable HEAD, which would copy the whole state and then discard the result.
    has_head=False,
    example={"group": "lock"},
)
async def state_hash(call: Call, body: OneGroup) -> StateHash:
    """Hash this node's state of a group, to compare nodes that run the same release."""
    call.check_same_origin()
    group = single_group(call, body.group)
    async with _copying(call.context, "Other requests are copying this node's state"):
        meta, chunks = _copy(call.context.admins[group])
        digest = await hash_of(chunks)
    return StateHash(node=call.context.node_id, group=group, applied_index=meta.index, hash=digest)


@operations.answers(
    "admin.repair", post("/admin/repair"), refuses=("storage_failed",), right="admin", example={"group": "lock"}
)
async def repair(call: Call, body: GroupQuery) -> PutAside:
    """Move this node's damaged data aside.

    After a restart, the node has no data for the affected group. This is one step of `mufakat repair`. The request
    is rejected if the data is unreadable only because a newer release wrote it.
    """
    context, group = call.context, body.group
    damaged = [name for name in context.damaged if group in (None, name)]
    if not damaged:
        where = f" in the group `{group}`" if group else ""
        raise bad_request(f"This node has no damaged data{where}, so it needs no repair.")
    for each in (context.damaged[name] for name in damaged):
        if each.is_too_new:
            raise bad_request(f"The data of `{each.group}` is not damaged, but {each.fault}. Install {each.needs}.")
    moved = {}
    for name in damaged:
        directory = context.damaged[name].directory
        try:
            moved[name] = str(await asyncio.to_thread(_move_aside, context.environment, directory))
        except OSError as error:
            raise refused("storage_failed", f"The damaged data cannot be moved aside: {describe(error)}.") from error
        context.metrics.mufakat_data_put_aside_total.labels(name).add()
        logger.warning("damaged data was put aside", group=name, directory=str(directory), now=moved[name])
    return PutAside(node=context.node_id, put_aside=moved)


async def hash_of(chunks: Iterator[bytes]) -> str:
    """Returns the hexadecimal hash of a snapshot. Yields to the event loop regularly."""
    digest = blake2b(digest_size=HASH_BYTES)
    async for chunk in in_slices(chunks):
        digest.update(chunk)
    return digest.hexdigest()


async def _read_all(
    context: NodeContext, group: str, in_memory: dict[int, Payload], listed: list[Listed]
) -> list[Payload]:
    found = await context.admins[group].read_payloads([each for each in listed if each[0] not in in_memory])
    for key, _ in listed:
        if key not in in_memory and key not in found:
            logger.error("a backup failed, because no node has supplied a payload", group=group, key=key)
            detail = f"The payload of message {key} is damaged. Run `mufakat doctor`."
            raise refused("storage_failed", detail, damaged_payload=True)
    return [in_memory.get(key) or Payload(key, ref, found[key]) for key, ref in listed]


def _move_aside(environment: Environment, directory: Path) -> Path:
    """Moves a group's directory aside and returns its new path, also if an earlier call has already moved it."""
    names = environment.files.names(directory.parent)
    if directory.name not in names:
        asides = [name for name in names if name.startswith(directory.name + DAMAGED_SUFFIX)]
        return directory.with_name(max(asides, default=directory.name))
    return put_aside(directory, DAMAGED_SUFFIX, files=environment.files, wall_us=environment.wall_us)


def _copying(context: NodeContext, problem: str) -> asyncio.Semaphore:
    """Returns the semaphore for a copy of the state. Rejects the request with `problem` if it would have to wait."""
    semaphore = context.operator.copies
    if semaphore.locked():
        raise refused("overloaded", f"{problem}; wait for them to finish.")
    return semaphore


def _copy(admin: Administration) -> tuple[SnapshotMeta, Iterator[bytes]]:
    copied = admin.copy_state()
    if copied is None:
        raise refused("not_ready", "This node is catching up; retry shortly or use another node.")
    return copied
