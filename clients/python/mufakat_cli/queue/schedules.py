"""The commands of `mufakat queue` that manage schedules, which send recurring messages."""

from typing import Any

import click

from ..advice import suggest
from ..connection import Cluster, with_cluster_and_json
from ..errors import NotFound
from ..listings import Cells, Page, limit_option, print_pages
from ..output import NONE, seconds, warn
from ..values import HELP, RAW_OPTION, Seconds, value_of

#: Maximum number of schedules in one request.
PAGE_MAX = 100

UNTIL_STARTED_OPTION = click.option(
    "--until-started", is_flag=True, help="With --once, count only a waiting message, and not a running one."
)


def dedup_of(dedup_id: str | None, *, until_started: bool, is_kept: bool = False) -> str | None:
    """Returns the request field `dedup` for the options --once, --until-started and --kept."""
    if until_started and is_kept:
        raise click.UsageError("--until-started and --kept cannot be combined: both set how long a name counts.")
    if (until_started or is_kept) and dedup_id is None:
        option = "--kept" if is_kept else "--until-started"
        raise click.UsageError(f"{option} needs --once NAME, which names the duplicates.")
    return "kept" if is_kept else "until_started" if until_started else None


@click.command(
    "schedule",
    help=(
        "Send VALUE to QUEUE on a schedule, and print the next due time.\n\n"
        f"The queue's schedule NAME is replaced. A NAME that another queue uses is refused.\n\n{HELP}"
    ),
)
@click.argument("name")
@click.argument("queue")
@click.argument("value")
@click.option("--cron", help='A cron expression: "0 8 * * MON" is every Monday at 08:00. Or a name, such as @daily.')
@click.option("--zone", help="The time zone of --cron, such as Europe/Berlin. Default: UTC.")
@click.option("--every", type=Seconds(above=True), help="A fixed interval, such as 90 or 15m, instead of --cron.")
@click.option(
    "--missed",
    type=click.Choice(("none", "last", "all")),
    help="Which missed messages to send after the cluster was down. Default: last.",
)
@click.option("--text", "is_text", is_flag=True, help="Treat VALUE as text, even if it looks like JSON.")
@RAW_OPTION
@click.option("--priority", type=click.IntRange(0, 9), help="0 to 9, higher first.")
@click.option("--ttl", type=Seconds(above=True), help="Time until each message expires.")
@click.option("--group", metavar="NAME", help="Message group. The runs are delivered in order, one at a time.")
@click.option("--once", "dedup_id", metavar="NAME", help="Skip a run if the queue has a message with this name.")
@UNTIL_STARTED_OPTION
@with_cluster_and_json
def schedule_command(
    cluster: Cluster,
    name: str,
    queue: str,
    value: str,
    *,
    is_text: bool,
    is_raw: bool,
    until_started: bool,
    **options: Any,
) -> None:
    # Imported late, so that `--help` stays fast.
    from mufakat._queueing.schedule_names import check_schedule_name

    if (options["cron"] is None) == (options["every"] is None):
        raise click.UsageError("Give exactly one of --cron and --every.")
    options["dedup"] = dedup_of(options["dedup_id"], until_started=until_started)
    payload = value_of(value, is_text=is_text, is_raw=is_raw)
    cluster.run(lambda client: check_schedule_name(client, name, queue))
    response = cluster.ask("queue.schedule", name=name, queue=queue, payload=payload, **options)
    cluster.print_response(response, lambda: click.echo(response["next_due"]))
    if response.get("paused"):
        warn(f"The schedule `{name}` stays paused: {suggest('queue', 'resume-schedule')} resumes it.")


@click.command("pause-schedule")
@click.argument("name")
@click.option("--queue", metavar="QUEUE", help="Pause the schedule only if it sends to this queue.")
@with_cluster_and_json
def pause_command(cluster: Cluster, name: str, queue: str | None) -> None:
    """Pause the schedule NAME. It stays paused if it is replaced or declared again."""
    response = cluster.ask("queue.schedule.pause", name=name, queue=queue)
    if not response["ok"]:
        raise _not_found(name, queue, response)
    cluster.print_response(response, lambda: None)


@click.command("resume-schedule")
@click.argument("name")
@click.option("--queue", metavar="QUEUE", help="Resume the schedule only if it sends to this queue.")
@with_cluster_and_json
def resume_command(cluster: Cluster, name: str, queue: str | None) -> None:
    """Resume the schedule NAME, and print the next due time. The runs of the pause are skipped."""
    response = cluster.ask("queue.schedule.resume", name=name, queue=queue)
    if not response["ok"]:
        raise _not_found(name, queue, response)
    cluster.print_response(response, lambda: click.echo(response["next_due"] or NONE))


def _not_found(name: str, queue: str | None, response: dict[str, Any]) -> NotFound:
    subject = "There is" if queue is None else f"The queue `{queue}` has"
    return NotFound(f"{subject} no schedule `{name}`: {suggest('queue', 'schedules')} shows all.", response)


@click.command("unschedule")
@click.argument("name")
@click.option("--queue", metavar="QUEUE", help="Delete the schedule only if it sends to this queue.")
@with_cluster_and_json
def unschedule_command(cluster: Cluster, name: str, queue: str | None) -> None:
    """Delete the schedule NAME. Messages that it has already sent are kept.

    A schedule that workers declare returns while they run. Pause it instead.
    """
    response = cluster.ask("queue.unschedule", name=name, queue=queue)
    if not response["deleted"]:
        raise _not_found(name, queue, response)
    cluster.print_response(response, lambda: None)


@click.command("schedules")
@click.option("--prefix", default="", help="Only names with this prefix.")
@click.option("--failing", is_flag=True, help="Only schedules whose last run was missed, refused or skipped.")
@click.option("--after", metavar="NAME", help="Start after this name.")
@limit_option()
@with_cluster_and_json
def schedules_command(cluster: Cluster, limit: int | None, **filters: Any) -> None:
    """List the schedules, with their next due time and the outcome of their last run.

    DECLARED shows when a worker last declared the schedule. It is empty for one that was made by hand.
    """
    pages = cluster.pages("queue.schedules", "schedules", limit, page_max=PAGE_MAX, **filters)

    def cells_of(page: Page) -> Cells:
        rows = [
            (
                each["name"],
                each["queue"],
                f"{each['cron']} {each['zone']}" if each["cron"] else f"every {seconds(each['every'])}",
                # A node of 0.5.0 sends neither `paused` nor `declared`.
                "paused" if each.get("paused") else each["next_due"] or NONE,
                each["last_due"] or NONE,
                _outcome(each),
                f"{seconds(round(each['declared_age_s']))} ago" if each.get("declared") else NONE,
            )
            for each in page["schedules"]
        ]
        return ("NAME", "QUEUE", "WHEN", "NEXT", "LAST", "OUTCOME", "DECLARED"), rows

    print_pages(cluster, pages, "schedules", cells_of)


def _outcome(schedule: dict[str, Any]) -> str:
    outcome, skipped = schedule["last_outcome"] or NONE, schedule["skipped_total"]
    return f"{outcome} ({skipped:,} skipped in total)" if skipped else outcome


COMMANDS: tuple[click.Command, ...] = (
    schedule_command, schedules_command, pause_command, resume_command, unschedule_command
)  # fmt: skip
