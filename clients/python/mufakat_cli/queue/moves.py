"""The commands `mufakat queue move`, `moves` and `cancel-move`, which move messages between queues."""

import click

from ..advice import suggest
from ..connection import Cluster, with_cluster_and_json
from ..errors import Conflict, NotFound
from ..output import NONE, print_table, warn
from .admin import GROUP_OPTION, absent


@click.command("move")
@click.argument("queue")
@click.argument("to", required=False)
@click.option("--per-second", type=click.IntRange(1), help="Maximum number of messages per second.")
@GROUP_OPTION
@with_cluster_and_json
def move_command(cluster: Cluster, queue: str, to: str | None, *, per_second: int | None, group: str | None) -> None:
    """Move the messages that are now ready in QUEUE to the queue TO.

    Without TO, each message returns to the queue in which it became a dead letter. Prints the id of the move, which
    continues in the background. If authentication is on, this requires the role `admin`.
    """
    response = cluster.ask("queue.move", queue=queue, to=to, per_second=per_second, group=group)
    if response.get("reason") == "not_found":
        raise NotFound(absent(queue), response)
    if not response["ok"]:
        advice = f"Wait for it, or cancel it. {suggest('queue', 'moves', queue)} shows its progress."
        raise Conflict(f"The move {response['move_id']} is still running. {advice}", response)
    if not response["count"] and group is not None:
        warn(f"The group `{group}` has no ready messages: {suggest('queue', 'groups', queue)} shows the largest.")
    elif not response["count"]:
        warn(f"`{queue}` has no ready messages.")
    cluster.print_response(response, lambda: click.echo(response["move_id"]))


@click.command("moves")
@click.argument("queue")
@with_cluster_and_json
def moves_command(cluster: Cluster, queue: str) -> None:
    """List the recent moves from QUEUE and their progress."""
    response = cluster.read("queue.moves", queue=queue)

    def show() -> None:
        rows = [
            (
                each["move_id"],
                each["to"] or NONE,
                each["began"],
                each["moved"],
                each["count"],
                _state(each) + _group(each),
            )
            for each in response["moves"]
        ]
        print_table(("ID", "TO", "BEGAN", "MOVED", "OF", "STATE"), rows)

    cluster.print_response(response, show)


def _state(move: dict[str, str]) -> str:
    if move.get("blocked"):
        return "running: waits for a message group"
    return f"{move['state']}: {move['trouble']}" if "trouble" in move else move["state"]


def _group(move: dict[str, str]) -> str:
    return f" (only the group {move['group']})" if "group" in move else ""


@click.command("cancel-move")
@click.argument("id", metavar="ID")
@with_cluster_and_json
def cancel_move_command(cluster: Cluster, id: str) -> None:
    """Cancel the move ID. Messages that were already moved are not moved back."""
    response = cluster.ask("queue.cancel_move", move_id=id)
    if not response["ok"]:
        raise NotFound(f"The move {id} is not running.", response)
    cluster.print_response(response, lambda: None)


MOVES: tuple[click.Command, ...] = (move_command, moves_command, cancel_move_command)
