"""The `mufakat queue` commands.

A received message is identified as `ID:RECEIPT`. The receipt prevents a slow consumer from acknowledging a message
that was redelivered to another consumer.
"""

import os
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from itertools import starmap
from typing import TYPE_CHECKING, Any

import click

from ..advice import suggest
from ..commands import ServiceCommands
from ..connection import Cluster, with_cluster, with_cluster_and_json
from ..errors import Conflict, NotFound
from ..listings import Cells, Page, limit_option, print_pages, ranked_pages
from ..output import (
    NONE,
    as_text,
    check_raw_output,
    in_bytes,
    note,
    print_raw,
    print_table,
    print_value,
    seconds,
    visible,
    warn,
)
from ..values import HELP, RAW_OPTION, Seconds, command_of, lines_of, looks_like_json_lines, value_of
from .admin import ADMINISTRATION, ALL_STATES, GROUP_OPTION, RECORD_STATES, STATES, absent, stats_of
from .batches import batch_command
from .jobs import JOBS
from .limits import RATES, held_back, in_words, is_held_back, limit_of, rate_text
from .moves import MOVES
from .schedules import COMMANDS, UNTIL_STARTED_OPTION, dedup_of
from .sets import find_held_back, source_from, with_set_options
from .waiting import WAIT_SECONDS_MAX

if TYPE_CHECKING:
    from mufakat.holds import Scope

#: Maximum number of messages in one `queue.peek` request.
PEEK_MAX = 100
#: Maximum number of message groups in one `queue.groups` request.
GROUPS_MAX = 1_000
#: Maximum number of messages in one `queue.deq` request.
TAKEN_MAX = 1_000
#: Maximum delay and maximum TTL of a message.
DELAY_SECONDS_MAX = 366 * 86_400.0
#: Maximum visibility timeout.
VISIBILITY_SECONDS_MAX = 12 * 3600.0
#: Default time for running commands after SIGTERM. It is that of the library, whose import would slow `--help`.
DRAIN_SECONDS = 8
#: What a nack can hold.
HOLDS = ("group", "queue")
#: Message state -> the heading and the cell of the column that `peek` adds for that state.
_STATE_COLUMNS: dict[str, tuple[str, Callable[[dict[str, Any]], str]]] = {
    "in_flight": ("CONSUMER", lambda row: f"{row['consumer']} via {row['node']}" if row.get("consumer") else NONE),
    "delayed": ("DUE IN", lambda row: seconds(row["due_in_s"])),
    "dead": ("WHY", lambda row: row.get("failed", {}).get("reason") or NONE),
    **dict.fromkeys(RECORD_STATES, ("FORGOTTEN IN", lambda row: seconds(row["due_in_s"]))),
}


class Moment(click.ParamType):  # type: ignore[type-arg]  # not generic before click 8.5
    """Parses a date with a time, or a time such as 08:00 (the next 08:00). Uses the local time zone by default."""

    name = "moment"

    def convert(self, value: Any, param: click.Parameter | None, context: click.Context | None) -> str:
        try:
            return _moment(value).astimezone(UTC).isoformat()
        except ValueError, OverflowError, OSError:
            self.fail(f"{value!r} is not a time such as 08:00 or 2026-12-21T08:00:00+01:00.", param, context)


def _moment(text: str) -> datetime:
    now = datetime.now()
    try:
        at = datetime.combine(now, datetime.strptime(text, "%H:%M").time())
    except ValueError:
        return datetime.fromisoformat(text)
    return at if at > now else at + timedelta(days=1)


@click.group("queue", cls=ServiceCommands)
def command() -> None:
    """Send and receive messages, and manage queues."""


for _each in (*ADMINISTRATION, *COMMANDS, *MOVES, *JOBS, batch_command):
    command.add_command(_each)


