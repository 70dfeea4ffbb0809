"""The command `mufakat queue batch`, which opens, closes, lists, shows, awaits and cancels batches."""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial

import click

from ..advice import suggest
from ..connection import PAGE_MAX, Cluster, with_cluster_and_json
from ..errors import CommandFailed, Conflict, NotFound
from ..listings import Cells, Page, limit_option, print_pages
from ..output import NONE, as_text, note, print_table, seconds, warn
from ..values import value_of
from .waiting import WAIT_OPTION, Status, wait_for_end

_COUNTS = ("members", "unfinished", "done", "failed")
#: The `when` of final messages, by their option.
_WHEN = {"then": "succeeded", "on_failure": "failed", "on_end": "ended"}
#: The `keep` of final jobs. It is that of the library, whose import would slow `--help`.
_KEEP_SECONDS = 86_400
_final_option = partial(click.option, nargs=2, multiple=True, metavar="QUEUE VALUE")


@click.command("batch")
@click.argument("name", required=False)
@click.option("--open", "opens", is_flag=True, help="Create the batch, unless it exists.")
@_final_option("--then", help="With --open, a final job that starts if all members are done.")
@_final_option("--on-failure", help="With --open, a final job that starts if a member has failed.")
@_final_option("--on-end", help="With --open, a final job that starts in both cases.")
@click.option("--close", "closes", is_flag=True, help="Say that all members were sent, so that the batch can end.")
@WAIT_OPTION
@click.option("--cancel", "cancels", is_flag=True, help="Cancel its members, child batches and final messages.")
@click.option("--members", "has_members", is_flag=True, help="List the members and their results instead.")
@click.option("--only", type=click.Choice(_COUNTS[1:]), help="Like --members, but list only these.")
@click.option("--after", metavar="CURSOR", help="Continue a previous listing of the members.")
@limit_option()
@with_cluster_and_json
def batch_command(
    cluster: Cluster,
    name: str | None,
    wait: float | None,
    only: str | None,
    after: str | None,
    limit: int | None,
    *,
    opens: bool,
    closes: bool,
    cancels: bool,
    has_members: bool,
    **finals: Sequence[tuple[str, str]],
) -> None:
    """Show the batch NAME, or wait for its end. Without NAME, list the pending batches, longest idle first.

    To fill a batch, run --open, then `send --batch` for each member, and then --close. Each step can be repeated.

    The exit code is 5 if the batch is unknown, or had ended before --cancel. With --wait, it is 3 if the batch has
    not ended in time, and 1 if it has failed or someone else has cancelled it.
    """
    has_members = has_members or only is not None or after is not None
    if any(finals.values()) and not opens:
        raise click.UsageError("A batch gets its final jobs when it is created. Add --open.")
    if cancels and (opens or closes):
        raise click.UsageError("--cancel cannot be combined with --open or --close.")
    if name is None:
        if wait is not None or opens or closes or cancels or has_members:
            raise click.UsageError("Give the NAME of a batch. The list of all batches takes only --limit.")
        _list_pending(cluster, limit)
        return
    if opens:
        _open(cluster, name, finals)
    if closes:
        _check_not_cancelled(name, cluster.ask("queue.batch.close", name=name))
    if cancels:
        _cancel(cluster, name)
    status = _found(cluster.read("queue.batch", name=name, limit=0))
    status = _found(wait_for_end(cluster, "queue.batch", status, wait or 0, _progress_of, name=name, limit=0))
    if wait is not None:
        _check_ended(status, "cancelled" if cancels else "succeeded")
    if has_members:
        pages: Iterator[Page] = cluster.pages("queue.batch", "members", limit, name=name, only=only, after=after)
        print_pages(cluster, map(_found, pages), "members", _member_cells)
    else:
        # An empty list would claim that the batch has no members.
        summary = {field: value for field, value in status.items() if field not in ("members", "next")}
        cluster.print_response(summary, lambda: _show(summary))


def _list_pending(cluster: Cluster, limit: int | None) -> None:
    asked = min(limit or PAGE_MAX, PAGE_MAX)
    response = cluster.read("queue.batches", limit=asked)
    rows = [
        (each["name"], each["state"], *map(each["counts"].get, _COUNTS), seconds(each["idle_s"]))
        for each in response["batches"]
    ]
    cluster.print_response(response, lambda: print_table(("BATCH", "STATE", *map(str.upper, _COUNTS), "IDLE"), rows))
    if len(rows) == asked:
        (note if limit == asked else warn)(f"The list ends after {asked:,} batches. There may be more.")


def _open(cluster: Cluster, name: str, finals: Mapping[str, Sequence[tuple[str, str]]]) -> None:
    final = [
        {"when": when, "queue": queue, "payload": value_of(value), "keep": _KEEP_SECONDS}
        for option, when in _WHEN.items()
        for queue, value in finals[option]
    ]
    response = cluster.ask("queue.batch.open", name=name, final=final)
    _check_not_cancelled(name, response)
    if response.get("duplicate"):
        warn(f"The batch `{name}` already exists. Its final jobs stay as they are.")


def _check_not_cancelled(name: str, response: Status) -> None:
    if response.get("state") in ("cancelling", "cancelled"):
        raise Conflict(f"The batch `{name}` was cancelled.", response)


def _cancel(cluster: Cluster, name: str) -> None:
    response = cluster.ask("queue.batch.cancel", name=name)
    if response.get("state") in ("succeeded", "failed"):
        effect = "Only its unfinished final jobs were cancelled."
        raise NotFound(f"The batch `{name}` had already {response['state']}. {effect}", response)


def _found[Response: Page](response: Response) -> Response:
    if not response["ok"]:
        raise NotFound(response["detail"], response)
    return response


def _progress_of(status: Status) -> str:
    counts = status["counts"]
    return f"{status['state']}: {counts['done']:,} of {counts['members']:,} members done, {counts['failed']:,} failed"


def _check_ended(status: Status, wanted: str) -> None:
    name, state = status["name"], status["state"]
    if state == wanted:
        return
    only = "failed" if status["ended"] else "unfinished"
    advice = f" See {suggest('queue', 'batch', name, '--only', only)}." if status["counts"][only] else ""
    if not status["ended"]:
        raise Conflict(f"The batch `{name}` has not ended ({_progress_of(status)}).{advice}", status)
    raise CommandFailed(f"The batch `{name}` has not succeeded ({_progress_of(status)}).{advice}", status)


def _show(status: Status) -> None:
    rows = [("state", status["state"]), *((each, str(status["counts"][each])) for each in _COUNTS)]
    rows += ("age", seconds(status["age_s"])), ("idle", seconds(status["idle_s"]))
    if status["parent"] is not None:
        rows.append(("parent", status["parent"]))
    print_table(("BATCH", status["name"]), rows)
    if finals := [(each["msg_id"], each["when"], each["state"]) for each in status["final"]]:
        click.echo()
        print_table(("FINAL JOB", "WHEN", "STATE"), finals)


def _member_cells(page: Page) -> Cells:
    rows = [
        (each["member"], each["state"], each.get("msg_id", NONE), each.get("queue", NONE), _outcome_of(each))
        for each in page["members"]
    ]
    return ("MEMBER", "STATE", "ID", "QUEUE", "RESULT OR FAILURE"), rows


def _outcome_of(member: Page) -> str:
    if "result" in member:
        return as_text(member["result"])
    if "result_missing" in member:
        return f"no result: {member['result_missing']}"
    # A job that is done may have failed in an earlier attempt.
    return (member["state"] != "done" and member.get("failed", {}).get("reason")) or NONE
