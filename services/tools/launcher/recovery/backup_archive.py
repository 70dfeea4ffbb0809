"""Writes and reads backups of several groups in one file.

An *archive* is a ZIP file without compression. It has one member `GROUP.backup` per group, in the format of
`raft.storage.backup`. So `unzip` gives a valid backup of each group. The index of a ZIP file is at its end,
so an archive can be written to a pipe, and a truncated archive is invalid.
"""

import struct
import time
import zipfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import BinaryIO

from mufakat_server.raft.storage import CorruptSnapshot
from mufakat_server.raft.storage.backup import Backup, verify_backup

from ..printing import showing

ARCHIVE_MAGIC = b"PK\x03\x04"

_SUFFIX = ".backup"
#: The signature of a member's header, and the lengths of the name and of the extra field that precede its data.
_MEMBER_HEADER = struct.Struct("<4s22xHH")


def write_archive(output: BinaryIO, groups: Mapping[str, Iterable[bytes]]) -> None:
    archive = zipfile.ZipFile(output, "w")
    try:
        for group, pieces in groups.items():
            with archive.open(zipfile.ZipInfo(group + _SUFFIX, time.gmtime()[:6]), "w", force_zip64=True) as member:
                member.writelines(pieces)
    except BaseException:
        # Otherwise the garbage collector would write the index, and the archive would look complete.
        archive.fp = None
        raise
    archive.close()


def verify_all(file: Path) -> list[Backup]:
    """Verifies an archive, or the backup of one group.

    Raises:
        StorageError, OSError: the file is damaged, too new or unreadable.
    """
    spans = member_spans(file)
    backups = []
    for name, span in spans.items() if spans else [("", None)]:
        with showing(f"Verifying {name or 'the backup'}") as progress:
            backups.append(verify_backup(file, progress, span))
        if span is not None and name != backups[-1].head.group + _SUFFIX:
            raise CorruptSnapshot(str(file), span.start, f"{name!r} has the group {backups[-1].head.group!r}")
    return backups


def read_part(backup: Backup, offset: int, size: int) -> bytes:
    """Returns up to `size` bytes of one group's backup."""
    span = backup.span[offset : offset + size]
    with open(backup.path, "rb") as file:
        file.seek(span.start)
        return file.read(len(span))


def member_spans(path: Path) -> dict[str, range]:
    """Returns the position of each member's data. The result is empty if the file is no archive."""
    with open(path, "rb") as file:
        if file.read(len(ARCHIVE_MAGIC)) != ARCHIVE_MAGIC:
            return {}
        spans = {}
        try:
            archive = zipfile.ZipFile(file)
            for member in archive.infolist():
                if member.compress_type != zipfile.ZIP_STORED:
                    raise CorruptSnapshot(str(path), member.header_offset, "the archive is compressed; unzip it")
                # Damage can make the offset negative. The verification of the member then fails.
                file.seek(max(0, member.header_offset))
                _, name_bytes, extra_bytes = _MEMBER_HEADER.unpack(file.read(_MEMBER_HEADER.size))
                start = file.tell() + name_bytes + extra_bytes
                spans[member.filename] = range(start, start + member.file_size)
        except (zipfile.BadZipFile, NotImplementedError, ValueError, OverflowError, struct.error) as error:
            # `zipfile` raises NotImplementedError if damage has changed a member's version number.
            raise CorruptSnapshot(str(path), 0, f"the archive is incomplete or damaged ({error})") from error
    # The index has no checksum. A wrong length makes the rest of it look like a comment, which would hide members.
    if not spans or any(member.comment or b"PK\x01\x02" in member.extra for member in archive.infolist()):
        raise CorruptSnapshot(str(path), 0, "the index of the archive is damaged")
    return spans
