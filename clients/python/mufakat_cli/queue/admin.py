"""The `mufakat queue` commands that administer a queue: `set`, `redrive`, `purge`, `delete`, `pause`, `resume`."""

import json
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import click

from ..advice import suggest
from ..connection import Cluster, with_cluster_and_json
from ..errors import CommandFailed, Conflict, NotFound
from ..output import confirm, note, visible, warn
from ..values import value_of
from .limits import RATES, rate_of

GROUP_OPTION = click.option("--group", metavar="NAME", help="Only this message group.")
STATES = ("ready", "in_flight", "delayed", "dead")
#: `ended` stands for all records.
RECORD_STATES = ("done", "cancelled", "expired", "purged", "skipped", "ended")
ALL_STATES = (*STATES, "waiting", *RECORD_STATES)
#: The settings that can remove existing messages.
REMOVING = frozenset({"message_ttl", "dead_ttl", "max_dead", "max_dead_bytes"})
#: Additional timeout while the cluster counts the messages that a setting removes.
COUNTING_SECONDS_MAX = 60.0
_REMOVALS = {"messages": "Messages lost", "dead": "Dead letters lost", "expiring": "Messages that expire earlier"}


@click.command("set")
@click.argument("queue")
@click.argument("settings", metavar="SETTING=VALUE...", nargs=-1)
@click.option("--group", metavar="NAME", help="Set concurrency, per_second, burst or paused for this message group.")
@click.option("--reset", "resets", is_flag=True, help="Remove the exception and the hold of --group.")
@click.option("--yes", "is_agreed", is_flag=True, help="Do not prompt for confirmation.")
@with_cluster_and_json
def set_command(
    cluster: Cluster, queue: str, settings: tuple[str, ...], group: str | None, *, resets: bool, is_agreed: bool
) -> None:
    """Change settings of QUEUE, such as `retry_delay=5`. `stats` shows the current settings.

    `concurrency`, `per_second` and `burst` limit the deliveries of the queue. `group_concurrency`, `group_per_second`
    and `group_burst` limit those of each message group. A rate is a number, or has a unit: 5/s, 100/m, 2/h, 1/d.

    `keep` is the number of seconds for which `job` shows a job after its end. 0 turns that off.

    The value `default` unsets `max_bytes`, `max_dead`, `max_dead_bytes`, `dead_ttl`, `retry_delay`,
    `retry_delay_max` or `group_concurrency`.

    In a terminal, asks first if a lower TTL or dead-letter limit affects existing messages. `dry_run=true` only
    counts these messages.
    """
    if resets and group is None:
        raise click.UsageError("--reset needs --group. To remove a limit of the queue, set it to 0.")
    if resets == bool(settings):
        raise click.UsageError("Give either SETTING=VALUE, such as retry_delay=5, or --group with --reset.")
    changes: dict[str, Any] = {"reset": True} if resets else {}
    for each in settings:
        name, equals, value = each.partition("=")
        if not equals or name in ("", "queue"):
            raise click.UsageError(f"`{each}` is not SETTING=VALUE, such as retry_delay=5.")
        changes[name] = _decoded(name, value)
        if changes[name] is None:
            raise click.UsageError(f"`{each}` would not change the setting. Give a value, or omit the setting.")
    if group is not None and changes.setdefault("group", group) != group:
        raise click.UsageError("--group and `group=` name different message groups.")
    _note_new(cluster, queue)
    if changes.get("dry_run"):
        preview = _configure(cluster, queue, changes)
        effect = _removals(preview) or "No message is affected."
        cluster.print_response(preview, lambda: click.echo(f"Dry run, nothing was changed. {effect}"))
        return
    asks = not is_agreed and not REMOVING.isdisjoint(changes) and _is_interactive()
    if asks and (effect := _preview(cluster, queue, changes)) and not confirm(f"{effect} Continue?"):
        raise CommandFailed("Nothing was changed.")
    response = _configure(cluster, queue, changes)
    if "removes" in response:
        warn(_removals(response))
    cluster.print_response(response, lambda: None)


def _decoded(name: str, given: str) -> Any:
    if name in RATES and given != "null":
        return rate_of(name, given)
    value = value_of(given)
    return value if isinstance(value, str) else json.loads(bytes(value))


def _configure(cluster: Cluster, queue: str, changes: Mapping[str, Any]) -> dict[str, Any]:
    wait = 0.0 if REMOVING.isdisjoint(changes) else COUNTING_SECONDS_MAX
    return cluster.run(lambda client: client.ask("queue.config", {"queue": queue, **changes}, wait=wait))


