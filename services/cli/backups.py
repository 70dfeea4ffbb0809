"""Declares the commands `backup`, `verify-backup` and `restore`.

Some commands import their implementation lazily, because it loads the services, which is slow.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import BinaryIO

import click

from mufakat_server.common.settings.parsers import GROUPS, SettingsError, parse_folder
from mufakat_server.services.tools.launcher.access import own_address
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import UsageError
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.printing import echo
from mufakat_server.services.tools.launcher.recovery.backup_files import delete_partial, describe_backup
from mufakat_server.services.tools.launcher.recovery.backup_folder import (
    NAME_PATTERN,
    check_newest,
    dated_name,
    delete_older,
)
from mufakat_server.services.tools.launcher.recovery.backup_input import STANDARD_STREAM, readable
from mufakat_server.services.tools.launcher.recovery.backup_output import standard_output
from mufakat_server.services.tools.launcher.recovery.backups import CAVEAT, back_up_disk, take_backup
from mufakat_server.services.tools.launcher.resolver import remote_of
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES

from .node_settings import ENV_FILE, NODE, take_env_file
from .timeout import TIMEOUT

GROUP = click.option("--group", default="", help="lock, queue or cache. Default: all groups.")


@click.command("backup")
@GROUP
@click.option(
    "--without",
    type=click.Choice(GROUPS),
    multiple=True,
    help="Omit this group, for example because the cluster does not run it. Can be repeated.",
)
@NODE
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    help="Read this data directory or group folder of a stopped node instead.",
)
@click.option("--id", "node", default="", help="With --data-dir: the node id, if the directory lacks it.")
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="FILE is a folder. Write a file with the time in its name there, and keep the newest N of these files. "
    "The last backup of an earlier group identity stays too.",
)
@ENV_FILE
@click.argument("file", type=click.Path(allow_dash=True))
def backup_command(
    group: str,
    without: tuple[str, ...],
    address: str,
    data_dir: Path | None,
    node: str,
    keep: int | None,
    env_file: Path | None,
    file: str,
) -> None:
    """Write a backup of all groups to FILE, or with `-` to standard output.

    An existing FILE must be empty or an earlier backup of the same groups. Any other stays, and the exit code is 3.
    It is replaced only after the backup is complete and verified. If authentication is on, the admin token comes from
    MUFAKAT_AUTH_TOKENS or MUFAKAT_TOKEN. With --env-file, the command contacts the node that the settings file
    describes.

    If a group is down or cannot be found, the command fails, but saves the other groups as FILE.without-GROUP.

    With --data-dir, the backup is read from the disk of one stopped node, so it may differ from the current state of
    the group. The directory is not changed.
    """
    if data_dir is not None and (address or env_file):
        flag = "--node" if address else "--env-file"
        raise UsageError(f"{flag} is for a running node and --data-dir is for a stopped node: give only one.")
    if data_dir is None and node:
        raise UsageError("--id requires --data-dir.")
    if keep and (group or data_dir):
        raise UsageError("--keep backs up all groups of a running cluster, so it takes no --group or --data-dir.")
    if without and (group or data_dir):
        raise UsageError("--without cannot be combined with --group or --data-dir.")
    if {*without} == {*GROUPS}:
        raise UsageError("--without names all groups, so the backup would be empty.")
    if keep and not _is_folder(file):
        raise UsageError(f"--keep needs an existing folder, and {file} is not one.")
    with _target(file, keep) as target:
        if data_dir is None:
            address = _address(address, env_file)
            backups = take_backup(LauncherContext.from_environ(), group, target, address=address, without=without)
        else:
            backups = back_up_disk(Path(parse_folder(str(data_dir))), group, target, node=node)
        for backup in backups:
            echo(describe_backup(backup))
        if data_dir is not None:
            echo(CAVEAT)
        where = f"verified: {target}" if isinstance(target, Path) else "was written to standard output."
        echo(f"The backup is complete and {where}")


@contextmanager
def _target(file: str, keep: int | None) -> Iterator[Path | BinaryIO]:
    if file == STANDARD_STREAM:
        with standard_output() as output:
            yield output
    elif keep:
        folder = Path(file)
        delete_partial(folder, NAME_PATTERN)
        earlier = set(folder.glob(NAME_PATTERN))
        newest = folder / dated_name()
        yield newest
        delete_older(newest, keep, earlier)
    else:
        yield Path(file)


def _is_folder(file: str) -> bool:
    return file != STANDARD_STREAM and Path(file).is_dir()


def _check_choice(file: str, chosen: Path, restoring: Sequence[str] = ()) -> None:
    if _is_folder(file):
        check_newest(chosen, restoring)


def _address(address: str, env_file: Path | None) -> str:
    if env_file is None:
        return address
    settings_file = take_env_file(env_file)
    try:
        return address or own_address(os.environ)
    except SettingsError as error:
        raise UsageError(f"{settings_file.place_of(error.variable)}{error}.") from error


@click.command("verify-backup")
@click.argument("file", type=click.Path(allow_dash=True))
def verify_command(file: str) -> None:
    """Check that the backup FILE can be restored. The exit code is 1 if it cannot.

    FILE may also be `-` for standard input, or a folder of `backup --keep` for its newest backup. The check loads
    each group, so it needs about as much memory as a node. FILE may be compressed with gzip.
    """
    from mufakat_server.services.tools.launcher.recovery.restoring import check_backup

    with readable(file) as path:
        check_backup(path)
        _check_choice(file, path)


@click.command("restore")
@click.argument("file", required=False, type=click.Path(allow_dash=True))
@GROUP
@click.option(
    "--node",
    "address",
    default="",
    metavar="HOST:PORT",
    help="Send the backup to this running node and its peers, which have no data. In a node's container, this is the "
    "default.",
)
@ENV_FILE
@click.option("--if-empty", "is_data_allowed", is_flag=True, help="For running nodes: skip a group that has data.")
@TIMEOUT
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
    file: str | None,
    group: str,
    address: str,
    env_file: Path | None,
    timeout_seconds: float | None,
    topology: str | None,
    data_dir: Path | None,
    cluster: str,
    life: str,
    *,
    is_data_allowed: bool,
    abandon: bool,
) -> None:
    """Restore the groups of the backup FILE. A restore never overwrites data.

    FILE may also be `-` for standard input, or a folder of `backup --keep` for its newest backup. A cluster of
    `mufakat up --mode local` must be down. Without --data-dir, other clusters must run with empty disks and
    MUFAKAT_BOOTSTRAP=backup; name one of their nodes with --node or --env-file. To finish an interrupted restore,
    repeat the command. FILE may be compressed with gzip.

    All changes after the backup are lost. Stop the programs that hold locks first, because later locks become free.
    Messages that were acknowledged later are delivered again, and `ttl` and `delay` do not count the age of the
    backup. Schedules treat the runs since the backup as missed.
    """
    from mufakat_server.services.tools.launcher.recovery.restoring import (
        abandon_restore,
        restore_cluster,
        restore_node,
        verified,
    )
    from mufakat_server.services.tools.launcher.recovery.sending import restore_running

    if abandon:
        if file or data_dir or cluster or life or group or address or env_file:
            raise UsageError("--abandon takes no other arguments: it undoes the interrupted restore.")
        abandon_restore(Home.from_environ(os.environ))
        return
    if file is None:
        raise UsageError("Specify the FILE to restore from.")
    if bool(data_dir) != bool(cluster) or (life and data_dir is None):
        raise UsageError("--data-dir and --cluster must be used together, and --life requires both.")
    if data_dir is not None and (address or env_file):
        raise UsageError("--node and --env-file are for running nodes, and --data-dir is for a stopped node.")
    address = _address(address, env_file)
    home = Home.from_environ(os.environ)
    is_for_disks = not address and (data_dir is not None or topology is not None)
    remote = [] if is_for_disks else remote_of(home, os.environ, address, restores=True)
    if is_data_allowed and not remote:
        raise UsageError("--if-empty is for running nodes. Name one with --node.")
    with readable(file) as path:
        if remote:
            restore_running(
                remote,
                verified(path, group),
                is_data_allowed=is_data_allowed,
                timeout_seconds=timeout_seconds,
                check_groups=partial(_check_choice, file, path),
            )
            return
        _check_choice(file, path, [group] if group else GROUPS)
        if data_dir is None:
            argument = file if file == STANDARD_STREAM else str((path if _is_folder(file) else Path(file)).absolute())
            restore_cluster(home, path, topology or "", group=group, argument=argument)
        else:
            restore_node(path, Path(parse_folder(str(data_dir))), cluster, group_id=life, name=group)


COMMANDS = (backup_command, verify_command, restore_command)
