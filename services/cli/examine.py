"""Checks a data directory for `mufakat doctor --data-dir`. The check is read-only, so the node may be running."""

import shutil
from pathlib import Path

from mufakat_cli.findings.finding import Finding
from mufakat_cli.findings.health import DISK_FREE_BYTES, DISK_FREE_FRACTION
from mufakat_cli.output import in_bytes
from mufakat_server.raft.storage import Recovered, UnknownFormat
from mufakat_server.raft.storage.dump import Verification, verify
from mufakat_server.services.base.node.damaged import needed_release
from mufakat_server.services.base.replicated.versions import KNOWN, UnknownVersion, check_entries, check_snapshot
from mufakat_server.services.tools.launcher.recovery.data_folders import found_in, quoted, reading_under


def examine(directory: Path) -> list[Finding]:
    """Returns the problems of a node's data directory, or of one Raft group's folder in it."""
    with reading_under(directory):
        found = found_in(directory)
        verifications = [verify(each) for each in found.groups]
        too_new = {each.directory: error for each in verifications if (error := _too_new(each))}
        disk = shutil.disk_usage(directory)
    findings = []
    for each in verifications:
        if error := too_new.get(each.directory):
            advice = f"The data needs no repair. Install {needed_release(each.directory.absolute().parent, error)}."
            findings.append(Finding(f"{each.directory} was written by a newer release: {error}.", advice))
        elif each.problem is not None:
            advice = (
                "If a majority of the nodes is running, `mufakat repair NODE` copies the data from them. If the "
                "other disks are lost, use `mufakat recover`, or `mufakat restore` with a backup."
            )
            findings.append(Finding(f"{each.directory} is damaged: {each.problem}.", advice))
    if disk.free < min(DISK_FREE_FRACTION * disk.total, DISK_FREE_BYTES):
        old = f" Old folders that you may no longer need: {quoted(found.unused)}." if found.unused else ""
        what = f"The disk is nearly full: {in_bytes(disk.free)} are left."
        findings.append(Finding(what, f"Free some space.{old}"))
    return findings


def _too_new(verification: Verification) -> UnknownFormat | UnknownVersion | None:
    """Returns the error that shows that a newer release wrote the data, or None."""
    found = verification.found
    if not isinstance(found, Recovered):
        return found if isinstance(found, UnknownFormat) else None
    try:
        check_entries(found.entries, KNOWN)
        if found.snapshot is not None:
            check_snapshot(found.chunks(), KNOWN)
    except UnknownVersion as error:
        return error
    except ValueError, TypeError, LookupError:
        # The snapshot is intact but states no format version, so nothing shows that a newer release wrote it.
        return None
    return None
