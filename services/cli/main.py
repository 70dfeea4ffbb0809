"""Defines the `mufakat` commands: `serve` runs one node, and the others manage a cluster on this host.

This module only declares commands and arguments. `services.tools.launcher` implements them, and
`services.tools.launcher.errors` lists the exit codes.
"""

import os
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from mufakat_cli.advice import MAKE_VARIABLES, advice, is_make
from mufakat_cli.live import repeat, watch_option
from mufakat_server.common.settings.config import SETTINGS, Setting
from mufakat_server.common.system.fatal_signals import on_fatal_signals, print_signal
from mufakat_server.raft.storage.errors import StorageError
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.server.process_file import INHERITED_VARIABLE
from mufakat_server.services.tools.launcher.commands.nodes import (
    freeze_nodes,
    kill_leader,
    kill_nodes,
    start_nodes,
    start_until_ready,
    stop_nodes,
    thaw_nodes,
)
from mufakat_server.services.tools.launcher.commands.restarting import restart_nodes
from mufakat_server.services.tools.launcher.commands.status import next_steps, status_json, status_text
from mufakat_server.services.tools.launcher.commands.up_and_down import (
    LauncherContext,
    UpOptions,
    check_processes_possible,
    down,
    up,
)
from mufakat_server.services.tools.launcher.errors import ClusterError, UsageError, format_os_error
from mufakat_server.services.tools.launcher.home import DOWN
from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from mufakat_server.services.tools.launcher.logs.view import LogView, by_time, wants_colours
from mufakat_server.services.tools.launcher.node_client import SLOW_PROBE_TIMEOUT_SECONDS
from mufakat_server.services.tools.launcher.printing import echo
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES

from . import backups as cli_backups
from . import members as cli_members
from . import settings as cli_settings
from . import storage as cli_storage
from . import transfer as cli_transfer
from .node_settings import ENV_FILE, check_files, check_packages, settings_to_serve
from .timeout import TIMEOUT

LOG_LINES_DEFAULT = 20
#: Large enough to show a whole audit log of the default size.
AUDIT_LINES_MAX = 1_000_000

FORCE = click.option("--force", "is_forced", is_flag=True, help="Do not ask or warn if a group loses its majority.")


class Commands(click.Group):
    """Converts exceptions from the commands to a message on stderr and an exit code."""

    def invoke(self, context: click.Context) -> Any:
        try:
            return super().invoke(context)
        except ClusterError as error:
            click.echo(advice(str(error)), err=True)
            context.exit(error.exit_code)
        except click.BadParameter as error:
            if not is_make() or error.param is None:
                raise
            # The usage text of click shows flags, which make rejects.
            error.param_hint = MAKE_VARIABLES.get(error.param.opts[0])
            click.echo(f"{error.format_message()} See `make help`.", err=True)
            context.exit(error.exit_code)
        except BrokenPipeError:
            # The reader has closed the pipe. Redirect stdout, so that the flush at exit does not fail.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            context.exit(1)
        except StorageError as error:
            click.echo(f"{error}.", err=True)
            context.exit(ClusterError.exit_code)
        except OSError as error:
            click.echo(format_os_error(error), err=True)
            context.exit(ClusterError.exit_code)
        except KeyboardInterrupt:
            context.exit(130)


