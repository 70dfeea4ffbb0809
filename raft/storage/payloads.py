"""Finds, adds and deletes the payload files of one data directory (see `raft/payloads/DESIGN.md`).

A payload is *used* if the manifest of the newest snapshot lists it. It is *held* if only a backup or a transfer needs
it. Both kinds are *kept*. A file is *settled* once it is certain that its other payloads are not about to be listed.
Only settled files are deleted or compacted.

One thread at a time may change this object. `read` may run concurrently on another thread.
"""

import errno
import sys
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from pathlib import Path

from ..core.admission_state import may_name_one_group
from ..core.types import Index
from ..payload_refs import LENGTH_SHIFT, Listed, Manifest, Payload, listed_in, listed_in_all, page_of
from .atomic_file import write_atomically
from .errors import CorruptPayloads, OutOfResources, UnknownFormat
from .files import Files
from .payload_file import PayloadFile, number_of, open_payload_file, write_payload_file

#: This file has the identity of the group whose keys the payload files use.
OWNER_NAME = "PAYLOAD_OWNER"
#: The payloads of a new file have at most this many bytes, unless it has only one payload.
FILE_BYTES = 16 << 20
#: A file with fewer kept bytes is *small*. Small files are merged if there are more than `SMALL_FILES_MAX`.
SMALL_FILE_BYTES = 1 << 20
SMALL_FILES_MAX = 32
#: The unused bytes may reach the kept bytes divided by this number: usually, and while disk space is scarce.
UNUSED_DIVISOR, UNUSED_SCARCE_DIVISOR = 2, 8
#: Keys that differ only in this many low bits share an entry of the index.
BUCKET_BITS = 10
_RESOURCE_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})

Place = tuple[PayloadFile, int]


