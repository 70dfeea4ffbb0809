"""Implements the operations that get and set the time of the last backup, and the web page's download by WebSocket.

A download link would not work: it cannot carry a token, and the browser may not reach the group's nodes directly.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Annotated, cast

from msgspec import Meta, Struct

from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, refused
from mufakat_server.services.base.api.operation import BY_STREAM, NO_NAMES, Event, File, Operations, get, post
from mufakat_server.services.base.node.last_backup import last_backup_ms, record_backup

from .groups import GroupQuery, OneGroup, requested_groups, single_group
from .maintenance import BackupQuery, backup

#: Maximum size of one part of a backup. Encoded as base64, a part still fits into one ordinary WebSocket frame.
PART_BYTES_MAX = 128 * 1024
#: If the client grants no credit or reads nothing for this long, the backup is aborted to free memory and files.
STALL_SECONDS_MAX = 30.0

operations = Operations()


class LastBackup(Struct):
    taken_at: float
    age_s: float


class LastBackups(Answer, kw_only=True):
    """`groups` maps each Raft group to the last backup that this node knows of, or to null. `taken_at` is in seconds
    since 1970, and `age_s` is the time since then. Both use this node's clock."""

    node: str
    groups: dict[str, LastBackup | None]


class RecordBody(OneGroup):
    age_s: Annotated[float, Meta(ge=0, le=86_400 * 365, description="seconds since the backup began")] = 0.0


class BackupFile(Struct):
    """The first event, with the suggested name of the file."""

    name: str


class BackupPart(Struct):
    """The next bytes of the file."""

    base64: bytes


@operations.answers("node.backups", get("/backups"), names=NO_NAMES, example={"group": "lock"})
async def last_backups(call: Call, body: GroupQuery) -> LastBackups:
    """Get the time of the last backup that this node has served or was told about.

    Other nodes of the group may have served a later one. The time survives a restart.
    """
    context = call.context
    times_ms = {group: await last_backup_ms(context, group) for group in requested_groups(call, body.group)}
    now_ms = context.host_state.wall_clock.now_ms()
    groups = {
        group: None if at_ms is None else LastBackup(at_ms / 1000, (now_ms - at_ms) / 1000)
        for group, at_ms in times_ms.items()
    }
    return LastBackups(node=context.node_id, groups=groups)


@operations.answers("admin.record_backup", post("/admin/record_backup"), right="admin", example={"group": "lock"})
async def record(call: Call, body: RecordBody) -> LastBackups:
    """Tell this node that a backup was stored.

    `mufakat backup` downloads with `record=false`, and calls this at each node when the file is complete.
    """
    group = single_group(call, body.group)
    await record_backup(call.context, group, call.context.host_state.wall_clock.now_ms() - round(body.age_s * 1000))
    return await last_backups(call, GroupQuery(group))


@operations.events(
    "admin.backup_parts",
    BY_STREAM,
    of={"file": BackupFile, "part": BackupPart},
    refuses=(*READ, "not_ready", "too_slow"),
    right="admin",
    example={"group": "lock"},
)
async def backup_parts(call: Call, body: OneGroup) -> AsyncIterator[list[Event]]:
    """Take a backup of a group's state, and send it in parts.

    The parts form the same file as `GET /admin/backup`. The file is complete only if the final response to this
    request has the status 200.
    """
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    async with aclosing(cast(AsyncGenerator[File | bytes], backup(call, BackupQuery(body.group)))) as pieces:
        async for piece in pieces:
            for event in _events(piece):
                try:
                    async with asyncio.timeout(STALL_SECONDS_MAX):
                        await call.wait_credit()
                except TimeoutError:
                    detail = "The backup was aborted, because the client sent no credit. Send `$credit` as you read."
                    raise refused("too_slow", detail) from None
                # The stream waits for its socket before it resumes this generator. That wait has no time limit.
                stalled = loop.call_later(STALL_SECONDS_MAX, task.cancel)
                try:
                    yield [event]
                finally:
                    stalled.cancel()


def _events(piece: File | bytes) -> list[Event]:
    if isinstance(piece, File):
        return [Event("file", BackupFile(piece.name))]
    starts = range(0, len(piece), PART_BYTES_MAX)
    return [Event("part", BackupPart(piece[start : start + PART_BYTES_MAX])) for start in starts]
