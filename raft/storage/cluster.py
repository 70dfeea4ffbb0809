"""Reads and writes the file CLUSTER, which stores the cluster id at the top of a node's data directory.

Two clusters can have the same node names, ports and secret, so only the cluster id distinguishes them. A node
stores the first id that it gets from its settings or from a peer. The file never changes after that, and a node
that is configured with a different id refuses to start.
"""

import re
from pathlib import Path

from mufakat_server.common.settings.parsers import CLUSTER_ID_LENGTH_MAX

from .errors import CorruptStorage, WrongCluster
from .files import REAL_FILES, Files
from .incarnation import read_line, write_line

CLUSTER_NAME = "CLUSTER"
_ID = re.compile(rb"[A-Za-z0-9._-]{1,%d}" % CLUSTER_ID_LENGTH_MAX)


def check_cluster(directory: Path, configured: str, *, files: Files = REAL_FILES) -> tuple[str, str]:
    """Returns `(cluster id to use, cluster id stored in the directory)`. Either may be empty. Writes nothing.

    Args:
        configured: the cluster id from the settings, or an empty string.

    Raises:
        WrongCluster: the stored id differs from `configured`, or the file is invalid.
    """
    path = directory / CLUSTER_NAME
    try:
        stored = read_line(files, path, _ID)
    except FileNotFoundError:
        stored = ""
    except CorruptStorage as error:
        raise WrongCluster(
            f"{path} does not contain a valid cluster id",
            "write the cluster id into the file; `/status` of the other nodes shows the id",
        ) from error
    if stored and configured and stored != configured:
        raise WrongCluster(
            f"the data in {directory} belongs to cluster {stored}, but MUFAKAT_CLUSTER_ID is {configured}",
            f"set MUFAKAT_CLUSTER_ID to {stored} or unset it, or choose another directory with MUFAKAT_DATA_DIR",
        )
    return stored or configured, stored


def load_cluster_id(directory: Path) -> str:
    """Returns the stored cluster id, or an empty string if the file is missing or unreadable."""
    try:
        return read_line(REAL_FILES, directory / CLUSTER_NAME, _ID)
    except CorruptStorage, OSError:
        return ""


def save_cluster_id(directory: Path, id: str, *, files: Files = REAL_FILES) -> None:
    """Stores the cluster id durably. The directory must exist. Raises OSError."""
    write_line(files, directory / CLUSTER_NAME, id)
