"""Gives the nodes of a plain `docker compose up` a random cluster secret, through a file in their shared volume.

Compose cannot generate a value, so the first node that starts creates the file. No node ever replaces it.
"""

import os
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile

from ..randomness import SYSTEM_RANDOM
from .config import CLUSTER_SECRET_LENGTH_MIN, SettingsError


def shared_secret(path: Path) -> str:
    """Returns the secret in the file, which is created if necessary. Raises SettingsError."""
    try:
        if not path.exists():
            _create(path)
        secret = path.read_text(encoding="ascii", errors="replace").strip()
    except OSError as error:
        raise SettingsError(
            "MUFAKAT_CLUSTER_SECRET",
            f"is not set, and {path} cannot be used: {error.strerror}. Let the node write to that folder, or set the "
            "secret on all nodes",
        ) from error
    if len(secret) < CLUSTER_SECRET_LENGTH_MIN or not (secret.isascii() and secret.isprintable()):
        raise SettingsError(
            "MUFAKAT_CLUSTER_SECRET", f"is not set, and {path} is damaged. Delete that file, and restart all nodes"
        )
    return secret


def _create(path: Path) -> None:
    # Only the owner can read a temporary file, and the link keeps that mode.
    with NamedTemporaryFile("w", encoding="ascii", dir=path.parent, prefix=f"{path.name}.") as file:
        file.write(f"{SYSTEM_RANDOM.randbytes(32).hex()}\n")
        file.flush()
        os.fsync(file.fileno())
        # Unlike a rename, a link fails if another node has just created the file.
        with suppress(FileExistsError):
            os.link(file.name, path)
