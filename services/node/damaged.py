"""Describes a Raft group that this node does not serve because its stored data is damaged.

This damage is worse than the torn last write of a power failure: the node may have lost acknowledged entries or a
vote. It must not vote, lead or serve in that group until an operator runs `mufakat repair`. The process keeps
serving its other groups, and `/readyz` reports the damaged file with advice.
"""

from dataclasses import dataclass
from pathlib import Path

from mufakat_server.raft.storage import CorruptStorage, UnknownFormat

#: `open_storage` raises these errors for damaged data and for data from a newer release.
DAMAGE_ERRORS = (CorruptStorage, UnknownFormat)


@dataclass(frozen=True, slots=True)
class DamagedGroup:
    group: str
    directory: Path
    #: Describes the damage and names the file.
    problem: str
    advice: str

    @classmethod
    def of(cls, group: str, node_id: str, directory: Path, error: CorruptStorage | UnknownFormat) -> "DamagedGroup":
        if isinstance(error, UnknownFormat):
            advice = "start the version that wrote it, or a newer one"
        else:
            advice = (
                f"`mufakat repair {node_id}` puts the damaged files aside and lets the node join the group again; "
                "as long as a majority of the group runs, nothing is lost"
            )
        return cls(group, directory, str(error), advice)

    def __str__(self) -> str:
        return f"this node takes no part: {self.problem}; {self.advice}"