@command.command("send", help=f"Send VALUE to QUEUE, and print the id of the message.\n\n{HELP}")
@click.argument("queue")
@click.argument("value")
@click.option("--text", "is_text", is_flag=True, help="Treat VALUE as text, even if it looks like JSON.")
@RAW_OPTION
@click.option("--lines", "has_lines", is_flag=True, help="Send each line as a message: JSON, or text with --text.")
@click.option("--delay", type=Seconds(most=DELAY_SECONDS_MAX), help="Delay before delivery.")
@click.option("--at", type=Moment(), help="Earliest delivery time: 08:00, or 2026-12-21T08:00:00+01:00.")
@click.option("--priority", type=click.IntRange(0, 9), help="0 to 9, higher first.")
@click.option("--ttl", type=Seconds(above=True, most=DELAY_SECONDS_MAX), help="Time until the message expires.")
@click.option("--group", metavar="NAME", help="Message group. By default, its messages run one at a time.")
@click.option("--once", "dedup_id", metavar="NAME", help="Skip if the queue has a message with this name.")
@UNTIL_STARTED_OPTION
@click.option("--kept", "is_kept", is_flag=True, help="With --once, also count a job that is dead or remembered.")
@click.option("--keep", type=Seconds(above=True, most=DELAY_SECONDS_MAX), help="Time to remember the ended job.")
@click.option("--batch", metavar="NAME", help="Add the message to this open batch. Needs --member.")
@click.option("--member", metavar="KEY", help="Its key in the batch. With --lines, the keys are KEY:1, KEY:2 etc.")
@click.option("--header", "headers", metavar="NAME=TEXT", multiple=True, help="A message header. Can be repeated.")
@click.option("--key", metavar="NAME", help="Idempotency key: a repeat within ten minutes enqueues nothing.")
@with_cluster_and_json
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
    keep: float | None,
    batch: str | None,
    member: str | None,
    headers: tuple[str, ...],
    key: str | None,
    *,
    is_text: bool,
    is_raw: bool,
    has_lines: bool,
    until_started: bool,
    is_kept: bool,
) -> None:
    if at is not None and delay is not None:
        raise click.UsageError("--at and --delay cannot be combined: both set the delivery time.")
    options: dict[str, Any] = {"delay": delay, "not_before": at, "priority": priority, "ttl": ttl, "group": group}
    options["headers"] = dict(map(_header, headers)) or None
    options["dedup"] = dedup_of(dedup_id, until_started=until_started, is_kept=is_kept)
    if (batch is None) != (member is None):
        raise click.UsageError("Give both --batch and --member, which is the key of the message in its batch.")
    if batch is not None and dedup_id is not None:
        raise click.UsageError("--once and --batch cannot be combined: --member already prevents duplicates.")
    options |= {"keep": keep, "batch": batch, "member": member}
    if has_lines:
        if is_raw:
            raise click.UsageError("--raw and --lines cannot be combined: bytes have no lines. Use --text.")
        if dedup_id is not None:
            raise click.UsageError("--once and --lines cannot be combined: only one line would be sent. Use --key.")
        _send_lines(cluster, queue, lines_of(value, is_text=is_text), options, key)
        return
    payload = value_of(value, is_text=is_text, is_raw=is_raw)
    if not is_text and looks_like_json_lines(value, payload):
        warn("all lines form one message. Use --lines for one message per line, or --text.")
    options |= {"payload": payload, "dedup_id": dedup_id}
    response = cluster.ask("queue.push", idempotency_key=key, queue=queue, **options)
    if "warning" in response:
        warn(response["warning"])
    if response.get("duplicate"):
        note(f"`{dedup_id}` was already sent." if batch is None else f"`{member}` is already in the batch.")
    cluster.print_response(response, lambda: click.echo(response["msg_id"]))


