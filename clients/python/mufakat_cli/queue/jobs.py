"""The commands `mufakat queue job` and `cancel`, which show, await and cancel single jobs."""

from collections.abc import Sequence

import click

from ..connection import Cluster, with_cluster_and_json
from ..errors import CommandFailed, Conflict, NotFound
from ..output import as_text, check_raw_output, print_raw, print_table, print_value, seconds
from .waiting import WAIT_OPTION, Status, wait_for_end

#: Message state -> why a message in that state could not be cancelled.
NOT_CANCELLED = {
    "in_flight": "a consumer is working on it and is asked to stop",
    "not_found": "it is already done, cancelled or a dead letter",
}
#: The fields of a status that are durations, with their labels.
_TIMES = {
    "age_s": "age",
    "started_ago_s": "since its start",
    "ended_ago_s": "since its end",
    "due_in_s": "due in",
    "keep": "keep",
    "forgotten_in_s": "forgotten in",
}


@click.command("job")
@click.argument("msg_id", metavar="[ID]", required=False)
@click.option("--queue", metavar="NAME", help="With --once, the queue to which the job was sent.")
@click.option("--once", "dedup_id", metavar="NAME", help="Instead of ID, the name that `send --once` gave the job.")
@WAIT_OPTION
@click.option("--result", "is_result", is_flag=True, help="Print only the result.")
@click.option("--raw", "is_raw", is_flag=True, help="With --result, print only its bytes.")
@click.option("--cancel", "cancels", is_flag=True, help="Cancel the job, with the exit codes of `cancel`.")
@with_cluster_and_json
def job_command(
    cluster: Cluster,
    msg_id: str | None,
    queue: str | None,
    dedup_id: str | None,
    wait: float | None,
    *,
    is_result: bool,
    is_raw: bool,
    cancels: bool,
) -> None:
    """Show the state, progress and result of a job, or wait for its end.

    ID is the id that `send` printed. After its end, a job is remembered only for its `keep`. The exit code is 5 if
    the job is unknown. With --wait or --result, it is 0 only if the job is done. It is 3 if the job has not ended,
    and 1 if it has ended in another way or the requested result is missing.
    """
    if (queue is None, dedup_id is None) != (msg_id is not None,) * 2:
        raise click.UsageError("Give either ID, or both --queue and --once.")
    if cancels and (wait is not None or is_result):
        raise click.UsageError("--cancel cannot be combined with --wait or --result. Cancel first, and then wait.")
    if is_raw:
        if not is_result:
            raise click.UsageError("--raw prints nothing but the result. Add --result.")
        check_raw_output(is_json=cluster.is_json)
    status = cluster.read("queue.job", msg_id=msg_id, queue=queue, dedup_id=dedup_id)
    if not status["ok"]:
        raise NotFound(status["detail"], status)
    # A name can pass to another job in the meantime, but an id cannot.
    msg_id = str(status["msg_id"])
    if cancels:
        _cancel(cluster, [msg_id])
        return
    status = wait_for_end(cluster, "queue.job", status, wait or 0, _progress_of, msg_id=msg_id)
    if not status["ok"]:
        raise NotFound(f"The job {msg_id} is gone, so its outcome is unknown. Send jobs with --keep.", status)
    if is_result or wait is not None:
        _check_done(status)
    if is_result and "result_missing" in status:
        raise CommandFailed(f"The job {msg_id} is done, but has no result: {status['result_missing']}", status)

    def show() -> None:
        if not is_result:
            print_table(("JOB", msg_id), _rows_of(status))
        elif "result" in status:
            (print_raw if is_raw else print_value)(status["result"])

    cluster.print_response(status, show)


def _progress_of(status: Status) -> str:
    return str(status["state"]) + (f": {as_text(status['progress'])}" if "progress" in status else "")


def _check_done(status: Status) -> None:
    job, state = f"The job {status['msg_id']}", status["state"]
    if not status["ended"]:
        raise Conflict(f"{job} has not ended. Its state is `{state}`.", status)
    if state != "done":
        reason = status.get("failed", {}).get("reason")
        last = f" Its last failure: {reason}" if reason else ""
        raise CommandFailed(f"{job} has ended in the state `{state}`.{last}", status)


def _rows_of(status: Status) -> list[tuple[str, str]]:
    """Omits the fields that do not apply. A result of null is shown, because it differs from no result."""
    rows = []
    for name, value in status.items():
        if name in ("ok", "msg_id", "ended") or (value is None and name != "result"):
            continue
        if name in _TIMES:
            rows.append((_TIMES[name], seconds(value)))
        elif name == "failed":
            rows.append(("last failure", f"{seconds(value['ago_s'])} ago: {value['reason'] or 'no reason'}"))
        else:
            rows.append((name.replace("_", " "), as_text(value)))
    return rows


@click.command("cancel")
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@with_cluster_and_json
def cancel_command(cluster: Cluster, ids: tuple[str, ...]) -> None:
    """Cancel messages, so that they are not delivered.

    ID is the id that `send` printed. The exit code is 3 if a consumer is working on one of the messages, and 5 if
    one of them is already done.
    """
    _cancel(cluster, ids)


def _cancel(cluster: Cluster, ids: Sequence[str]) -> None:
    response = cluster.ask("queue.cancel", msg_ids=ids)
    states = [each["state"] for each in response["results"]]
    left = [f"{id}: {NOT_CANCELLED[state]}" for id, state in zip(ids, states, strict=True) if state in NOT_CANCELLED]
    if left:
        raise (Conflict if "in_flight" in states else NotFound)(f"{'; '.join(left)}.", response)
    cluster.print_response(response, lambda: None)


JOBS: tuple[click.Command, ...] = (job_command, cancel_command)
