"""Opens the FILE argument of `restore` and `verify-backup`, and recognizes backups that a program has changed."""

import gzip
import shutil
import sys
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO

from mufakat_cli.text import decode_text
from mufakat_server.raft.storage.record import BACKUP_MAGIC

from ..errors import ClusterError, UsageError, reason
from .backup_archive import ARCHIVE_MAGIC
from .backup_folder import newest_in
from .temporary_files import known_as, temporary_folder

#: The FILE argument for standard input or output.
STANDARD_STREAM = "-"
#: The format of a file is recognized from this many bytes at its start.
SAMPLE_BYTES_MAX = 4_096
#: A shorter piece of a backup may be valid text by chance.
TEXT_BYTES_MIN = 128

_GZIP_MAGIC = b"\x1f\x8b"
_OTHER_COMPRESSORS = {"bzip2": b"BZh", "xz": b"\xfd7zXZ", "zstd": b"\x28\xb5\x2f\xfd"}


@contextmanager
def readable(name: str) -> Iterator[Path]:
    """Yields a file, the newest archive of a folder, or a copy of standard input. Decompresses gzip into a copy."""
    path = Path(name)
    with ExitStack() as stack:
        if name == STANDARD_STREAM:
            if sys.stdin is None or sys.stdin.isatty():
                raise UsageError("`-` reads the backup from standard input, but that is a terminal or closed.")
            path = _temporary_copy(stack, sys.stdin.buffer, "standard-input")
        elif path.is_dir():
            path = newest_in(path)
        elif not path.exists():
            raise UsageError(f"The file {name} does not exist.")
        shown = "standard input" if name == STANDARD_STREAM else str(path)
        if path.is_file() and _sample(path).startswith(_GZIP_MAGIC):
            with gzip.open(path) as content:
                path = _temporary_copy(stack, content, path.stem)
        stack.enter_context(known_as(path, shown))
        try:
            yield path
        except ClusterError as error:
            if str(path) == shown:
                raise
            # The user does not know the temporary copy.
            raise type(error)(error.message.replace(str(path), shown)) from error


def _temporary_copy(stack: ExitStack, source: BinaryIO | gzip.GzipFile, name: str) -> Path:
    try:
        path = stack.enter_context(temporary_folder()) / name
        with open(path, "wb") as copy:
            shutil.copyfileobj(source, copy)
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise ClusterError(f"The backup cannot be used: its gzip data is incomplete or damaged ({error}).") from error
    except OSError as error:
        raise ClusterError(
            f"The backup cannot be copied to a temporary folder: {reason(error)}. TMPDIR chooses that folder."
        ) from error
    return path


def explain_damage(file: Path) -> str | None:
    """Returns the cause and the remedy if another program has made a backup invalid."""
    sample, magics = _sample(file), (ARCHIVE_MAGIC, BACKUP_MAGIC)
    if not sample:
        return f"{file} is empty. The command that wrote it may have failed."
    for program, magic in _OTHER_COMPRESSORS.items():
        if sample.startswith(magic):
            return f"{file} is compressed with {program}. Decompress it first."
    text = _as_text(sample)
    if len(text) >= TEXT_BYTES_MIN and text.startswith((*magics, _GZIP_MAGIC[:1])):
        return (
            f"{file} was re-encoded as text, which destroys binary data. PowerShell does that with `2>&1`, `*>` and "
            "cmdlets such as Out-File, and before 7.4 with every `>` and `|`. "
            "Give `mufakat backup` and `mufakat restore` a file name instead of `-`, or redirect in cmd.exe."
        )
    if offset := min((sample.index(magic) for magic in magics if magic in sample), default=0):
        return f"{file} has {offset} other bytes before the backup, such as a message from `2>&1` or a tar header."
    return None


def _as_text(sample: bytes) -> bytes:
    """Returns the sample in UTF-8 without a byte order mark. The result is empty for binary data."""
    try:
        return decode_text(sample, is_complete=False).encode()
    except UnicodeError:
        return b""


def _sample(file: Path) -> bytes:
    with open(file, "rb") as content:
        return content.read(SAMPLE_BYTES_MAX)
