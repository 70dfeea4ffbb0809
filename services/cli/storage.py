"""Declares the commands `backup`, `restore`, `repair`, `recover`, `wal dump` and `wal verify`.

Some commands import their implementation lazily, because it loads the services, which is slow.
"""

import os
import sys
from pathlib import Path

import click

from mufakat_server.common.settings.parsers import SettingsError, parse_folder
from mufakat_server.raft.storage.dump import Found, dump
from mufakat_server.services.tools.launcher.access import own_address
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import UsageError
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.printing import echo
from mufakat_server.services.tools.launcher.recovery.backup_files import describe_backup
from mufakat_server.services.tools.launcher.recovery.backups import CAVEAT, back_up_disk, take_backup
from mufakat_server.services.tools.launcher.recovery.byte_progress import showing
from mufakat_server.services.tools.launcher.recovery.data_folders import found_in, quoted, reading_under
from mufakat_server.services.tools.launcher.recovery.repair import repair_node
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES
from mufakat_server.services.tools.offline.verification import verify_with_payloads

from .node_settings import ENV_FILE, take_env_file
from .timeout import TIMEOUT


@click.command("backup")
@click.option("--group", default="", help="lock, queue or cache. Optional if --data-dir has only one group.")
@click.option(
    "--node", "address", default="", metavar="HOST:PORT", help="The node to contact. Default: the local cluster."
)
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    help="Read this data directory or group folder of a stopped node instead.",
)
@click.option("--id", "node", default="", help="With --data-dir: the node id, if the directory lacks it.")
@ENV_FILE
@click.argument("file", type=click.Path(path_type=Path))
def backup_command(
    group: str, address: str, data_dir: Path | None, node: str, env_file: Path | None, file: Path
) -> None:
    """Write a backup of a group's current state to FILE.

    An existing FILE must be a regular file, and is replaced only after the backup is complete and verified. If
    authentication is on, the admin token comes from MUFAKAT_AUTH_TOKENS. With --env-file, the command contacts the
    node that the settings file describes.

    With --data-dir, the backup is read from the disk of one stopped node, so it may differ from the current state of
    the group. The directory is not changed.
    """
    if data_dir is not None:
        if address or env_file:
            flag = "--node" if address else "--env-file"
            raise UsageError(f"{flag} is for a running node and --data-dir is for a stopped node: give only one.")
        echo(describe_backup(back_up_disk(Path(parse_folder(str(data_dir))), group, file, node=node)))
        echo(CAVEAT)
        return
    if not group or node:
        raise UsageError("Specify the group with `--group`." if not group else "--id requires --data-dir.")
    if env_file is not None:
        settings_file = take_env_file(env_file)
        try:
            address = address or own_address(os.environ)
        except SettingsError as error:
            raise UsageError(f"{settings_file.place_of(error.variable)}{error}.") from error
    echo(describe_backup(take_backup(LauncherContext.from_environ(), group, file, address=address)))


@click.command("restore")
@click.argument("file", required=False, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--topology",
    type=click.Choice(list(TOPOLOGIES)),
    default=None,
    envvar="MUFAKAT_TOPOLOGY",
    help="The topology of the local cluster. Default: as in the last run.",
)
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Restore into this node's data directory instead; needs --cluster.",
)
@click.option("--cluster", default="", help="The nodes of the group: node1=host:port,...")
@click.option("--life", default="", help="With --data-dir: the group identity that the first restore printed.")
@click.option("--abandon", is_flag=True, help="Abandon an interrupted restore, and remove the data that it wrote.")
def restore_command(
    file: Path | None, topology: str | None, data_dir: Path | None, cluster: str, life: str, *, abandon: bool
) -> None:
    """Restore a group from the backup FILE.

    The cluster must be down and must have no data of that group. Other groups are not changed. To finish an
    interrupted restore, repeat the command.
    """
    from mufakat_server.services.tools.launcher.recovery.restoring import (
        abandon_restore,
        restore_cluster,
        restore_node,
    )

    if abandon:
        if file or data_dir or cluster or life:
            raise UsageError("--abandon takes no other arguments: it undoes the interrupted restore.")
        abandon_restore(Home.from_environ(os.environ))
        return
    if file is None:
        raise UsageError("Specify the FILE to restore from.")
    if bool(data_dir) != bool(cluster) or (life and data_dir is None):
        raise UsageError("--data-dir and --cluster must be used together, and --life requires both.")
    if data_dir is None:
        restore_cluster(Home.from_environ(os.environ), file, topology or "")
    else:
        restore_node(file, Path(parse_folder(str(data_dir))), cluster, life=life)