def _preview(cluster: Cluster, queue: str, changes: Mapping[str, Any]) -> str:
    """Describes what the settings would remove. Returns "" if they affect no message."""
    return _removals(_configure(cluster, queue, {**changes, "dry_run": True}))


def _removals(response: Mapping[str, Any]) -> str:
    counts = response.get("removes", {})
    return " ".join(f"{label}: {counts[name]}." for name, label in _REMOVALS.items() if counts.get(name))


@click.command("redrive")
@click.argument("queue")
@click.argument("ids", metavar="[ID]...", nargs=-1)
@GROUP_OPTION
@with_cluster_and_json
def redrive_command(cluster: Cluster, queue: str, ids: tuple[str, ...], group: str | None) -> None:
    """Requeue the dead letters of QUEUE.

    Without IDs, requeues all dead letters. If QUEUE is a dead-letter queue, the messages with these IDs return to the
    queues in which they have failed; `move` sends all back.

    Prints how many were requeued. The exit code is 3 if a queue became full first, and 5 if an ID was skipped. If
    authentication is on, this requires the role `admin`.
    """
    # A node of 0.5.0 reports the redrive of a missing queue as a success.
    stats_of(cluster, queue)
    response = _sweep(cluster, "queue.redrive", queue=queue, msg_ids=ids or None, group=group)
    moved = f"Requeued: {response['moved']}."
    if "limit" in response and ids:
        full = f"The queue to which the next message would return is full ({response['limit']})."
        raise Conflict(f"{moved} {full} Repeat the command when it has room.", response)
    if "limit" in response:
        left = f"Dead letters left: {response['dead']}. Repeat the command when the queue has room."
        raise Conflict(f"{moved} `{queue}` is full ({response['limit']}). {left}", response)
    if (missing := len({*ids}) - response["moved"]) > 0:
        listing = suggest("queue", "peek", queue, "--state", "dead")
        owner = f"`{queue}`" if group is None else f"the group `{group}`"
        skipped = f"IDs that are no dead letters of {owner}, are in flight, or have lost their source: {missing}."
        raise NotFound(f"{moved} {skipped} See {listing}.", response)
    cluster.print_response(response, lambda: click.echo(response["moved"]))


@click.command("purge")
@click.argument("queue")
@click.option("--state", type=click.Choice(ALL_STATES), help="Only this state. Default: ready, delayed and dead.")
@GROUP_OPTION
@click.option("--yes", "is_agreed", is_flag=True, help="Do not prompt for confirmation.")
@with_cluster_and_json
def purge_command(cluster: Cluster, queue: str, state: str | None, group: str | None, *, is_agreed: bool) -> None:
    """Delete the messages of QUEUE permanently.

    A job with a `keep` leaves a record, which still counts towards the limits. `--state ended` deletes all records.

    Prints the number of deleted messages. If authentication is on, this requires the role `admin`.
    """
    stats = stats_of(cluster, queue, group=group)
    states = [state] if state else [each for each in STATES if each != "in_flight"]
    as_of = None if is_agreed else _confirm_loss(stats, states)
    response = _sweep(cluster, "queue.purge", queue=queue, state=state, group=group, as_of=as_of)
    cluster.print_response(response, lambda: click.echo(response["purged"]))


@click.command("delete")
@click.argument("queue")
@click.option("--force", "is_forced", is_flag=True, help="Delete even if messages are in flight.")
@click.option("--yes", "is_agreed", is_flag=True, help="Do not prompt for confirmation.")
@with_cluster_and_json
def delete_command(cluster: Cluster, queue: str, *, is_forced: bool, is_agreed: bool) -> None:
    """Delete QUEUE with its messages, records, settings and counters.

    Prints the number of deleted messages. If authentication is on, this requires the role `admin`.
    """
    stats = stats_of(cluster, queue)
    response = {"ok": False, "reason": "in_flight", "in_flight": stats["in_flight"]}
    if is_agreed or is_forced or not stats["in_flight"]:
        as_of = None if is_agreed else _confirm_loss(stats, (*STATES, "waiting", "ended"))
        response = _sweep(cluster, "queue.delete", queue=queue, force=is_forced, as_of=as_of)
    if not response["ok"]:
        taken = response["in_flight"]
        raise Conflict(f"`{queue}` was not deleted. Messages in flight: {taken}. --force drops these, too.", response)
    if "schedules" in response:
        names = ", ".join(response["schedules"])
        unschedule = suggest("queue", "unschedule")
        warn(f"These schedules will recreate `{queue}`: {names}. {unschedule} removes a schedule.")
    cluster.print_response(response, lambda: click.echo(response["purged"]))


