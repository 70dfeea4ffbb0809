"""Finds damaged payloads in a data directory, without changing it. A node may run on the directory meanwhile."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from ..payload_refs import Listed, bytes_of, in_groups
from . import payloads
from .errors import CorruptStorage
from .files import Files
from .payloads import Payloads

#: Receives the number of bytes that are done, and the total number.
Progress = Callable[[int, int], None]

#: A failed read is repeated if a running node has deleted a file during it, up to this many attempts in total.
ATTEMPTS_MAX = 5
#: Number of message ids that a description of damage names.
IDS_SHOWN_MAX = 10


def no_progress(done: int, total: int) -> None:
    """A `Progress` that shows nothing."""


@dataclass(frozen=True, slots=True)
class PayloadDamage:
    """A payload that cannot be read."""

    key: int
    ref: int
    #: The name of the file with the damaged bytes. Empty if no readable file lists the payload.
    file: str


def describe_damage(damage: Sequence[PayloadDamage]) -> list[str]:
    """Returns one line for each file, with the number of its damaged payloads and their first message ids."""
    counts = Counter(each.file for each in damage)
    shown: dict[str, list[str]] = {file: [] for file in counts}
    for each in damage:
        if len(shown[each.file]) < IDS_SHOWN_MAX:
            shown[each.file].append(str(each.key))
    lines = []
    for file, count in sorted(counts.items()):
        subject = "1 payload is" if count == 1 else f"{count} payloads are"
        problem = f"damaged in {file}" if file else "missing, because a file is missing, truncated or unreadable"
        more = ", ..." if count > IDS_SHOWN_MAX else ""
        lines.append(f"{subject} {problem} (message ids: {', '.join(shown[file])}{more})")
    return lines


def find_damage(
    files: Files, directory: Path, listed: Iterable[Listed], total: int, progress: Progress
) -> list[PayloadDamage]:
    """Reads the payloads, which have `total` bytes, and returns those that are damaged or missing.

    The result can include payloads that a running node has freed, so compare it with a later manifest.
    """
    damage: list[PayloadDamage] = []
    for _ in range(ATTEMPTS_MAX):
        names = files.names(directory)
        damage = _unreadable(Payloads(files, directory), listed, total, progress)
        if not damage or not _lost_a_file(files, directory, names):
            break
        # A compaction may have moved these payloads to a new file.
        listed = [(each.key, each.ref) for each in damage]
        total = bytes_of(listed)
    return damage


def _unreadable(stored: Payloads, listed: Iterable[Listed], total: int, progress: Progress) -> list[PayloadDamage]:
    damage, done = [], 0
    for group in in_groups(listed, payloads.FILE_BYTES):
        found = stored.read(group)
        for key, ref in group:
            if key not in found:
                place = stored.find(key, ref)
                damage.append(PayloadDamage(key, ref, "" if place is None else place[0].path.name))
        done += bytes_of(group)
        progress(done, total)
    return damage


def read_beside_node[Result](files: Files, directory: Path, read: Callable[[], Result]) -> Result:
    """Returns `read()`. Repeats the call if it failed while a running node deleted a file of the directory."""
    for _ in range(ATTEMPTS_MAX - 1):
        names = files.names(directory)
        try:
            return read()
        except FileNotFoundError, CorruptStorage:
            if not _lost_a_file(files, directory, names):
                raise
    return read()


def _lost_a_file(files: Files, directory: Path, names: Iterable[str]) -> bool:
    return not set(files.names(directory)).issuperset(names)
