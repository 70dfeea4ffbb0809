"""Builds the data directory of a queue whose payloads are on disk, as a stopped node would leave it."""

from contextlib import closing
from pathlib import Path
from random import Random

from mufakat_server.raft.core.membership import encode_configuration
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, EntryKind, HardState, SnapshotMeta
from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.raft.storage import Storage, open_storage
from mufakat_server.raft.storage.payloads import Payloads
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import PAYLOAD_FILES_SINCE, RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Enqueue
from mufakat_server.services.tools.offline.disks import load_disk
from mufakat_server.services.tools.offline.payloads import payloads_of
from tests.services.disks import MEMBERS, TERM, applied

PAYLOADS_PER_FILE = 4


def payload(message_id: int, size: int = 600) -> bytes:
    return b'"' + (b"<%06d>" % message_id) * (size // 8) + b'"'


def sent(ids, size: int = 600) -> dict[int, bytes]:
    return {each: payload(each, size) for each in ids}


class QueueDisk:
    """Writes a log and its snapshots. The message ids begin with 1."""

    def __init__(self, directory: Path, version: int = PAYLOAD_FILES_SINCE) -> None:
        self.directory = directory
        self.entries: list[Entry] = []
        self._sent = 0
        self._write(EntryKind.CONFIGURATION, [encode_configuration(MEMBERS)])
        self.run(RaiseVersion(version))

    def _open(self) -> closing[Storage]:
        return closing(open_storage(self.directory, random=Random(1))[0])

    def _write(self, kind: EntryKind, bodies: list[bytes]) -> None:
        added = [Entry(index, TERM, 1_000, kind, data) for index, data in enumerate(bodies, len(self.entries) + 1)]
        self.entries += added
        with self._open() as storage:
            storage.write([Persist(HardState(TERM), tuple(added))])

    def run(self, *commands) -> QueueDisk:
        self._write(EntryKind.COMMAND, [encode_command(each) for each in commands])
        return self

    def send(self, count: int, size: int = 600) -> QueueDisk:
        ids = range(self._sent + 1, self._sent + count + 1)
        self._sent += count
        return self.run(*(Enqueue("q", payload(each, size)) for each in ids))

    def snapshot(self, *, is_finished: bool = True) -> QueueDisk:
        """Takes a snapshot and frees the unused files. An unfinished snapshot writes only its payload files."""
        machine = applied("queue", self.entries)
        meta, state = SnapshotMeta(len(self.entries), TERM, 1_000, MEMBERS), payloads_of(machine)
        large = [*state.in_memory.values()]
        with self._open() as storage:
            for first in range(0, len(large), PAYLOADS_PER_FILE):
                storage.payloads.add(large[first : first + PAYLOADS_PER_FILE])
            if is_finished:
                storage.save_snapshot(meta, machine.snapshot(), state.manifest)
                storage.mark_snapshot(meta)
                storage.payloads.use(meta.index, state.manifest)
                storage.payloads.settle()
                storage.payloads.free()
        return self


def payload_files(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.payloads"))


def damage_payload(directory: Path, message_id: int) -> Path:
    """Changes one byte of the payload, and returns the path of its file."""
    mark = b"<%06d>" % message_id
    path = next(each for each in reversed(payload_files(directory)) if mark in each.read_bytes())
    with open(path, "r+b") as file:
        file.seek(file.read().index(mark))
        file.write(b"?")
    return path


def stored_in(directory: Path) -> dict[int, bytes | None]:
    """Returns the payload of each message in the directory, or None if it is damaged."""
    found = read_directory(directory)
    messages = {key: each.payload for key, each in load_disk(found, "queue").machine.inner.store.messages.items()}
    refs = [(key, int(each)) for key, each in messages.items() if type(each) is PayloadRef]
    on_disk = Payloads(found.files, directory).read(refs)
    return {key: on_disk.get(key) if type(each) is PayloadRef else each for key, each in messages.items()}