@click.command("pause")
@click.argument("queue")
@GROUP_OPTION
@with_cluster_and_json
def pause_command(cluster: Cluster, queue: str, group: str | None) -> None:
    """Stop deliveries from QUEUE. Messages can still be sent to it.

    Exit code 5: QUEUE does not exist. `set QUEUE paused=true` creates a paused queue.
    """
    _set_paused(cluster, queue, group, is_paused=True)


@click.command("resume")
@click.argument("queue")
@click.option("--group", metavar="NAME", help="Resume this message group instead.")
@with_cluster_and_json
def resume_command(cluster: Cluster, queue: str, group: str | None) -> None:
    """Resume deliveries from QUEUE, after a pause or during a hold."""
    _set_paused(cluster, queue, group, is_paused=False)


def _sweep(cluster: Cluster, operation: str, **fields: Any) -> dict[str, Any]:
    """Runs a redrive, purge or delete to its end. Shows the progress in a terminal."""
    # Imported late, so that `--help` stays fast.
    from mufakat._queueing.sweeps import sweep

    body = {name: value for name, value in fields.items() if value is not None}
    is_shown = False

    def show(done: int, count: int) -> None:
        nonlocal is_shown
        is_shown = True
        click.echo(f"\r{done:,} of {count:,} messages. Ctrl-C does not stop the operation.", nl=False, err=True)

    try:
        return cluster.run(lambda client: sweep(client, operation, body, show if _is_interactive() else None))
    finally:
        if is_shown:
            click.echo(err=True)


def _is_interactive() -> bool:
    return sys.stdin.isatty() and sys.stderr.isatty()


def _set_paused(cluster: Cluster, queue: str, group: str | None, *, is_paused: bool) -> None:
    stats_of(cluster, queue)
    response = _configure(cluster, queue, {"paused": is_paused, **({} if group is None else {"group": group})})
    subject = f"`{queue}`" if group is None else f"The message group `{group}` of `{queue}`"
    cluster.print_response(response, lambda: note(f"{subject} is {'paused' if is_paused else 'resumed'}."))


def _note_new(cluster: Cluster, queue: str) -> None:
    """Warns if the queue does not exist. The user may be preparing a new queue, or may have mistyped the name."""
    if not cluster.read("queue.stats", queue=queue)["exists"]:
        advice = f"If the name is wrong, {suggest('queue', 'list')} shows all queues."
        click.echo(visible(f"`{queue}` is new. {advice}"), err=True)


def stats_of(
    cluster: Cluster, queue: str, response: Mapping[str, Any] | None = None, *, group: str | None = None
) -> dict[str, Any]:
    """Returns the statistics of a queue or of its message group. Raises `NotFound`, with `response` attached, if the
    queue does not exist and has no schedule."""
    stats = cluster.read("queue.stats", queue=queue, group=group)
    if not stats["exists"] and not cluster.read("queue.schedules", queue=queue, limit=1)["schedules"]:
        raise NotFound(absent(queue), response)
    return stats


def absent(queue: str) -> str:
    return f"There is no queue `{queue}`: {suggest('queue', 'list')} shows all."


def _confirm_loss(stats: dict[str, Any], states: Sequence[str]) -> str:
    """Prompts for confirmation that the messages in these states will be lost. Raises an error unless the user
    agrees. Returns the mark that spares the messages that arrive during the prompt."""
    # An older node has neither records nor waiting messages.
    counts = {**stats, **stats.get("records_by_state", {}), "ended": stats.get("records", 0)}
    count = sum(counts.get(each, 0) for each in states)
    if not sys.stdin.isatty():
        raise click.UsageError(f"Messages that would be lost: {count}. Without a terminal, confirm with --yes.")
    if not confirm(f"Messages that will be lost: {count}. Continue?"):
        raise CommandFailed("Nothing was changed.")
    return str(stats["mark"])


ADMINISTRATION: tuple[click.Command, ...] = (
    set_command, redrive_command, purge_command, delete_command, pause_command, resume_command,
)  # fmt: skip
