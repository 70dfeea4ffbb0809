"""Checks a data directory for `mufakat doctor --data-dir`. The check is read-only, so the node may be running."""

import shutil
from pathlib import Path

from mufakat_cli.findings import DISK_FREE_BYTES, DISK_FREE_FRACTION, Finding
from mufakat_cli.output import in_bytes
from mufakat_server.raft.storage.dump import verify
from mufakat_server.raft.storage.errors import UnknownFormat
from mufakat_server.services.launcher.data_folders import found_in, quoted, reading_under


def examine(directory: Path) -> list[Finding]:
    """Returns the problems of a node's data directory or of a group's folder."""
    with reading_under(directory):
        found = found_in(directory)
        verifications = [verify(each) for each in found.groups]
        disk = shutil.disk_usage(directory)
    findings = []
    for each in verifications:
        if isinstance(each.problem, UnknownFormat):
            advice = "Start the release of mufakat that wrote it, or a newer one."
            findings.append(Finding(f"{each.directory} was written by another release: {each.problem}.", advice))
        elif each.problem is not None:
            advice = (
                "While more than half of the nodes run, `mufakat repair NODE` copies the data from them. If the "
                "other disks are lost: `mufakat recover`, or `mufakat restore` with a backup."
            )
            findings.append(Finding(f"{each.directory} is damaged: {each.problem}.", advice))
    if disk.free < min(DISK_FREE_FRACTION * disk.total, DISK_FREE_BYTES):
        old = f" Old folders that you may no longer need: {quoted(found.unused)}." if found.unused else ""
        what = f"The disk is nearly full: {in_bytes(disk.free)} are left."
        findings.append(Finding(what, f"Free some space.{old}"))
    return findings