class Payloads:
    def __init__(self, files: Files, directory: Path) -> None:
        """Reads the index of each payload file. Changes nothing on disk."""
        self._files = files
        self._directory = directory
        #: By number, ascending.
        self._by_number: dict[int, PayloadFile] = {}
        #: The files with a key in each bucket, newest first. `read` needs no lock, because the tuples are replaced.
        self._by_bucket: dict[int, tuple[PayloadFile, ...]] = {}
        #: Files whose index is damaged. They are kept for inspection while any payload is damaged.
        self._unreadable: list[Path] = []
        self._settled_number = 0
        #: The pages that `_mark_held` last marked. None makes it mark the payloads again.
        self._held_pages: set[bytes] | None = None
        #: The files in which a compaction has met an unreadable payload since the last `settle`.
        self._stuck: set[PayloadFile] = set()
        #: The group of the last `claim`, and whether the next new file must first record it.
        self._owner: str | None = None
        self._is_owner_due = False
        #: The highest number that a file has had since the directory was opened.
        self.last_number = 0
        #: The manifest of the snapshot at `index`.
        self.manifest: Manifest = ()
        self.index: Index = 0
        #: The total length of the used payloads, and the total size of the files.
        self.used_bytes = self.file_bytes = 0
        #: Key -> reference of each used payload that is known to be missing or damaged.
        self.damaged: dict[int, int] = {}
        #: Makes the files smaller than `FILE_BYTES`, and the compaction stricter. Any thread may set it.
        self.limit_bytes = sys.maxsize
        names = files.names(directory)
        self._had_owner_file = OWNER_NAME in names
        for name in names:
            if (number := number_of(name)) is not None:
                self.last_number = number
                try:
                    self._enter(open_payload_file(files, directory / name, number))
                except PermissionError:
                    raise
                except CorruptPayloads, UnknownFormat, OSError:
                    # A newer release would also have written a newer snapshot. So an unknown format is damage.
                    self._unreadable.append(directory / name)

    @property
    def file_bytes_max(self) -> int:
        return min(FILE_BYTES, self.limit_bytes)

    def claim(self, group_id: str) -> None:
        """Deletes all files, unless this group is known to have written them. Another group uses the same keys for
        other payloads. No snapshot may be in effect."""
        # A group of an older release may get its identity between two claims, while a snapshot needs the files.
        if self._owner is not None and may_name_one_group(self._owner, group_id):
            group_id = group_id or self._owner
        elif (self.last_number or self._had_owner_file) and not (group_id and self._is_recorded(group_id)):
            self._delete_all()
        if group_id != self._owner:
            self._owner, self._is_owner_due = group_id, True

    def _delete_all(self) -> None:
        self._delete([*self._by_number.values()])
        while self._unreadable:
            self._remove(self._unreadable.pop())
        self._remove(self._directory / OWNER_NAME)
        # This also covers the files that `free` has deleted. They must not return under the new owner.
        self._files.sync_directory(self._directory)

    def _is_recorded(self, group_id: str) -> bool:
        line = f"{group_id}\n".encode()
        try:
            with closing(self._files.open_readonly(self._directory / OWNER_NAME)) as file:
                return file.read(0, len(line)) == line
        except FileNotFoundError:
            return False

    def find(self, key: int, ref: int) -> Place | None:
        """Returns the newest file that contains the payload and the position in it, or None."""
        for file in self._by_bucket.get(key >> BUCKET_BITS, ()):
            if (position := file.position_of(key, ref)) is not None:
                return file, position
        return None

    def lacking(self, listed: Iterable[Listed]) -> list[Listed]:
        """Returns the payloads that no file contains, or that are known to be damaged."""
        return [(key, ref) for key, ref in listed if key in self.damaged or self.find(key, ref) is None]

    def read(self, listed: Sequence[Listed], *, is_strict: bool = False) -> dict[int, bytes]:
        """Returns the payloads by key. Omits those that are missing, damaged or cannot be read now.

        Raises:
            OutOfResources: only with `is_strict`, for a caller that takes an omitted payload for a damaged one.
        """
        found = self._read_once(listed, is_strict)
        if len(found) < len(listed):
            # A compaction may have moved a payload and deleted its file during the first attempt.
            found |= self._read_once([each for each in listed if each[0] not in found], is_strict)
        return found

    def _read_once(self, listed: Iterable[Listed], is_strict: bool = False) -> dict[int, bytes]:
        wanted: dict[PayloadFile, list[int]] = {}
        for key, ref in listed:
            if (place := self.find(key, ref)) is not None:
                wanted.setdefault(place[0], []).append(place[1])
        found = {}
        for file, positions in wanted.items():
            positions.sort()
            try:
                with closing(self._files.open_readonly(file.path)) as opened:
                    for position, data in zip(positions, file.read(opened, positions), strict=True):
                        if data is not None:
                            found[file.keys[position]] = data
            except OSError as error:
                if is_strict:
                    _check_resources(error)
        return found

    def check(self, listed: Sequence[Listed], *, is_strict: bool = False) -> dict[int, bytes]:
        """Works like `read`, and updates `damaged`."""
        found = self._read_once(listed, is_strict)
        for key, ref in listed:
            if key in found:
                self.damaged.pop(key, None)
            elif self._is_used(key, ref):
                self.damaged[key] = ref
        return found

    def next_used_file(self, after: int) -> PayloadFile | None:
        """Returns the first file that has a used payload and a number above `after`, or None."""
        return next((file for file in self._by_number.values() if file.number > after and file.used_bytes), None)

    def maybe_replace(self, file: PayloadFile) -> bool:
        """Moves the payloads of a file to a new one if its index on disk is damaged, and then returns True. The index
        in memory still finds them, but a restart would lose them all. Raises OutOfResources, or like `add`."""
        try:
            open_payload_file(self._files, file.path, file.number)
        except (CorruptPayloads, UnknownFormat, OSError) as error:
            _check_resources(error)
            number = self.last_number
            # Unused payloads move too, because a hold or a snapshot in progress may need them.
            self._move([each for each in file.listed() if (place := self.find(*each)) and place[0] is file])
            return self.last_number > number
        return False

    def add(self, payloads: Iterable[Payload]) -> None:
        """Durably writes the payloads to one new file, except those that are safe on disk already.

        Raises:
            DiskFull: nothing was written.
            OSError: the disk has failed and must not be used any more.
        """
        self._write([each for each in payloads if not self._is_safe(each.key, each.ref)])

    def use(self, index: Index, manifest: Manifest) -> None:
        """Records that the snapshot at `index` is durably in effect. Ignores a snapshot that is outdated."""
        if index > self.index:
            self._use(index, manifest)

    def keep_only(self, manifest: Manifest) -> None:
        """Stops using the payloads that `manifest` does not list. It must belong to a later, committed snapshot."""
        listed = {key for key, _ in listed_in_all(manifest)}
        pages = ([each for each in listed_in(page) if each[0] in listed] for page in self.manifest)
        self._use(self.index, [page_of(page) for page in pages if page])

    def _use(self, index: Index, manifest: Manifest) -> None:
        before, after = set(self.manifest), set(manifest)
        damaged, used_bytes = self.damaged.copy(), self.used_bytes
        for key, ref in listed_in_all(page for page in self.manifest if page not in after):
            self._set_used(key, ref, False)
            damaged.pop(key, None)
            used_bytes -= ref >> LENGTH_SHIFT
        for key, ref in listed_in_all(page for page in manifest if page not in before):
            if not self._set_used(key, ref, True) or key in self.damaged:
                damaged[key] = ref
            used_bytes += ref >> LENGTH_SHIFT
        self.index, self.manifest, self.damaged, self.used_bytes = index, manifest, damaged, used_bytes
        self._held_pages = None

    def settle(self) -> None:
        """Declares that this node is taking no snapshot that needs an unused payload of the existing files."""
        self._settled_number = self.last_number
        self._held_pages = None
        self._stuck.clear()

    def free(self, held: Manifest = ()) -> bool:
        """Deletes the files without kept payloads, and compacts some files into one. `held` has the pages that
        backups and transfers need. Returns True if another call may free more. Raises like `add`."""
        self._mark_held(set(held).difference(self.manifest))
        files = [file for number, file in self._by_number.items() if number <= self._settled_number]
        self._delete([file for file in files if not file.kept_bytes])
        while self._unreadable and not self.damaged:
            self._remove(self._unreadable.pop())
        spared = {place[0] for each in self.damaged.items() if (place := self.find(*each)) is not None}
        spared |= self._stuck
        chosen = _to_compact([file for file in files if file.kept_bytes and file not in spared], self.file_bytes_max)
        self._move([each for file in chosen for each in file.listed_kept()])
        self._delete([file for file in chosen if not file.kept_bytes])
        self._stuck.update([file for file in chosen if file.kept_bytes])
        return bool(chosen)

    def _mark_held(self, pages: set[bytes]) -> None:
        if pages == self._held_pages:
            return
        self._held_pages = pages
        for file in self._by_number.values():
            file.clear_held()
        for key, ref in listed_in_all(pages):
            if (place := self.find(key, ref)) is not None and not place[0].used[place[1]]:
                place[0].set_held(place[1], True)

    def _move(self, listed: Sequence[Listed]) -> None:
        """Copies the readable payloads to a new file."""
        found = self.check(listed)
        self._write([Payload(key, ref, found[key]) for key, ref in listed if key in found])

    def _is_used(self, key: int, ref: int) -> bool:
        place = self.find(key, ref)
        return place is not None and bool(place[0].used[place[1]])

    def _is_safe(self, key: int, ref: int) -> bool:
        """Returns True if the payload is intact as far as is known, and `free` cannot delete it now."""
        place = self.find(key, ref)
        if place is None or key in self.damaged:
            return False
        return place[0].number > self._settled_number or bool(place[0].used[place[1]])

    def _set_used(self, key: int, ref: int, is_used: bool) -> bool:
        """Returns False if no file contains the payload."""
        place = self.find(key, ref)
        if place is not None:
            place[0].set_used(place[1], is_used)
        return place is not None

    def _write(self, payloads: Sequence[Payload]) -> None:
        if not payloads:
            return
        if self._is_owner_due:
            line = f"{self._owner}\n".encode()
            write_atomically(self._files, self._directory / OWNER_NAME, lambda file: file.write(0, line))
            self._is_owner_due = False
        self.last_number += 1
        file = write_payload_file(self._files, self._directory, self.last_number, payloads)
        for position, (key, ref) in enumerate(file.listed()):
            older = self.find(key, ref)
            if self.damaged.pop(key, None) is not None or (older is not None and older[0].used[older[1]]):
                file.set_used(position, True)
            if older is not None:
                older[0].set_used(older[1], False)
                older[0].set_held(older[1], False)
        self._enter(file)

    def _enter(self, file: PayloadFile) -> None:
        self._by_number[file.number] = file
        self.file_bytes += file.size
        for bucket in _buckets(file):
            self._by_bucket[bucket] = (file, *self._by_bucket.get(bucket, ()))

    def _delete(self, files: Iterable[PayloadFile]) -> None:
        for file in files:
            del self._by_number[file.number]
            self.file_bytes -= file.size
            for bucket in _buckets(file):
                if others := tuple(each for each in self._by_bucket[bucket] if each is not file):
                    self._by_bucket[bucket] = others
                else:
                    del self._by_bucket[bucket]
            self._remove(file.path)

    def _remove(self, path: Path) -> None:
        # The directory needs no sync. A file that returns after a power loss is unused, and is deleted again.
        with suppress(FileNotFoundError):
            self._files.remove(path)


