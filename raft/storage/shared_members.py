"""Reads and writes the list of a group's members in a folder that all nodes share, as `id=host:port,...`.

The list is outside the data directories. So a node that has lost its disk still knows who may have the data.
"""

from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from ..core.types import NodeId
from .files import Files
from .incarnation import write_line


def load_members(path: Path, *, files: Files) -> dict[NodeId, str]:
    """Returns the addresses by node id, or no members if the file does not exist. Raises OSError."""
    try:
        with closing(files.open_readonly(path)) as file:
            text = file.read(0, file.size()).decode("utf-8-sig", "replace")
    except FileNotFoundError:
        return {}
    pairs = (member.partition("=") for member in text.replace(",", " ").split())
    return {id: address for id, _, address in pairs if address}


def save_members(path: Path, members: Mapping[NodeId, str], *, files: Files) -> None:
    """Stores the list durably. Raises OSError."""
    write_line(files, path, ",".join(f"{id}={address}" for id, address in members.items()))