@click.group(cls=Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(VERSION)
def main() -> None:
    """Locks, queues and a coherent cache over HTTP, replicated by Raft."""


def _flags_of_settings(command: Callable[..., None]) -> Callable[..., None]:
    """Adds one option per setting to a command. An omitted option is read from the environment."""
    for setting in reversed(SETTINGS):
        flag = f"--{setting.field.replace('_', '-')}"
        command = click.option(flag, setting.field, metavar="VALUE", help=_help_of(setting))(command)
    return command


def _help_of(setting: Setting) -> str:
    default = setting.default
    shown = ",".join(map(str, default)) if isinstance(default, tuple) else default
    return f"{setting.doc} [{setting.variable}{f'; default: {shown}' if shown or shown == 0 else ''}]"


@main.command("serve")
@ENV_FILE
@click.option("--check", "is_check", is_flag=True, help="Only check the settings, certificates and tokens.")
@_flags_of_settings
def serve_command(env_file: Path | None, is_check: bool, **flags: str | None) -> None:
    """Run one node until SIGTERM or SIGINT.

    Each flag can be given as an environment variable instead, which keeps secrets out of the process list.
    """
    check_processes_possible()
    settings, warnings = settings_to_serve(env_file, flags, is_check=is_check)
    check_packages(settings)
    if is_check:
        check_files(settings)
        click.echo("\n".join([*warnings, "The settings are valid."]))
        return
    on_fatal_signals(print_signal)
    # Imported lazily, so that the other commands start fast.
    from mufakat_server.services.app import run_node

    sys.exit(run_node(settings, process_lock=os.environ.pop(INHERITED_VARIABLE, ""), warnings=warnings))


@main.command("up")
@click.option(
    "--topology",
    type=click.Choice(list(TOPOLOGIES)),
    default=None,
    envvar="MUFAKAT_TOPOLOGY",
    help=f"The set of nodes. Default: as in the last run, initially {next(iter(TOPOLOGIES))}.",
)
@click.option(
    "--mode",
    type=click.Choice(["docker", "local"]),
    default=None,
    envvar="MUFAKAT_MODE",
    help="Run nodes as containers or as processes. Default: as in the last run, initially docker if it is available.",
)
@click.option("--port-offset", type=int, default=None, help="Added to every port. Default: as in the last run, or 0.")
@TIMEOUT
def up_command(
    topology: str | None, mode: str | None, port_offset: int | None, timeout_seconds: float | None
) -> None:
    """Start a cluster and wait until it is ready."""
    context = LauncherContext.from_environ(timeout_seconds)
    backend = up(context, UpOptions(topology, mode, port_offset))
    view = cluster_view_of(backend, timeout_seconds=SLOW_PROBE_TIMEOUT_SECONDS)
    echo(f"{status_text(backend, view)}\n\n{next_steps(backend)}")
    if backend.mode == "local":
        script = shlex.quote(str(context.home.stop_script_path))
        echo(f"\nThe nodes run until `mufakat down`. If you uninstall the package, stop them with: sh {script}")


@main.command("down")
@click.option(
    "--wipe",
    is_flag=True,
    help="Also delete the nodes' data and, unless other data remains, the settings and tokens.",
)
def down_command(wipe: bool) -> None:
    """Stop the whole cluster. Its data is kept for the next `up`."""
    down(LauncherContext.from_environ(), wipe=wipe)


@main.command("start")
@click.argument("node", nargs=-1, required=True)
@TIMEOUT
@click.option("--allow-unready", is_flag=True, help="Wait only until the nodes respond, such as before `member add`.")
def start_command(node: tuple[str, ...], timeout_seconds: float | None, *, allow_unready: bool) -> None:
    """Start nodes that were stopped or killed, and wait until they are ready.

    The command fails if a node stays unready, for example without a majority or with a wiped disk. The node keeps
    running.
    """
    start = start_nodes if allow_unready else start_until_ready
    start(LauncherContext.from_environ(timeout_seconds), node)


@main.command("stop")
@click.argument("node", nargs=-1, required=True)
@FORCE
def stop_command(node: tuple[str, ...], is_forced: bool) -> None:
    """Stop nodes gracefully (SIGTERM)."""
    stop_nodes(LauncherContext.from_environ(), node, is_forced=is_forced)


@main.command("restart")
@click.argument("node", nargs=-1)
@click.option("--force", "is_forced", is_flag=True, help="Go on even if a group loses its majority, or TLS fails.")
@TIMEOUT
def restart_command(node: tuple[str, ...], is_forced: bool, timeout_seconds: float | None) -> None:
    """Restart the given nodes, or all nodes, one at a time with the current settings.

    Nodes that are down, frozen or partitioned come first, all together, and leaders last. Each node must be ready
    again before the next one stops.
    """
    restart_nodes(LauncherContext.from_environ(timeout_seconds), node, is_forced=is_forced)


@main.command("freeze")
@click.argument("node", nargs=-1, required=True)
@FORCE
def freeze_command(node: tuple[str, ...], is_forced: bool) -> None:
    """Pause nodes until `thaw` (SIGSTOP or `docker pause`)."""
    freeze_nodes(LauncherContext.from_environ(), node, is_forced=is_forced)


@main.command("thaw")
@click.argument("node", nargs=-1)
def thaw_command(node: tuple[str, ...]) -> None:
    """Resume the given nodes, or all frozen nodes."""
    thaw_nodes(LauncherContext.from_environ(), node)


@main.command("kill")
@click.argument("node", nargs=-1, required=True)
@FORCE
def kill_command(node: tuple[str, ...], is_forced: bool) -> None:
    """Kill nodes immediately (SIGKILL)."""
    kill_nodes(LauncherContext.from_environ(), node, is_forced=is_forced)


@main.command("kill-leader")
@click.option("--group", default="lock", show_default=True, help="lock, queue or cache.")
@FORCE
def kill_leader_command(group: str, is_forced: bool) -> None:
    """Kill the leader of a group and show the new leader."""
    kill_leader(LauncherContext.from_environ(), group, is_forced=is_forced)


@main.command("status")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@watch_option
def status_command(as_json: bool, watch: bool) -> None:
    """Show the address, state and role of every node, and why a node is not ready."""
    context = LauncherContext.from_environ()

    def look() -> str:
        cluster = context.home.cluster()
        if as_json and (cluster is None or cluster.state == DOWN):
            click.echo(status_json(None, None))
        backend = context.require_backend()
        found = cluster_view_of(backend)
        return status_json(backend, found) if as_json else status_text(backend, found)

    repeat(look, click.echo if as_json else echo, watch=watch)


@main.command("logs")
@click.argument("node", nargs=-1)
@click.option("--follow", "-f", is_flag=True, help="Keep printing new lines until interrupted.")
@click.option(
    "--lines",
    type=click.IntRange(min=0),
    default=LOG_LINES_DEFAULT,
    show_default=True,
    help="Number of existing lines to show per node. With --audit, the default is all.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line, including the node id.")
@click.option("--audit", is_flag=True, help="Show the audit log of administrative operations instead.")
def logs_command(node: tuple[str, ...], follow: bool, lines: int, as_json: bool, audit: bool) -> None:
    """Show the logs of the given nodes, or of all nodes, merged by time."""
    if audit and follow:
        raise UsageError("--audit cannot be combined with --follow.")
    if audit and click.get_current_context().get_parameter_source("lines") is ParameterSource.DEFAULT:
        # Show all lines. With only the last few, an operator could miss an action, or blame the wrong person for it.
        lines = AUDIT_LINES_MAX
    backend = LauncherContext.from_environ().require_backend()
    nodes = backend.topology.select(node) or list(backend.topology.nodes)
    colours = wants_colours(sys.stdout, os.environ)
    view = LogView([each.id for each in nodes], as_json=as_json, colours=colours)
    try:
        if audit:
            view.show(by_time({each.id: backend.audit_tail(each, lines) for each in nodes}))
        else:
            backend.show_logs(nodes, follow=follow, lines=lines, view=view)
    except BrokenPipeError:
        # The reader has closed the pipe. Redirect stdout, so that the flush at exit does not fail.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


for _module in (cli_members, cli_settings, cli_backups, cli_storage, cli_transfer):
    for _command in _module.COMMANDS:
        main.add_command(_command)


if __name__ == "__main__":
    main()
