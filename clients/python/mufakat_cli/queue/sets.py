"""Lets `queue receive` and `queue run` use a set of queues: several names, or a prefix."""

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from os.path import commonprefix
from typing import TYPE_CHECKING, Any

import click

from ..connection import PAGE_MAX
from .limits import is_held_back, is_stopped

if TYPE_CHECKING:
    from mufakat._client.base import ClientBase
    from mufakat._consuming.source import Source


def with_set_options(command: Callable[..., None]) -> Callable[..., None]:
    """Decorator that adds `--prefix` and `--strict`."""
    strict = click.option("--strict", "is_strict", is_flag=True, help="Prefer an earlier queue. Default: take turns.")
    prefix = click.option("--prefix", metavar="TEXT", help="All queues whose names start with this text.")
    return prefix(strict(command))


def source_from(names: Sequence[str], prefix: str | None, *, is_strict: bool) -> Source:
    """Returns the queues of a command line. Raises `click.UsageError` if the arguments contradict each other."""
    # Imported late, so that `--help` stays fast.
    from mufakat._consuming.source import NAMES_MAX, Source

    if prefix == "":
        raise click.UsageError("--prefix is empty, but must be the start of the names, such as customer:.")
    if prefix is not None and names:
        raise click.UsageError(f"--prefix and a name cannot be combined: remove `{names[0]}` or --prefix.")
    if prefix is not None and is_strict:
        raise click.UsageError("--strict and --prefix cannot be combined: only a list of names has an order.")
    if prefix is None and not names:
        raise click.UsageError("Missing argument 'QUEUE'. Give a name, or --prefix.")
    if len(unique := tuple(dict.fromkeys(names))) > NAMES_MAX:
        raise click.UsageError(f"A list can have at most {NAMES_MAX:,} queues. Use --prefix.")
    return Source(unique, prefix or "", is_strict)


async def find_held_back(client: ClientBase, source: Source) -> Mapping[str, Any] | None:
    """Returns a queue of the source whose ready messages wait for a limit. Prefers one that is only slowed down."""
    if source.is_single:
        stats = await client.ask("queue.stats", {"queue": source.names[0]}, changes=False)
        return stats if is_held_back(stats) else None
    names, prefix = set(source.names), source.prefix or commonprefix(source.names)  # noqa: RUF071  # not paths
    found = {}
    async with aclosing(_listed(client, prefix=prefix, sort="ready")) as queues:
        async for queue in queues:
            if not queue["ready"]:
                break
            if (source.prefix or queue["queue"] in names) and is_held_back(queue):
                found[queue["queue"]] = queue
    if found and source.prefix:
        # A prefix skips each dead-letter queue. Only its sources tell that it is one, and they may have any name.
        async for queue in _listed(client):
            found.pop(queue["settings"]["dead_letter_queue"], None)
    return min(found.values(), key=is_stopped, default=None)


async def _listed(client: ClientBase, **query: Any) -> AsyncGenerator[Mapping[str, Any]]:
    while True:
        response = await client.ask("queue.list", {**query, "limit": PAGE_MAX}, changes=False)
        for queue in response["queues"]:
            yield queue
        if response["next"] is None:
            return
        query["after"] = response["next"]
