"""`mufakat queue`: its names and arguments, and what it prints.

A message that was taken is named `ID:RECEIPT`: whoever took it too long ago cannot acknowledge what somebody else has
now.
"""

import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from mufakat_cli.asking import Cluster, asks, reaches
from mufakat_cli.commands import Verbs
from mufakat_cli.errors import CommandFailed, Conflict, NotFound, paused
from mufakat_cli.moves import MOVES
from mufakat_cli.schedules import COMMANDS
from mufakat_cli.showing import NONE, as_text, in_bytes, note, print_table, print_value, seconds, visible
from mufakat_cli.values import HELP, Seconds, command_of, value_of

STATES = ("ready", "in_flight", "delayed", "dead")
#: Messages that one question may ask for.
PEEK_MAX = 100
#: Messages that one request takes.
TAKEN_MAX = 1_000
#: The longest time for which the cluster lets anybody wait.
WAIT_SECONDS_MAX = 3600.0
#: The longest delay, and the longest time for which a message is kept.
DELAY_SECONDS_MAX = 366 * 86_400.0
#: The longest time for which others do not get a message.
VISIBILITY_SECONDS_MAX = 12 * 3600.0
#: Why a message was not taken back, by what the cluster says of it.
NOT_CANCELLED = {
    "in_flight": "somebody works on it, and is told to stop",
    "not_found": "it does not wait: it is done, cancelled or a dead letter",
}


class Moment(click.ParamType):  # type: ignore[type-arg]  # it has none before click 8.5
    """A time of the day, which is the next one, or a date with a time. Without a zone, it is that of this machine."""

    name = "moment"

    def convert(self, value: Any, param: click.Parameter | None, context: click.Context | None) -> str:
        try:
            return _moment(value).astimezone(UTC).isoformat()
        except (ValueError, OverflowError, OSError):
            self.fail(f"{value!r} is no moment such as 08:00 or 2026-12-21T08:00:00+01:00.", param, context)


def _moment(text: str) -> datetime:
    now = datetime.now()
    try:
        at = datetime.combine(now, datetime.strptime(text, "%H:%M").time())
    except ValueError:
        return datetime.fromisoformat(text)
    return at if at > now else at + timedelta(days=1)


@click.group("queue", cls=Verbs)
def command() -> None:
    """Send messages, take them, look after queues."""


for _each in (*COMMANDS, *MOVES):
    command.add_command(_each)


@command.command("send", help=f"Put VALUE into QUEUE, and print the id of the message.\n\n{HELP}")
@click.argument("queue")
@click.argument("value")
@click.option("--text", "is_text", is_flag=True, help="VALUE is text, also where it looks like JSON.")
@click.option("--delay", type=Seconds(most=DELAY_SECONDS_MAX), help="Until somebody can get it.")
@click.option("--at", type=Moment(), help="When somebody can get it: 08:00, or 2026-12-21T08:00:00+01:00.")
@click.option("--priority", type=click.IntRange(0, 9), help="0 to 9, higher first.")
@click.option("--ttl", type=Seconds(above=True, most=DELAY_SECONDS_MAX), help="Then nobody gets it.")
@click.option("--group", metavar="NAME", help="One after the other with the others of this group.")
@click.option("--once", "dedup_id", metavar="NAME", help="Not while there is another one with this name.")
@click.option("--header", "headers", metavar="NAME=TEXT", multiple=True, help="What goes along. Can be repeated.")
@click.option("--key", metavar="NAME", help="Sent again with the same name within ten minutes, it is put in once.")
@asks
def send_command(
    cluster: Cluster,
    queue: str,
    value: str,
    delay: float | None,
    at: str | None,
    priority: int | None,
    ttl: float | None,
    group: str | None,
    dedup_id: str | None,
    headers: tuple[str, ...],
    key: str | None,
    *,
    is_text: bool,
) -> None:
    if at is not None and delay is not None:
        raise click.UsageError("--at and --delay do not go together: both say when somebody can get it.")
    message: dict[str, Any] = {"payload": value_of(value, is_text=is_text), "delay": delay, "priority": priority}
    message |= {"group": group, "dedup_id": dedup_id, "headers": dict(map(_header, headers)) or None}
    answer = cluster.ask("queue.push", idempotency_key=key, queue=queue, ttl=ttl, not_before=at, **message)
    if "warning" in answer:
        click.echo(visible(f"Warning: {answer['warning']}"), err=True)
    if answer.get("duplicate"):
        note(f"`{dedup_id}` is there already.")
    cluster.tell(answer, lambda: click.echo(answer["msg_id"]))


