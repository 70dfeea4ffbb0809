"""Gives a cluster that has no configured id a random id, through a file that all its nodes share.

Compose cannot generate a value, so the first node that starts creates the file. The nodes only report this id to
clients. They neither store it with their data nor compare it, so a lost file cannot stop a group.
"""

import os
from contextlib import suppress
from pathlib import Path

from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.common.settings.parsers import parse_cluster_id
from mufakat_server.common.telemetry.logs import get_logger

logger = get_logger("services.shared_cluster_id")


def share_cluster_id(path: Path, known: str) -> str:
    """Returns the id in the file, which is created if necessary. Returns "" if the file is unusable.

    A `known` id, from the node's settings or data, replaces the content. A node that has lost its data then reports
    the same id as the others.
    """
    try:
        found = _read(path)
        if not found or (known and known != found):
            new = SYSTEM_RANDOM.randbytes(8).hex()
            _write(path, path.with_name(f"{path.name}.{new}"), known or new, replaces=bool(known))
        return parse_cluster_id(_read(path))
    except (OSError, ValueError) as error:
        logger.warning("cannot use the file of the cluster id", path=str(path), error=str(error))
        return ""


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8-sig").strip()
    except FileNotFoundError:
        return ""


def _write(path: Path, temporary: Path, id: str, *, replaces: bool) -> None:
    try:
        with temporary.open("w", encoding="ascii") as file:
            file.write(f"{id}\n")
            file.flush()
            os.fsync(file.fileno())
        # Unlike a rename, a link fails if another node has just created the file.
        with suppress(FileExistsError):
            (os.replace if replaces else os.link)(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