@click.command("repair")
@click.argument("node")
@TIMEOUT
def repair_command(node: str, timeout_seconds: float | None) -> None:
    """Replace the damaged data of NODE with data from the other nodes.

    The damaged files are moved aside, not deleted, and the node joins the affected groups again. Each of these
    groups needs a healthy majority without NODE.

    NODE also reads all payloads of its queues, and replaces the damaged ones while it keeps serving.
    """
    repair_node(LauncherContext.from_environ(timeout_seconds), node)


@click.command("recover")
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
@click.option("--group", default="", help="lock, queue or cache. Default: all groups in DIR.")
@click.option("--id", "node", default="", help="The node id, if DIR does not record it.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def recover_command(directory: Path, group: str, node: str, *, yes: bool) -> None:
    """Rebuild a group as a single node from DIR. Use this if a majority of the disks is permanently lost.

    DIR is the data directory of a stopped node, or a group's folder in it. Any write that is missing in DIR is
    lost. The group's old folder is kept next to its new folder.
    """
    from mufakat_server.services.tools.launcher.recovery.recovering import recover

    recover(directory, group, node=node, agree=lambda: yes or _agrees())


def _agrees() -> bool:
    if not sys.stdin.isatty():
        raise UsageError("Nothing was changed: there is no terminal for the confirmation. `--yes` skips it.")
    return click.confirm("Go on?", default=False)


@click.group("wal")
def wal_group() -> None:
    """Inspect data directories without changing them."""


_DIRECTORY = click.Path(exists=True, file_okay=False, path_type=Path)


def _note_skipped(found: Found) -> None:
    if found.unused:
        echo(f"note: skipped, because no node uses it: {quoted(found.unused)}")


@wal_group.command("dump")
@click.argument("directory", type=_DIRECTORY)
def dump_command(directory: Path) -> None:
    """Print every record in DIRECTORY, which is a node's data directory or a group's folder.

    Each log entry ends with a description, such as `lock.acquire A`. It has names, but never values.
    """
    from mufakat_server.services.operations.log.descriptions import describe_entry

    with reading_under(directory):
        found = found_in(directory)
        for each in found.groups:
            echo(f"{each}:")
            for line in dump(each, describe_entry=describe_entry):
                # `echo` would rewrite a name that looks like a suggested command.
                click.echo(line)
    _note_skipped(found)


@wal_group.command("verify")
@click.argument("directory", type=_DIRECTORY)
def verify_command(directory: Path) -> None:
    """Check DIRECTORY as a node does at startup, and read all payloads of its queues.

    The exit code is 1 if a node would reject the data, or if a payload is damaged or missing. The node may be
    running. To check a folder that a repair or a recovery has moved aside, give the path of that folder.
    """
    with reading_under(directory), showing("Reading the payloads") as progress:
        found = found_in(directory)
        verifications = [verify_with_payloads(each, progress) for each in found.groups]
    for verification in verifications:
        echo(str(verification))
    _note_skipped(found)
    sys.exit(0 if all(verification.ok for verification in verifications) else 1)


COMMANDS = (backup_command, restore_command, repair_command, recover_command, wal_group)
