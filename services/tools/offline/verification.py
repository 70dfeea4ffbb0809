"""Verifies a group's directory, including its payloads, for `mufakat wal verify`. A node may run on it meanwhile."""

from dataclasses import replace
from pathlib import Path

from mufakat_server.raft.payload_refs import bytes_of, listed_in_all
from mufakat_server.raft.storage import CorruptStorage, Recovered, UnknownFormat
from mufakat_server.raft.storage.checking import PayloadDamage, Progress, find_damage, read_beside_node
from mufakat_server.raft.storage.dump import Verification, verify
from mufakat_server.raft.storage.files import REAL_FILES
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services.queue import GROUP


def verify_with_payloads(directory: Path, progress: Progress) -> Verification:
    """Works like `verify`, and also reads each payload that the snapshot in effect lists."""
    verification = verify(directory)
    manifest = verification.manifest
    if not manifest:
        return verification
    damage = find_damage(REAL_FILES, directory, listed_in_all(manifest), bytes_of(listed_in_all(manifest)), progress)
    if not damage:
        return verification
    try:
        needed = read_beside_node(REAL_FILES, directory, lambda: _still_needed(read_directory(directory), damage))
    except (CorruptStorage, UnknownFormat) as error:
        return replace(verification, found=error)
    return replace(verification, damage=tuple(needed))


def _still_needed(found: Recovered, damage: list[PayloadDamage]) -> list[PayloadDamage]:
    """Omits the payloads that a node has freed, because a newer snapshot does not list them."""
    keys = {each.key for each in damage}
    listed = {key for key, _ in listed_in_all(found.manifest()) if key in keys}
    if listed and found.damaged_snapshot:
        # The newer snapshot is unreadable, so only a replay shows which messages it no longer had.
        # Imported lazily: the services are slow to import.
        from .disks import load_disk

        owner = load_disk(found, GROUP).machine.payloads
        listed = {key for key in listed if owner is not None and owner.get(key) is not None}
    return [each for each in damage if each.key in listed]
