"""`mufakat queue move`, `moves` and `cancel-move`: messages that go from one queue to another."""

import click

from mufakat_cli.asking import Cluster, asks
from mufakat_cli.errors import Conflict, NotFound
from mufakat_cli.showing import NONE, print_table


@click.command("move")
@click.argument("queue")
@click.argument("to", required=False)
@click.option("--per-second", type=click.IntRange(1), help="So many at most.")
@asks
def move_command(cluster: Cluster, queue: str, to: str | None, *, per_second: int | None) -> None:
    """Move what is ready in QUEUE now to the queue TO.

    Without TO, each message goes back to the queue in which it was a dead letter. Prints the id of the move, with
    which the cluster goes on. With tokens in use this needs one of the role `admin`.
    """
    answer = cluster.ask("queue.move", queue=queue, to=to, per_second=per_second)
    if not answer["ok"]:
        raise Conflict(f"The move {answer['move_id']} takes from `{queue}`: `mufakat queue moves {queue}`.", answer)
    cluster.tell(answer, lambda: click.echo(answer["move_id"]))


@click.command("moves")
@click.argument("queue")
@asks
def moves_command(cluster: Cluster, queue: str) -> None:
    """List the last moves from QUEUE, and how far they came."""
    answer = cluster.read("queue.moves", queue=queue)

    def show() -> None:
        rows = [
            (each["move_id"], each["to"] or NONE, each["began"], each["moved"], each["count"], _state(each))
            for each in answer["moves"]
        ]
        print_table(("ID", "TO", "BEGAN", "MOVED", "OF", "STATE"), rows)

    cluster.tell(answer, show)


def _state(move: dict[str, str]) -> str:
    return f"{move['state']}: {move['trouble']}" if "trouble" in move else move["state"]


@click.command("cancel-move")
@click.argument("id", metavar="ID")
@asks
def cancel_move_command(cluster: Cluster, id: str) -> None:
    """End the move ID. What was moved stays where it is."""
    answer = cluster.ask("queue.cancel_move", move_id=id)
    if not answer["ok"]:
        raise NotFound(f"The move {id} does not run.", answer)
    cluster.tell(answer, lambda: None)


MOVES: tuple[click.Command, ...] = (move_command, moves_command, cancel_move_command)