def _header(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.UsageError(f"`{text}` is no NAME=TEXT, such as trace=4bf9.")
    return name, value


@command.command("receive")
@click.argument("queue")
@click.option(
    "--wait", type=Seconds(most=WAIT_SECONDS_MAX), default=0.0, help="For one to come."
)
@click.option("--max", "count", type=click.IntRange(1, TAKEN_MAX), default=1, help="Take so many, if there are.")
@click.option(
    "--visibility",
    type=Seconds(above=True, most=VISIBILITY_SECONDS_MAX),
    help="Until others get it; else 30.",
)
@click.option("--ack", "is_done", is_flag=True, help="Print the values alone, then acknowledge them.")
@asks
def receive_command(
    cluster: Cluster, queue: str, wait: float, count: int, visibility: float | None, *, is_done: bool
) -> None:
    """Take a message from QUEUE. It comes back unless it is acknowledged in time.

    Prints the name of this delivery, for `ack` and `nack`, and the value behind it. Exit code 5 means that there is
    none, and 3 that the queue is paused.
    """
    if is_done and sys.stdout is None:
        raise click.UsageError("Standard output is closed, and --ack would lose what it cannot print.")
    answer = cluster.ask("queue.deq", wait=wait, queue=queue, max=count, visibility=visibility)
    if not answer["ok"]:
        stats = _stats_of(cluster, queue, answer)
        if stats["settings"]["paused"] and stats["ready"]:
            raise paused(queue, answer)
        if stats.get("held_up"):
            raise NotFound(f"`{queue}` has messages, and each waits until another one of its group is done.", answer)
        raise NotFound(f"`{queue}` has no message that is ready.", answer)
    messages = answer["messages"] if count > 1 else [answer]
    names = [f"{each['msg_id']}:{each['receipt']}" for each in messages]

    def show() -> None:
        for name, each in zip(names, messages, strict=True):
            if is_done:
                print_value(each["payload"])
            else:
                # One line for each, whatever the text has.
                click.echo(f"{name} {visible(as_text(each['payload']))}")
        if not is_done:
            note(f"When it is done: `mufakat queue ack {' '.join(names)}`. Else it comes back.")

    cluster.tell(answer, show)
    if is_done:
        # Only now: what could not be printed comes back.
        done = [{"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in messages]
        _check_delivered([each["msg_id"] for each in messages], cluster.ask("queue.ack", messages=done))


@command.command("run", context_settings={"allow_interspersed_args": False}, options_metavar="[OPTIONS]")
@click.argument("queue")
@click.argument("words", metavar="-- COMMAND [ARGS]...", nargs=-1, type=click.UNPROCESSED)
@click.option("--concurrency", type=click.IntRange(1), default=1, show_default=True, help="So many at one time.")
@click.option("--idle", type=Seconds(), help="End once there was nothing to do for so long. By default never.")
@reaches
def run_command(
    cluster: Cluster, queue: str, words: tuple[str, ...], concurrency: int, idle: float | None
) -> None:
    """Run COMMAND for each message of QUEUE.

    It gets the value as a line on standard input. If its exit code is 0, the message is done. Else it comes again
    after a while, to this machine or another one, and so it does if this machine vanishes.
    """
    words = command_of(words)
    if shutil.which(words[0]) is None:
        is_there = os.path.dirname(words[0]) and os.path.exists(words[0])
        raise click.UsageError(f"`{words[0]}` cannot be run." if is_there else f"There is no command `{words[0]}`.")
    # Imported here: it takes a moment, and help needs none of it.
    from mufakat_cli.running import Worker

    sys.exit(cluster.run(lambda client: Worker(words, concurrency, idle).run(client, queue)))


@command.command("ack")
@click.argument("messages", metavar="MESSAGE...", nargs=-1, required=True)
@asks
def ack_command(cluster: Cluster, messages: tuple[str, ...]) -> None:
    """Say that messages are done.

    Each is named by what `receive` printed of it. Exit code 5 means that one is done already, or came back.
    """
    answer = cluster.ask("queue.ack", messages=[_delivery(each) for each in messages])
    _check_delivered(messages, answer)
    cluster.tell(answer, lambda: None)


@command.command("nack")
@click.argument("message")
@click.option("--delay", type=Seconds(most=DELAY_SECONDS_MAX), help="Until somebody can get it again.")
@click.option("--reason", metavar="TEXT", help="Why, for who looks at the message.")
@click.option("--dead", "is_dead", is_flag=True, help="Put it to the dead letters: nobody can do it.")
@asks
def nack_command(cluster: Cluster, message: str, delay: float | None, reason: str | None, *, is_dead: bool) -> None:
    """Give a message back: the next one gets it at once.

    It is named by what `receive` printed of it.
    """
    if is_dead and delay is not None:
        raise click.UsageError("--dead and --delay do not go together: nobody gets a dead letter.")
    operation = "queue.reject" if is_dead else "queue.nack"
    answer = cluster.ask(operation, delay=delay, reason=reason, **_delivery(message))
    _check_delivered((message,), answer)
    cluster.tell(answer, lambda: None)


@command.command("cancel")
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@asks
def cancel_command(cluster: Cluster, ids: tuple[str, ...]) -> None:
    """Take messages back: nobody gets them any more.

    `send` printed their ids. Exit code 3 means that somebody works on one, and 5 that one is done already.
    """
    answer = cluster.ask("queue.cancel", msg_ids=ids)
    states = [each["state"] for each in answer["results"]]
    left = [f"{id}: {NOT_CANCELLED[state]}" for id, state in zip(ids, states, strict=True) if state in NOT_CANCELLED]
    if left:
        raise (Conflict if "in_flight" in states else NotFound)(f"{'; '.join(left)}.", answer)
    cluster.tell(answer, lambda: None)


@command.command("peek")
@click.argument("queue")
@click.option("--state", type=click.Choice(STATES), default="ready", show_default=True)
@click.option("--contains", metavar="TEXT", help="Those that have this text in their value.")
@click.option("--id", "message", metavar="ID", help="This message alone, whatever its state.")
@click.option("--after", metavar="PLACE", help="Go on where a list ended.")
@click.option("--limit", type=click.IntRange(1), default=10, show_default=True, help="So many at most.")
@asks
def peek_command(
    cluster: Cluster, queue: str, state: str, contains: str | None, message: str | None, after: str | None, limit: int
) -> None:
    """Look at messages of QUEUE, and leave them where they are."""
    asked = {"queue": queue, "state": state, "contains": contains, "msg_id": message, "after": after}
    answer = cluster.listed("queue.peek", "messages", limit, page_max=PEEK_MAX, **asked)
    if message and not answer["messages"]:
        raise NotFound(f"There is no message {message}.")

    def show() -> None:
        headings = ["ID", "AGE", "DELIVERIES", "PRIORITY", "VALUE"]
        rows = [
            [each["msg_id"], seconds(each["age_s"]), each["deliveries"], each["priority"], as_text(each["payload"])]
            for each in answer["messages"]
        ]
        if answer["state"] == "in_flight":
            headings.insert(-1, "WITH")
            for row, each in zip(rows, answer["messages"], strict=True):
                row.insert(-1, _consumer(each))
        elif answer["state"] == "delayed":
            headings.insert(-1, "COMES IN")
            for row, each in zip(rows, answer["messages"], strict=True):
                row.insert(-1, seconds(each["due_in_s"]))
        elif answer["state"] == "dead":
            headings.insert(-1, "WHY")
            for row, each in zip(rows, answer["messages"], strict=True):
                row.insert(-1, each.get("failed", {}).get("reason") or NONE)
        print_table(headings, rows)

    cluster.tell(answer, show)


@command.command("list")
@click.option("--prefix", default="", help="Those whose names begin so.")
@click.option("--contains", metavar="TEXT", help="Those with this in their names.")
@click.option("--sort", type=click.Choice((*STATES, "oldest")), help="First those with the most of it.")
@click.option("--after", metavar="QUEUE", help="Those behind this one.")
@click.option("--limit", type=click.IntRange(1), default=100, show_default=True, help="So many at most.")
@asks
def list_command(
    cluster: Cluster, prefix: str, contains: str | None, sort: str | None, after: str | None, limit: int
) -> None:
    """List the queues, and how many messages each has."""
    answer = cluster.listed("queue.list", "queues", limit, prefix=prefix, contains=contains, sort=sort, after=after)

    def show() -> None:
        rows = [
            (
                each["queue"],
                *(each[state] for state in STATES),
                in_bytes(each["bytes"]),
                "paused" if each["settings"]["paused"] else "",
            )
            for each in answer["queues"]
        ]
        print_table(("QUEUE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "SIZE", ""), rows)

    cluster.tell(answer, show)


@command.command("stats")
@click.argument("queue")
@asks
def stats_command(cluster: Cluster, queue: str) -> None:
    """Show how QUEUE stands: what it has, what it did, how it is set."""
    answer = cluster.read("queue.stats", queue=queue)

    def show() -> None:
        if not answer["exists"]:
            click.echo(visible(_absent(queue)), err=True)
        told = {name: value for name, value in answer.items() if name not in ("ok", "queue", "exists", "settings")}
        rows = [(name.replace("_", " "), NONE if value is None else value) for name, value in told.items()]
        print_table(("MESSAGES", ""), rows)
        click.echo()
        settings = [(name, NONE if value is None else as_text(value)) for name, value in answer["settings"].items()]
        print_table(("SETTING", ""), settings)

    cluster.tell(answer, show)


@command.command("set")
@click.argument("queue")
@click.argument("settings", metavar="SETTING=VALUE...", nargs=-1, required=True)
@asks
def set_command(cluster: Cluster, queue: str, settings: tuple[str, ...]) -> None:
    """Change settings of QUEUE, such as `retry_delay=5`. `stats` shows what it has."""
    changes: dict[str, Any] = {}
    for each in settings:
        name, equals, value = each.partition("=")
        if not equals or name in ("", "queue"):
            raise click.UsageError(f"`{each}` is no SETTING=VALUE, such as retry_delay=5.")
        changes[name] = value_of(value, is_text=False)
    _note_new(cluster, queue)
    cluster.tell(cluster.ask("queue.config", queue=queue, **changes), lambda: None)


@command.command("redrive")
@click.argument("queue")
@click.argument("ids", metavar="[ID]...", nargs=-1)
@asks
def redrive_command(cluster: Cluster, queue: str, ids: tuple[str, ...]) -> None:
    """Put the dead letters of QUEUE back as if they were new.

    All, or those with these ids. Prints how many there were. With tokens in use this needs one of the role `admin`.
    """
    _stats_of(cluster, queue)
    answer = cluster.ask("queue.redrive", queue=queue, msg_ids=ids or None)
    cluster.tell(answer, lambda: click.echo(answer["moved"]))


@command.command("purge")
@click.argument("queue")
@click.option("--state", type=click.Choice(STATES), help="Only these. Else all but those that somebody has.")
@click.option("--yes", "is_agreed", is_flag=True, help="Go on without being asked.")
@asks
def purge_command(cluster: Cluster, queue: str, state: str | None, *, is_agreed: bool) -> None:
    """Drop the messages of QUEUE for good.

    Prints how many there were. With tokens in use this needs one of the role `admin`.
    """
    stats = _stats_of(cluster, queue)
    if not is_agreed:
        _ask_to_lose(sum(stats[each] for each in ([state] if state else STATES) if each != "in_flight" or state))
    answer = cluster.ask("queue.purge", queue=queue, state=state)
    cluster.tell(answer, lambda: click.echo(answer["purged"]))


@command.command("delete")
@click.argument("queue")
@click.option("--force", "is_forced", is_flag=True, help="Also where somebody has messages.")
@click.option("--yes", "is_agreed", is_flag=True, help="Go on without being asked.")
@asks
def delete_command(cluster: Cluster, queue: str, *, is_forced: bool, is_agreed: bool) -> None:
    """Drop QUEUE with all that it holds, its settings and its counters.

    Prints how many messages there were. With tokens in use this needs one of the role `admin`.
    """
    stats = _stats_of(cluster, queue)
    if not is_agreed and (is_forced or not stats["in_flight"]):
        _ask_to_lose(sum(stats[each] for each in STATES))
    answer = cluster.ask("queue.delete", queue=queue, force=is_forced)
    if not answer["ok"]:
        taken = answer["in_flight"]
        raise Conflict(f"Somebody has messages of `{queue}`: {taken}. --force drops these, too.", answer)
    cluster.tell(answer, lambda: click.echo(answer["purged"]))


@command.command("pause")
@click.argument("queue")
@asks
def pause_command(cluster: Cluster, queue: str) -> None:
    """Let nobody take messages from QUEUE. They can still be sent."""
    _set_paused(cluster, queue, True, f"`{queue}` is paused.")


@command.command("resume")
@click.argument("queue")
@asks
def resume_command(cluster: Cluster, queue: str) -> None:
    """End a pause of QUEUE."""
    _set_paused(cluster, queue, False, f"`{queue}` goes on.")


def _set_paused(cluster: Cluster, queue: str, is_paused: bool, told: str) -> None:
    _note_new(cluster, queue)
    cluster.tell(cluster.ask("queue.config", queue=queue, paused=is_paused), lambda: note(told))


def _note_new(cluster: Cluster, queue: str) -> None:
    """It may be meant for messages that are yet to come, or be mistyped."""
    if not cluster.read("queue.stats", queue=queue)["exists"]:
        click.echo(visible(f"`{queue}` is new: `mufakat queue list` shows those that there were."), err=True)


def _stats_of(cluster: Cluster, queue: str, answer: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Raises: Nothing: there is no such queue, which goes with the `answer` that the command got."""
    stats = cluster.read("queue.stats", queue=queue)
    if not stats["exists"]:
        raise NotFound(_absent(queue), answer)
    return stats


def _absent(queue: str) -> str:
    return f"There is no queue `{queue}`: `mufakat queue list` shows all."


def _ask_to_lose(count: int) -> None:
    """Return where somebody at the terminal agrees that so many messages go."""
    if not sys.stdin.isatty():
        raise click.UsageError(f"Messages that would be lost: {count}. Nobody can be asked here; --yes goes on.")
    if not _is_agreed(f"Messages that will be lost: {count}. Go on?"):
        raise CommandFailed("Nothing was changed.")


def _is_agreed(question: str) -> bool:
    """What somebody at the terminal says. Raises: KeyboardInterrupt: Ctrl-C."""
    try:
        return click.confirm(question, err=True)
    except click.Abort as abort:
        # click makes the same of Ctrl-C and of an input that has ended.
        if isinstance(abort.__context__, KeyboardInterrupt):
            raise KeyboardInterrupt from None
        raise


def _consumer(message: dict[str, Any]) -> str:
    """Who has it, as far as that is recorded."""
    return f"{message['consumer']} via {message['node']}" if message.get("consumer") else NONE


def _delivery(text: str) -> dict[str, Any]:
    """The delivery that `receive` printed as `ID:RECEIPT`; of an id alone, the present one."""
    message, _, receipt = text.partition(":")
    return {"msg_id": message, **({"receipt": receipt} if receipt else {})}


def _check_delivered(messages: Sequence[str], answer: dict[str, Any]) -> None:
    """Raises: Nothing: a message is not in flight; Conflict: somebody else has it."""
    if answer["ok"]:
        return
    results = answer.get("results") or [{"ok": False, "reason": answer["reason"]}]
    wrong = [text for text, result in zip(messages, results, strict=True) if not result["ok"]]
    if answer["reason"] == "stale_receipt":
        raise Conflict(f"{', '.join(wrong)}: it came back, and was delivered again.", answer)
    raise NotFound(f"{', '.join(wrong)}: it is done already, or came back.", answer)