def _check_resources(error: Exception) -> None:
    """Raises OutOfResources if `error` was caused by a limit of the process or the system, and not by the file."""
    if isinstance(error, OSError) and error.errno in _RESOURCE_ERRNOS:
        raise OutOfResources(str(error)) from error


def _buckets(file: PayloadFile) -> set[int]:
    return {key >> BUCKET_BITS for key in file.keys}


def _to_compact(files: Sequence[PayloadFile], file_bytes: int) -> list[PayloadFile]:
    """Returns the files whose kept payloads should form one new file, or none."""
    used, held = sum([file.used_bytes for file in files]), sum([file.held_bytes for file in files])
    allowed = max(used, held) // (UNUSED_SCARCE_DIVISOR if file_bytes < FILE_BYTES else UNUSED_DIVISOR)
    if sum([file.unused_bytes for file in files]) > allowed + file_bytes:
        # At least one file exceeds its share of `allowed`. So the divisor bounds the bytes that a compaction
        # writes for each byte that it frees. The bound doubles while payloads are held.
        candidates = [file for file in files if file.unused_bytes * (used + held) >= file.kept_bytes * allowed]
        candidates.sort(key=lambda file: file.kept_bytes / file.size)
    else:
        candidates = [file for file in files if file.kept_bytes < min(SMALL_FILE_BYTES, file_bytes // 2)]
        if len(candidates) <= SMALL_FILES_MAX:
            return []
    chosen: list[PayloadFile] = []
    size = 0
    for file in candidates:
        size += file.kept_bytes
        if chosen and size > file_bytes:
            break
        chosen.append(file)
    return chosen
