"""The `mufakat queue` commands that administer a queue: `set`, `redrive`, `purge`, `delete`, `pause`, `resume`."""

import sys
from collections.abc import Mapping
from typing import Any

import click

from mufakat_cli.connection import Cluster, with_cluster_and_json
from mufakat_cli.errors import CommandFailed, Conflict, NotFound
from mufakat_cli.output import note, visible
from mufakat_cli.values import value_of

STATES = ("ready", "in_flight", "delayed", "dead")


@click.command("set")
@click.argument("queue")
@click.argument("settings", metavar="SETTING=VALUE...", nargs=-1, required=True)
@with_cluster_and_json
def set_command(cluster: Cluster, queue: str, settings: tuple[str, ...]) -> None:
    """Change settings of QUEUE, such as `retry_delay=5`. `stats` shows the current settings."""
    changes: dict[str, Any] = {}
    for each in settings:
        name, equals, value = each.partition("=")
        if not equals or name in ("", "queue"):
            raise click.UsageError(f"`{each}` is not SETTING=VALUE, such as retry_delay=5.")
        changes[name] = value_of(value, is_text=False)
    _note_new(cluster, queue)
    cluster.print_response(cluster.ask("queue.config", queue=queue, **changes), lambda: None)


@click.command("redrive")
@click.argument("queue")
@click.argument("ids", metavar="[ID]...", nargs=-1)
@with_cluster_and_json
def redrive_command(cluster: Cluster, queue: str, ids: tuple[str, ...]) -> None:
    """Requeue the dead letters of QUEUE as new messages.

    Without IDs, requeues all dead letters. Prints how many were requeued. If authentication is on, this requires the
    role `admin`.
    """
    stats_of(cluster, queue)
    response = cluster.ask("queue.redrive", queue=queue, msg_ids=ids or None)
    cluster.print_response(response, lambda: click.echo(response["moved"]))


@click.command("purge")
@click.argument("queue")
@click.option("--state", type=click.Choice(STATES), help="Only this state. Default: all except in_flight.")
@click.option("--yes", "is_agreed", is_flag=True, help="Do not prompt for confirmation.")
@with_cluster_and_json
def purge_command(cluster: Cluster, queue: str, state: str | None, *, is_agreed: bool) -> None:
    """Delete the messages of QUEUE permanently.

    Prints the number of deleted messages. If authentication is on, this requires the role `admin`.
    """
    stats = stats_of(cluster, queue)
    if not is_agreed:
        _confirm_loss(sum(stats[each] for each in ([state] if state else STATES) if each != "in_flight" or state))
    response = cluster.ask("queue.purge", queue=queue, state=state)
    cluster.print_response(response, lambda: click.echo(response["purged"]))


@click.command("delete")
@click.argument("queue")
@click.option("--force", "is_forced", is_flag=True, help="Delete even if messages are in flight.")
@click.option("--yes", "is_agreed", is_flag=True, help="Do not prompt for confirmation.")
@with_cluster_and_json
def delete_command(cluster: Cluster, queue: str, *, is_forced: bool, is_agreed: bool) -> None:
    """Delete QUEUE with its messages, settings and counters.

    Prints the number of deleted messages. If authentication is on, this requires the role `admin`.
    """
    stats = stats_of(cluster, queue)
    if not is_agreed and (is_forced or not stats["in_flight"]):
        _confirm_loss(sum(stats[each] for each in STATES))
    response = cluster.ask("queue.delete", queue=queue, force=is_forced)
    if not response["ok"]:
        taken = response["in_flight"]
        raise Conflict(f"Messages of `{queue}` in flight: {taken}. --force drops these, too.", response)
    cluster.print_response(response, lambda: click.echo(response["purged"]))


@click.command("pause")
@click.argument("queue")
@with_cluster_and_json
def pause_command(cluster: Cluster, queue: str) -> None:
    """Stop deliveries from QUEUE. Messages can still be sent to it."""
    _set_paused(cluster, queue, True, f"`{queue}` is paused.")


@click.command("resume")
@click.argument("queue")
@with_cluster_and_json
def resume_command(cluster: Cluster, queue: str) -> None:
    """Resume deliveries from QUEUE."""
    _set_paused(cluster, queue, False, f"`{queue}` is resumed.")


def _set_paused(cluster: Cluster, queue: str, is_paused: bool, text: str) -> None:
    _note_new(cluster, queue)
    cluster.print_response(cluster.ask("queue.config", queue=queue, paused=is_paused), lambda: note(text))


def _note_new(cluster: Cluster, queue: str) -> None:
    """Warns if the queue does not exist. The user may be preparing a new queue, or may have mistyped the name."""
    if not cluster.read("queue.stats", queue=queue)["exists"]:
        click.echo(visible(f"`{queue}` is new: `mufakat queue list` shows all queues."), err=True)


def stats_of(cluster: Cluster, queue: str, response: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Returns the statistics of a queue. Raises `NotFound`, with `response` attached, if the queue does not exist."""
    stats = cluster.read("queue.stats", queue=queue)
    if not stats["exists"]:
        raise NotFound(absent(queue), response)
    return stats


def absent(queue: str) -> str:
    return f"There is no queue `{queue}`: `mufakat queue list` shows all."


def _confirm_loss(count: int) -> None:
    """Prompts for confirmation that `count` messages will be lost. Raises an error unless the user agrees."""
    if not sys.stdin.isatty():
        raise click.UsageError(f"Messages that would be lost: {count}. Without a terminal, confirm with --yes.")
    if not _is_agreed(f"Messages that will be lost: {count}. Continue?"):
        raise CommandFailed("Nothing was changed.")


def _is_agreed(question: str) -> bool:
    """Prompts for yes or no. Raises `KeyboardInterrupt` on Ctrl-C."""
    try:
        return click.confirm(question, err=True)
    except click.Abort as abort:
        # click raises `Abort` for both Ctrl-C and end of input.
        if isinstance(abort.__context__, KeyboardInterrupt):
            raise KeyboardInterrupt from None
        raise


ADMINISTRATION: tuple[click.Command, ...] = (
    set_command, redrive_command, purge_command, delete_command, pause_command, resume_command,
)  # fmt: skip
