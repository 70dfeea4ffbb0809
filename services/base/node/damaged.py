"""Describes a Raft group that this node does not serve, because its stored data is damaged or too new.

An incomplete last write after a power failure does not count as damage. With damaged data, the node may have lost
acknowledged entries or a vote. It must not vote, lead or serve in that group until an operator runs `mufakat repair`.
Data that is too new is intact and must not be repaired: the node needs a newer release. In both cases the process
keeps serving its other groups, and `/readyz` reports the problem with advice.

The file RELEASE in the data directory records the highest log version (log format) that was ever supported there,
and the release that supported it. After a downgrade, the node reads the file to tell the operator what to install.
"""

import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from mufakat_server.raft.storage import CorruptStorage, UnknownFormat
from mufakat_server.raft.storage.files import REAL_FILES, Files
from mufakat_server.raft.storage.incarnation import read_line, write_line
from mufakat_server.services.base.replicated.versions import UnknownVersion

RELEASE_NAME = "RELEASE"
_RELEASE = re.compile(rb"[0-9]{1,6} [!-~]{1,56}")


@dataclass(frozen=True, slots=True)
class DamagedGroup:
    group: str
    directory: Path
    #: Describes the problem and names the file.
    problem: str
    advice: str
    #: The release that can read the data, as a phrase that follows "install". Empty if the data is damaged.
    needs: str = ""

    @classmethod
    def of(
        cls, group: str, node_id: str, directory: Path, error: CorruptStorage | UnknownFormat, *, files: Files
    ) -> DamagedGroup:
        if isinstance(error, UnknownFormat):
            needs = needed_release(directory.parent, error.__cause__ or error, files)
            return cls(group, directory, str(error), f"the data needs no repair: install {needs}", needs)
        advice = (
            f"`mufakat repair {node_id}` moves the damaged files aside and lets the node rejoin the group; no data "
            "is lost if a majority of the group is running"
        )
        return cls(group, directory, str(error), advice)

    @property
    def is_too_new(self) -> bool:
        return bool(self.needs)

    @property
    def fault(self) -> str:
        """What is wrong with the data, as a phrase that follows "the data is"."""
        return "from a newer release" if self.is_too_new else "damaged"

    def __str__(self) -> str:
        return f"this node does not serve the group: {self.problem}; {self.advice}"


def note_release(data_dir: Path, known: int, release: str) -> None:
    """Writes the file RELEASE, unless it already has a higher log version than `known`."""
    line = f"{known} {release}"
    noted = _noted_release(data_dir, REAL_FILES)
    if noted[0] <= known and noted != (known, release) and _RELEASE.fullmatch(line.encode()):
        # The file only improves a message, so a full disk must not prevent the start.
        with suppress(OSError):
            write_line(REAL_FILES, data_dir / RELEASE_NAME, line)


def _noted_release(data_dir: Path, files: Files) -> tuple[int, str]:
    try:
        known, _, release = read_line(files, data_dir / RELEASE_NAME, _RELEASE).partition(" ")
    except CorruptStorage, OSError:
        return 0, ""
    return int(known or 0), release


def needed_release(data_dir: Path, cause: BaseException, files: Files = REAL_FILES) -> str:
    """Names the release that can read data that is too new, as a phrase that follows "install"."""
    if not isinstance(cause, UnknownVersion):
        return "the release that wrote the data, or a newer one"
    known, release = _noted_release(data_dir, files)
    if known >= cause.version:
        return f"release {release} or a newer one"
    return f"a release that supports log version {cause.version}"
