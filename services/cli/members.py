"""Declares the commands `member list`, `member add`, `member remove`, `member set` and `scale`."""

import os
from collections.abc import Callable

import click

from mufakat_server.services.tools.launcher.commands.member_sets import set_members
from mufakat_server.services.tools.launcher.commands.members import (
    Target,
    add_member,
    list_members,
    remove_member,
    scale,
)
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.printing import echo
from mufakat_server.services.tools.launcher.resolver import remote_of

from .node_settings import NODE
from .timeout import TIMEOUT


def _target_options(command: Callable[..., None]) -> Callable[..., None]:
    command = click.option("--group", default=None, help="lock, queue or cache. Default: all groups.")(command)
    return NODE(command)


def _target(address: str, group: str | None) -> Target:
    return Target(group, remote_of(Home.from_environ(os.environ), os.environ, address), is_named=bool(address))


@click.group("member")
def member_group() -> None:
    """List, add and remove the servers of the cluster.

    If authentication is on, these commands send the admin token. Except for the cluster of `mufakat up`, they
    read it from MUFAKAT_AUTH_TOKENS, MUFAKAT_AUTH_TOKENS_FILE or MUFAKAT_TOKEN.
    """


@member_group.command("list")
@_target_options
def list_command(address: str, group: str | None) -> None:
    """Show the members of each group, their addresses and whether they vote."""
    echo(list_members(LauncherContext.from_environ(), _target(address, group)))


@member_group.command("add")
@click.argument("member", metavar="ID")
@click.argument("where", metavar="[HOST:PORT]", default="")
@_target_options
@TIMEOUT
def add_command(member: str, where: str, address: str, group: str | None, timeout_seconds: float | None) -> None:
    """Add the server ID with the client address HOST:PORT. Without HOST:PORT, start the server on this host first.

    On another host, start the server with `mufakat serve`, MUFAKAT_JOIN=true and a MUFAKAT_CLUSTER that lists all
    members. You can do that before or after this command.
    """
    add_member(LauncherContext.from_environ(timeout_seconds), _target(address, group), member, where)


@member_group.command("remove")
@click.argument("member", metavar="ID")
@_target_options
def remove_command(member: str, address: str, group: str | None) -> None:
    """Remove the server ID. A leader transfers its leadership first."""
    remove_member(LauncherContext.from_environ(), _target(address, group), member)


@member_group.command("set")
@click.argument("lists", metavar="ID=HOST:PORT,...", nargs=-1, required=True)
@click.option("--force", "is_forced", is_flag=True, help="Go on although a member is not ready.")
def set_command(lists: tuple[str, ...], is_forced: bool) -> None:
    """Make these servers the members of their groups. Run it before you start, stop or restart servers.

    The command fails unless all voters that stay are ready. It then adds the missing servers, which need not run
    yet, or removes the others. Give one list for each set of servers that host the same groups.
    """
    set_members(lists, os.environ, is_forced=is_forced)


@click.command("scale")
@click.option("--group", default="lock", show_default=True, help="lock, queue or cache.")
@click.argument("count", type=int, metavar="N")
@TIMEOUT
def scale_command(group: str, count: int, timeout_seconds: float | None) -> None:
    """Add or remove nodes until a group has N nodes. The initial nodes are never removed.

    The group stays available. If all nodes host the same groups, a new node joins all of these groups.
    """
    scale(LauncherContext.from_environ(timeout_seconds), group, count)


COMMANDS = (member_group, scale_command)
