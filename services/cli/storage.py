"""Declares the commands `repair`, `recover`, `wal dump` and `wal verify`.

Some commands import their implementation lazily, because it loads the services, which is slow.
"""

import sys
from pathlib import Path

import click

from mufakat_server.raft.storage.dump import Found, dump
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import UsageError
from mufakat_server.services.tools.launcher.printing import echo, showing
from mufakat_server.services.tools.launcher.recovery.data_folders import found_in, quoted, reading_under
from mufakat_server.services.tools.launcher.recovery.repair import repair_node
from mufakat_server.services.tools.offline.verification import verify_with_payloads

from .node_settings import NODE
from .timeout import TIMEOUT


@click.command("repair")
@click.argument("node")
@NODE
@TIMEOUT
def repair_command(node: str, address: str, timeout_seconds: float | None) -> None:
    """Replace the damaged data of NODE with data from the other nodes.

    The damaged files are moved aside, not deleted, and the node joins the affected groups again. Each of these
    groups needs a healthy majority without NODE.

    NODE also reads all payloads of its queues, and replaces the damaged ones while it keeps serving.
    """
    repair_node(LauncherContext.from_environ(timeout_seconds), node, address)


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


COMMANDS = (repair_command, recover_command, wal_group)