def _send_lines(
    cluster: Cluster, queue: str, lines: Mapping[int, Any], options: Mapping[str, Any], key: str | None
) -> None:
    """Sends the values in order, in atomic batches, and prints their ids.

    Args:
        lines: the values by line number.
        options: the request fields of every message. Its line number is appended to `member`.
        key: the idempotency key of the whole input.
    """
    # Imported late, so that `--help` stays fast.
    from mufakat._values.arguments import key_of
    from mufakat._values.forms import batches

    try:
        # The hash leaves room for the batch's position within the maximum length of a key.
        prefix = key_of(key) and sha256(str(key).encode()).hexdigest()
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    common = {name: value for name, value in options.items() if value is not None}

    def message_of(number: int, value: Any) -> dict[str, Any]:
        member = {"member": f"{common['member']}:{number}"} if "member" in common else {}
        return {"payload": value, **common, **member}

    ids: list[str] = []
    known = 0
    try:
        for batch in batches(starmap(message_of, lines.items())):
            batch_key = prefix and f"{prefix}-{len(ids)}"
            response = cluster.ask("queue.enq_batch", idempotency_key=batch_key, queue=queue, messages=batch)
            if "warning" in response and not ids:
                warn(response["warning"])
            ids += response["msg_ids"]
            known += len(response.get("duplicates", ()))
    finally:
        if 0 < len(ids) < len(lines):
            click.echo(f"Sending stopped at line {[*lines][len(ids)]}. All earlier lines were sent.", err=True)
    if known:
        warn(f"Lines that were skipped, because the batch already has their keys: {known}.")

    def show() -> None:
        if ids:
            click.echo("\n".join(ids))
        else:
            note("The input has no values, so no message was sent.")

    cluster.print_response({"ok": True, "msg_ids": ids}, show)


