"""Checks, reads and copies the large payloads of a data directory (`raft/payloads/DESIGN.md`).

No function here holds more than one payload file in memory.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from mufakat_server.raft.payload_refs import Listed, Payload, bytes_of, in_groups, listed_in_all
from mufakat_server.raft.payloads.keeper import StatePayloads
from mufakat_server.raft.storage import CorruptPayloads, payloads
from mufakat_server.raft.storage.atomic_file import write_atomically
from mufakat_server.raft.storage.backup import BACKUP_RECORD_BYTES
from mufakat_server.raft.storage.checking import PayloadDamage, Progress, find_damage
from mufakat_server.raft.storage.files import REAL_FILES, File
from mufakat_server.raft.storage.payload_file import BLOCK_BYTES, number_of
from mufakat_server.raft.storage.payloads import Payloads
from mufakat_server.services.base.replicated.machine import ReplicatedMachine

#: If a block of a file cannot be read, it is copied in parts of this size.
PAGE_BYTES = 4096


def payloads_of(machine: ReplicatedMachine) -> StatePayloads:
    """Returns the large payloads of the state. There are none before log version 14."""
    copied = StatePayloads(machine.payloads)
    copied.complete_now()
    return copied


def in_files(found: Iterable[Payload]) -> Iterator[list[Payload]]:
    """Yields the payloads in groups that each fill one payload file."""
    group: list[Payload] = []
    size = 0
    for each in found:
        if group and size + len(each.data) > payloads.FILE_BYTES:
            yield group
            group, size = [], 0
        group.append(each)
        size += len(each.data)
    if group:
        yield group


def damage_in(directory: Path, state: StatePayloads, progress: Progress) -> list[PayloadDamage]:
    """Reads the payloads that the state has only on disk, and returns those that are damaged or missing."""

    def on_disk() -> Iterator[Listed]:
        return (each for each in listed_in_all(state.manifest) if each[0] not in state.in_memory)

    return find_damage(REAL_FILES, directory, on_disk(), bytes_of(on_disk()), progress)


def backup_records(directory: Path, state: StatePayloads, progress: Progress) -> Iterator[list[Payload]]:
    """Yields all payloads of the state in the order of its manifest, in groups for the records of a backup.

    Raises:
        CorruptPayloads: a payload is damaged or missing.
    """
    stored, in_memory = Payloads(REAL_FILES, directory), state.in_memory
    done, total = 0, bytes_of(listed_in_all(state.manifest))
    for listed in in_groups(listed_in_all(state.manifest), BACKUP_RECORD_BYTES):
        found = stored.read([each for each in listed if each[0] not in in_memory])
        for key, _ in listed:
            if key not in in_memory and key not in found:
                raise CorruptPayloads(str(directory), 0, f"the payload of message {key} is damaged or missing")
        yield [in_memory.get(key) or Payload(key, ref, found[key]) for key, ref in listed]
        done += bytes_of(listed)
        progress(done, total)


def share_files(source: Path, target: Path, progress: Progress) -> None:
    """Durably gives the directory `target` the payload files of `source`, with any damage that they have.

    A payload file never changes, so a hard link is as good as a copy, and needs no space.

    Raises:
        DiskFull, OSError: a write failed.
    """
    sizes = {name: (source / name).stat().st_size for name in os.listdir(source) if number_of(name) is not None}
    done, total = 0, sum(sizes.values())
    for name, size in sizes.items():
        try:
            os.link(source / name, target / name)
        except OSError:
            write_atomically(REAL_FILES, target / name, partial(_copy, source / name))
        done += size
        progress(done, total)
    REAL_FILES.sync_directory(target)


def _copy(source: Path, output: File) -> None:
    with closing(REAL_FILES.open_readonly(source)) as file:
        size = file.size()
        for offset in range(0, size, BLOCK_BYTES):
            output.write(offset, _read_or_zeroes(file, offset, min(BLOCK_BYTES, size - offset)))


def _read_or_zeroes(file: File, offset: int, size: int) -> bytes:
    """Returns zeroes for bad sectors. The checksums of the payloads in them still show the damage."""
    try:
        return file.read(offset, size)
    except OSError:
        if size <= PAGE_BYTES:
            return bytes(size)
        starts = range(0, size, PAGE_BYTES)
        return b"".join(_read_or_zeroes(file, offset + at, min(PAGE_BYTES, size - at)) for at in starts)