def _header(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.UsageError(f"`{text}` is not NAME=TEXT, such as trace=4bf9.")
    return name, value


@command.command("receive")
@click.argument("names", metavar="[QUEUE]...", nargs=-1)
@with_set_options
@click.option("--wait", type=Seconds(most=WAIT_SECONDS_MAX), default=0.0, help="Time to wait for a message.")
@click.option("--max", "count", type=click.IntRange(1, TAKEN_MAX), default=1, help="Maximum number of messages.")
@click.option(
    "--visibility",
    type=Seconds(above=True, most=VISIBILITY_SECONDS_MAX),
    help="Time until the message is redelivered. Default: the queue's `visibility`.",
)
@click.option("--ack", "is_done", is_flag=True, help="Print only the values, then acknowledge them.")
@click.option("--raw", "is_raw", is_flag=True, help="With --ack, print only the bytes of one value.")
@with_cluster_and_json
def receive_command(
    cluster: Cluster,
    names: tuple[str, ...],
    prefix: str | None,
    wait: float,
    count: int,
    visibility: float | None,
    *,
    is_strict: bool,
    is_done: bool,
    is_raw: bool,
) -> None:
    """Receive a message from QUEUE. It is redelivered unless it is acknowledged in time.

    Prints ID:RECEIPT, which `ack` and `nack` need, followed by the value. With several names, --prefix or --strict,
    the name of the queue comes before the value, and tabs separate the fields. The exit code is 5 if no message is
    ready, and 3 if a pause or a delivery limit holds the messages back.
    """
    source = source_from(names, prefix, is_strict=is_strict)
    if is_done and sys.stdout is None:
        raise click.UsageError("Standard output is closed, so --ack would lose the messages.")
    if is_raw:
        if not is_done or count > 1:
            raise click.UsageError("--raw prints nothing but one value. Add --ack, and omit --max.")
        check_raw_output(is_json=cluster.is_json)
    is_set = len(names) != 1 or is_strict
    if is_set:
        response = cluster.ask("queue.deq", wait=wait, max=count, visibility=visibility, **source.fields)
        if not response["ok"]:
            if queue := cluster.run(lambda client: find_held_back(client, source)):
                raise held_back(queue, response)
            raise NotFound("None of these queues has a message to deliver.", response)
    else:
        response = _receive_from(cluster, names[0], count, wait, visibility)
    messages = response["messages"] if count > 1 else [response]
    receipts = [f"{each['msg_id']}:{each['receipt']}" for each in messages]

    def show() -> None:
        for receipt, each in zip(receipts, messages, strict=True):
            fields = ([] if is_done else [receipt]) + ([visible(each["queue"])] if is_set else [])
            start = "".join(field + ("\t" if is_set else " ") for field in fields)
            if is_raw:
                print_raw(each["payload"])
            elif is_done:
                print_value(start + as_text(each["payload"]))
            else:
                # Escape line breaks, so that each message takes one line.
                click.echo(start + visible(as_text(each["payload"])))
            if "source" in each:
                why = f": {each['failure']}" if "failure" in each else "."
                click.echo(visible(f"Message {each['msg_id']} has failed in `{each['source']}`{why}"), err=True)
        if not is_done:
            note(f"To prevent redelivery, acknowledge with {suggest('queue', 'ack', *receipts)}.")

    cluster.print_response(response, show)
    if is_done:
        # Acknowledge only after printing, so that a message that could not be printed is redelivered.
        done = [{"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in messages]
        _check_delivered([each["msg_id"] for each in messages], cluster.ask("queue.ack", messages=done))


def _receive_from(cluster: Cluster, queue: str, count: int, wait: float, visibility: float | None) -> dict[str, Any]:
    """Returns the response with the messages of one queue. Raises `CommandFailed` with the reason if it has none."""
    response = cluster.ask("queue.deq", wait=wait, queue=queue, max=count, visibility=visibility)
    if response["ok"]:
        return response
    stats = stats_of(cluster, queue, response)
    if is_held_back(stats):
        raise held_back(stats, response)
    if stats["held_up"]:
        raise NotFound(f"`{queue}` has messages, but each is blocked by its message group.", response)
    raise NotFound(f"`{queue}` has no ready messages.", response)


class RunCommand(click.Command):
    """Passes `has_separator`, which is true if `--` ends the options. click itself drops that word."""

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        given = [*args]
        try:
            rest = super().parse_args(context, args)
        except click.NoSuchOption as error:
            if error.option_name == "--follow-queue":
                raise click.UsageError(
                    "Remove --follow-queue: following the queue is the default.", context
                ) from None
            raise
        options = given[: len(given) - len(context.params.get("words") or ())]
        # In `--prefix -- cat`, the value is missing and `--` has taken its place.
        context.params["has_separator"] = options[-1:] == ["--"] and options[-2:-1] not in (["--prefix"], ["--queue"])
        return rest


@command.command("run", cls=RunCommand, context_settings={"allow_interspersed_args": False})
@click.argument("words", metavar="[QUEUE] -- COMMAND [ARGS]...", nargs=-1, type=click.UNPROCESSED)
@click.option("--queue", "names", metavar="NAME", multiple=True, help="A queue, instead of QUEUE. Can be repeated.")
@with_set_options
@click.option(
    "--concurrency", type=click.IntRange(1), default=1, show_default=True, help="Parallel commands in total."
)
@click.option(
    "--idle",
    type=Seconds(),
    help="Exit after this time without work, unless messages wait for their turn under a limit.",
)
@click.option(
    "--drain",
    type=Seconds(),
    default=DRAIN_SECONDS,
    show_default=True,
    help="After SIGTERM, give running commands this time to finish.",
)
@click.option("--hold", type=click.Choice(HOLDS), help="After exit code 75, deliver nothing of the group or queue.")
@click.option("--delay", type=Seconds(most=DELAY_SECONDS_MAX), help="Duration of --hold.")
@click.option("--raw", "is_raw", is_flag=True, help="Give COMMAND the bytes of the value, without a newline.")
@with_cluster
def run_command(
    cluster: Cluster,
    words: tuple[str, ...],
    names: tuple[str, ...],
    prefix: str | None,
    concurrency: int,
    idle: float | None,
    drain: float,
    hold: Scope | None,
    delay: float | None,
    *,
    has_separator: bool,
    is_raw: bool,
    is_strict: bool,
) -> None:
    """Run COMMAND for each message of QUEUE, or of the queues that --queue or --prefix selects.

    COMMAND receives the value as a line on standard input, and the name of the queue in MUFAKAT_QUEUE. Exit code 0
    acknowledges the message. If COMMAND fails or this host dies, the message is redelivered, possibly to another
    host. The queue's `retry_delay` and `visibility` decide when.
    """
    _check_hold(hold, delay)
    if delay is not None and not hold:
        raise click.UsageError("--delay needs --hold. For other retries, set the queue's `retry_delay`.")
    if prefix is None and not names:
        names, words = words[:1], words[1:]
    elif not has_separator:
        raise click.UsageError("Give --queue or --prefix a value, omit QUEUE, and put `--` before the command.")
    source = source_from(names, prefix, is_strict=is_strict)
    # `--` is optional after QUEUE. So in `a b -- c`, the word `b` is the command and cannot be a second queue.
    may_be_queue = "--" in words[1:] and words[0] != "--" and not has_separator
    hint = " For several queues, repeat --queue." if may_be_queue else ""
    words = command_of(words)
    if shutil.which(words[0]) is None:
        is_there = os.path.dirname(words[0]) and os.path.exists(words[0])
        problem = f"`{words[0]}` cannot be run." if is_there else f"There is no command `{words[0]}`."
        raise click.UsageError(problem + hint)
    if may_be_queue:
        warn(f"`{words[0]}` is the command, not a queue. If you meant that, put `--` before it.{hint}")
    # Imported late, so that `--help` stays fast.
    from mufakat import Hold

    from .worker import Worker

    asked = Hold(delay, hold) if hold and delay else None
    worker = Worker(source, words, concurrency, idle, drain, hold=asked, is_raw=is_raw)
    sys.exit(cluster.run(worker.run))


def _check_hold(hold: str | None, delay: float | None) -> None:
    if hold and not delay:
        raise click.UsageError("--hold needs a --delay above 0, which is the duration of the hold.")


@command.command("ack")
@click.argument("messages", metavar="MESSAGE...", nargs=-1, required=True)
@click.option("--result", metavar="VALUE", help="The result of one job with a `keep`, in the form of `send`.")
@with_cluster_and_json
def ack_command(cluster: Cluster, messages: tuple[str, ...], result: str | None) -> None:
    """Acknowledge messages.

    MESSAGE is the ID:RECEIPT that `receive` printed. Exit code 5 means that a message was already acknowledged or
    requeued.
    """
    if result is not None and len(messages) > 1:
        raise click.UsageError("--result belongs to one job. Give only one MESSAGE.")
    fields = {} if result is None else {"result": value_of(result)}
    response = cluster.ask("queue.ack", messages=[_delivery(each) | fields for each in messages])
    _check_delivered(messages, response)
    cluster.print_response(response, lambda: None)


@command.command("nack")
@click.argument("message")
@click.option(
    "--delay", type=Seconds(most=DELAY_SECONDS_MAX), help="Delay before redelivery, instead of the backoff."
)
@click.option("--hold", type=click.Choice(HOLDS), help="Deliver nothing of its group or queue during --delay.")
@click.option("--reason", metavar="TEXT", help="Reason for the failure, stored with the message.")
@click.option("--dead", "is_dead", is_flag=True, help="Make it a dead letter instead of redelivering it.")
@with_cluster_and_json
def nack_command(
    cluster: Cluster, message: str, delay: float | None, hold: str | None, reason: str | None, *, is_dead: bool
) -> None:
    """Return a message to its queue, by default for redelivery after the queue's backoff.

    MESSAGE is the ID:RECEIPT that `receive` printed.
    """
    if is_dead and (delay is not None or hold):
        other = "--hold" if hold else "--delay"
        raise click.UsageError(f"--dead and {other} cannot be combined: a dead letter is not redelivered.")
    _check_hold(hold, delay)
    if "receipt" not in (delivery := _delivery(message)):
        raise click.UsageError(
            f"`{message}` has no receipt, so it could name the delivery to another consumer. "
            "Give the ID:RECEIPT that `receive` printed."
        )
    operation = "queue.reject" if is_dead else "queue.nack"
    response = cluster.ask(operation, delay=delay, hold=hold, reason=reason, **delivery)
    _check_delivered((message,), response)
    cluster.print_response(response, lambda: None)


@command.command("peek")
@click.argument("queue")
@click.option("--state", type=click.Choice(ALL_STATES), default="ready", show_default=True)
@click.option("--contains", metavar="TEXT", help="Only messages whose value contains this text.")
@GROUP_OPTION
@click.option("--id", "msg_id", metavar="ID", help="Only this message, in any state.")
@click.option("--after", metavar="CURSOR", help="Continue a previous listing.")
@limit_option(on_terminal=10)
@with_cluster_and_json
def peek_command(cluster: Cluster, msg_id: str | None, limit: int | None, **filters: Any) -> None:
    """Show messages of QUEUE without receiving them.

    `waiting` is a final message that waits for its batch. The states after it are those of records, which stay for
    the `keep` of their job. `ended` stands for all records.
    """

    def pages() -> Iterator[Page]:
        for page in cluster.pages("queue.peek", "messages", limit, page_max=PEEK_MAX, msg_id=msg_id, **filters):
            if not page["ok"]:
                raise NotFound(absent(filters["queue"]), page)
            if msg_id and not page["messages"]:
                place = "" if filters["group"] is None else f" in the group `{filters['group']}`"
                raise NotFound(f"There is no message {msg_id}{place}.")
            yield page

    def cells_of(page: Page) -> Cells:
        headings = ["ID", "AGE", "DELIVERIES", "PRIORITY", "VALUE"]
        rows = [
            [each["msg_id"], seconds(each["age_s"]), each["deliveries"], each["priority"], as_text(each["payload"])]
            for each in page["messages"]
        ]
        if page["state"] in _STATE_COLUMNS:
            heading, cell_of = _STATE_COLUMNS[page["state"]]
            headings.insert(-1, heading)
            for row, each in zip(rows, page["messages"], strict=True):
                row.insert(-1, cell_of(each))
        if msg_id and "snoozed_s" in page["messages"][0]:
            headings.insert(-1, "SNOOZED FOR")
            rows[0].insert(-1, seconds(page["messages"][0]["snoozed_s"]))
        return headings, rows

    print_pages(cluster, pages(), "messages", cells_of)


@command.command("list")
@click.option("--prefix", default="", help="Only names with this prefix.")
@click.option("--contains", metavar="TEXT", help="Only names that contain this text.")
@click.option(
    "--sort",
    type=click.Choice((*STATES, "dead_letters", "oldest", "running", "bytes")),
    help="Sort by this value, highest first. `dead_letters` includes those in a dead-letter queue.",
)
@click.option("--after", metavar="QUEUE", help="Start after this queue.")
@limit_option()
@with_cluster_and_json
def list_command(cluster: Cluster, limit: int | None, **filters: Any) -> None:
    """List the queues, and how many messages each has."""

    def cells_of(page: Page) -> Cells:
        rows = [
            (
                each["queue"],
                *(each[state] for state in STATES),
                in_bytes(each["bytes"]),
                _remarks(each, filters["sort"]),
            )
            for each in page["queues"]
        ]
        return ("QUEUE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "SIZE", ""), rows

    pages = ranked_pages(cluster, "queue.list", "queues", limit, lambda each: _rank(each, filters["sort"]), **filters)
    print_pages(cluster, pages, "queues", cells_of)


def _rank(queue: Page, sort: str) -> float:
    if sort == "dead_letters":
        return float(queue["dead"] + queue["dead_elsewhere"])
    number = queue[{"oldest": "oldest_age_s", "running": "oldest_running_s"}.get(sort, sort)]
    return -1.0 if number is None else float(number)


#: What applies while one of these settings is unset.
_UNSET = {"retry_delay": "default backoff", **dict.fromkeys(("max_dead", "max_dead_bytes", "dead_ttl"), "no limit")}
#: The statistics that are shown only if they are not 0.
_OF_JOBS = ("waiting", "records", "record_bytes", "results_missing_total")


@command.command("stats")
@click.argument("queue")
@GROUP_OPTION
@with_cluster_and_json
def stats_command(cluster: Cluster, queue: str, group: str | None) -> None:
    """Show the message counts, the counters and the settings of QUEUE. Exit code 5: it does not exist."""
    response = cluster.read("queue.stats", queue=queue, group=group)
    if not response["exists"]:
        raise NotFound(absent(queue), response)

    def show() -> None:
        text = {name: value for name, value in response.items() if name not in ("ok", "queue", "exists", "settings")}
        text = {name: value for name, value in text.items() if value or name not in _OF_JOBS}
        text |= {f"records {state}": count for state, count in text.pop("records_by_state", {}).items()}
        if limit := text.get("limited_by"):
            text["limited_by"] = in_words(limit)
        rows = [(name.replace("_", " "), NONE if value is None else value) for name, value in text.items()]
        print_table(("MESSAGES", ""), rows)
        click.echo()
        settings = response["settings"].items()
        print_table(("SETTING", ""), [(name, _queue_setting(name, value)) for name, value in settings])

    cluster.print_response(response, show)


def _queue_setting(name: str, value: Any) -> str:
    return _UNSET[name] if value is None and name in _UNSET else _setting(name, value)


def _setting(name: str, value: Any) -> str:
    return rate_text(value) if name in RATES else NONE if value is None else as_text(value)


@command.command("groups")
@click.argument("queue")
@click.option("--top", type=click.IntRange(1, GROUPS_MAX), default=20, show_default=True, help="Number of groups.")
@with_cluster_and_json
def groups_command(cluster: Cluster, queue: str, top: int) -> None:
    """List the message groups of QUEUE that have the most ready messages."""
    from mufakat import Queue

    stats_of(cluster, queue)
    groups = cluster.run(lambda client: Queue(client, queue, visibility=None).largest_groups(top))

    def show() -> None:
        rows = [
            (
                each["group"],
                *(each[state] for state in STATES),
                seconds(each["oldest_age_s"]),
                in_words(each["limited_by"]) if each["limited_by"] else NONE,
            )
            for each in groups
        ]
        print_table(("GROUP", "READY", "IN FLIGHT", "DELAYED", "DEAD", "OLDEST", "LIMITED BY"), rows)

    cluster.print_response({"ok": True, "groups": groups}, show)


@command.command("exceptions")
@click.argument("queue")
@click.option("--after", metavar="GROUP", help="Start after this message group.")
@limit_option()
@with_cluster_and_json
def exceptions_command(cluster: Cluster, queue: str, after: str | None, limit: int | None) -> None:
    """List the message groups of QUEUE that have their own limits, or are paused or held.

    `-` means that the group follows the queue's setting. `set --group` changes an exception.
    """
    stats_of(cluster, queue)

    def cells_of(page: Page) -> Cells:
        rows = [
            (
                each["group"],
                *(_setting(name, each[name]) for name in ("concurrency", "per_second", "burst", "paused")),
                seconds(each["held_for_s"]),
            )
            for each in page["exceptions"]
        ]
        return ("GROUP", "CONCURRENCY", "RATE", "BURST", "PAUSED", "HELD FOR"), rows

    pages = cluster.pages("queue.exceptions", "exceptions", limit, queue=queue, after=after)
    print_pages(cluster, pages, "exceptions", cells_of)


def _remarks(queue: dict[str, Any], sort: str | None) -> str:
    remarks = ["paused"] if queue["settings"]["paused"] else []
    if (limit := limit_of(queue)) not in (None, "paused"):
        remarks.append(f"limited by {in_words(str(limit))}")
    if sort == "oldest" and queue["oldest_age_s"] is not None:
        remarks.append(f"waiting for {seconds(queue['oldest_age_s'])}")
    if sort == "running" and queue["oldest_running_s"] is not None:
        remarks.append(f"running for {seconds(queue['oldest_running_s'])}")
    if count := queue["dead_elsewhere"]:
        remarks.append(f"{count} dead in {queue['settings']['dead_letter_queue']}")
    if count := queue.get("waiting"):
        remarks.append(f"{count} waiting for a batch")
    if count := queue.get("records"):
        remarks.append(f"{count} {'record' if count == 1 else 'records'}")
    return ", ".join(remarks)


def _delivery(text: str) -> dict[str, Any]:
    """Parses `ID:RECEIPT`. Only an ack accepts an id without a receipt, which refers to the current delivery."""
    message, _, receipt = text.partition(":")
    return {"msg_id": message, **({"receipt": receipt} if receipt else {})}


def _check_delivered(messages: Sequence[str], response: dict[str, Any]) -> None:
    """Raises `NotFound` if a message is not in flight, and `Conflict` if it was delivered again."""
    if response["ok"]:
        return
    results = response.get("results") or [{"ok": False, "reason": response["reason"]}]
    wrong = [text for text, result in zip(messages, results, strict=True) if not result["ok"]]
    if response["reason"] == "stale_receipt":
        raise Conflict(f"{', '.join(wrong)}: the receipt is stale, because the message was redelivered.", response)
    raise NotFound(f"{', '.join(wrong)}: the message was already acknowledged or requeued.", response)
