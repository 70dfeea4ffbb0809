"""The `mufakat cache` commands."""

from typing import TYPE_CHECKING, Any

import click

from .commands import ServiceCommands
from .connection import Cluster, with_cluster_and_json
from .databases import ESCAPE, escaped, name_in, readable
from .errors import CommandFailed, NotFound
from .listings import Cells, limit_option, print_pages
from .output import (
    NONE,
    check_raw_output,
    in_bytes,
    note,
    print_json,
    print_raw,
    print_table,
    print_value,
    seconds,
    visible,
)
from .values import HELP, RAW_OPTION, Seconds, value_of

if TYPE_CHECKING:
    from mufakat._client.base import ClientBase

_TTL = click.option("--ttl", type=Seconds(above=True), help="Time until the value expires.")
_IF_VERSION = click.option("--if-version", type=click.IntRange(0), metavar="VERSION", help="Only at this version.")
_DB = click.option(
    "--db",
    type=click.IntRange(0, 15),
    metavar="N",
    help="The Redis database. In the key, %FF then means a byte and %25 a percent sign, as `lines` prints them.",
)
_DB_OF_PREFIX = click.option(
    "--db", type=click.IntRange(0, 15), metavar="N", help="Only keys of this Redis database; 0: only its binary keys."
)


@click.group("cache", cls=ServiceCommands)
def command() -> None:
    """Read and write values, and watch them."""


@command.command("get")
@click.argument("key")
@_DB
@click.option("--raw", "is_raw", is_flag=True, help="Print the bytes of the value, without a newline.")
@with_cluster_and_json
def get_command(cluster: Cluster, key: str, db: int | None, *, is_raw: bool) -> None:
    """Print the value of KEY: a string as it is, other values as JSON. Exit code 5: the key does not exist.

    A Redis collection, such as a list, is printed as JSON with `$type`, `length` and the first 1,000 `items`.
    """
    if is_raw:
        check_raw_output(is_json=cluster.is_json)
    response = cluster.read("cache.get", key=name_in(db, key))
    if not response["ok"]:
        raise NotFound(f"There is no value for `{key}`.", response)
    value = response["val"]
    if is_raw and isinstance(value, dict) and value.keys() == {"$type", "length", "items"}:
        # The response has only the start of a collection, and nothing of a large bitmap.
        raise CommandFailed(f"`{key}` is a Redis {value['$type']}, which --raw cannot print. Use a Redis client.")
    cluster.print_response(response, lambda: print_raw(value) if is_raw else print_value(value))


@command.command(
    "put",
    help="Write VALUE under KEY, and print its version. The TTL and the tags of the old value are not kept."
    f"\n\n{HELP}",
)
@click.argument("key")
@_DB
@click.argument("value")
@click.option("--text", "is_text", is_flag=True, help="Treat VALUE as text, even if it looks like JSON.")
@RAW_OPTION
@_TTL
@click.option("--tag", "tags", multiple=True, help="A tag for `invalidate`. Can be repeated.")
@click.option(
    "--if-version", type=click.IntRange(0), metavar="VERSION", help="Only at this version; 0: only if KEY is missing."
)
@click.option(
    "--evictable/--no-evictable",
    default=None,
    help="Whether VALUE is a copy, which a full cache evicts. Default: no, even with --ttl.",
)
@with_cluster_and_json
def put_command(
    cluster: Cluster,
    key: str,
    db: int | None,
    value: str,
    ttl: float | None,
    tags: tuple[str, ...],
    if_version: int | None,
    *,
    is_text: bool,
    is_raw: bool,
    evictable: bool | None,
) -> None:
    name, given = name_in(db, key), value_of(value, is_text=is_text, is_raw=is_raw)
    response = cluster.ask(
        "cache.put", key=name, val=given, ttl=ttl, tags=tags or None, if_version=if_version, evictable=evictable
    )
    cluster.print_response(response, lambda: click.echo(response["version"]))


@command.command("delete")
@click.argument("key")
@_DB
@_IF_VERSION
@with_cluster_and_json
def delete_command(cluster: Cluster, key: str, db: int | None, if_version: int | None) -> None:
    """Delete KEY. Exit code 5: the key does not exist."""
    response = cluster.ask("cache.delete", key=name_in(db, key), if_version=if_version)
    if not response["deleted"]:
        raise NotFound(f"There is no value for `{key}`.", response)
    cluster.print_response(response, lambda: None)


@command.command("invalidate")
@click.argument("tag")
@with_cluster_and_json
def invalidate_command(cluster: Cluster, tag: str) -> None:
    """Delete all values that were put with --tag TAG, and print their number. Exit code 5: no value has the tag."""
    response = cluster.ask("cache.invalidate", tag=tag)
    if not response["invalidated"]:
        raise NotFound(f"No value has the tag `{tag}`.", response)
    cluster.print_response(response, lambda: click.echo(response["invalidated"]))


@command.command("incr")
@click.argument("key")
@_DB
@click.option("--by", type=int, default=1, show_default=True)
@_TTL
@click.option("--initial-ttl", type=Seconds(above=True), help="Like --ttl, but only if the key is missing.")
@with_cluster_and_json
def incr_command(
    cluster: Cluster, key: str, db: int | None, by: int, ttl: float | None, initial_ttl: float | None
) -> None:
    """Add to the number under KEY and print the sum. A missing key counts as 0."""
    response = cluster.ask("cache.incr", key=name_in(db, key), by=by, ttl=ttl, initial_ttl=initial_ttl)
    cluster.print_response(response, lambda: click.echo(response["value"]))


@command.command("eviction")
@click.argument(
    "policy",
    required=False,
    metavar="[POLICY]",
    type=click.Choice(["copies-lru", "volatile-first", "noeviction", "volatile-lru", "allkeys-lru"]),
)
@with_cluster_and_json
def eviction_command(cluster: Cluster, policy: str | None) -> None:
    """Print what a full cache evicts, or set this POLICY for the whole cluster.

    The last three policies also evict sessions and counters. They are for a cluster that holds nothing but copies.

    \b
    copies-lru      only copies, such as values with `put --evictable`; the default
    noeviction      nothing; a write that does not fit is rejected
    volatile-first  plain strings; last those that Redis clients wrote without an expiry
    volatile-lru    keys with an expiry, except locks
    allkeys-lru     all keys, except locks
    """
    response = cluster.ask("cache.set_eviction", policy=policy) if policy else cluster.read("cache.eviction")
    cluster.print_response(response, lambda: click.echo(response["policy"]))


@command.command("line")
@click.argument("key")
@_DB
@with_cluster_and_json
def line_command(cluster: Cluster, key: str, db: int | None) -> None:
    """Show which nodes cache KEY, and in which MESI state.

    M: the node wrote the value last. E: only this node has a copy. S: other nodes may have a copy, too.
    """
    response = cluster.read("cache.line", key=name_in(db, key))
    if not response["ok"]:
        raise NotFound(f"There is no value for `{key}`.", response)
    cluster.print_response(response, lambda: print_table(*_Columns().cells_of([response])))


@command.command("lines")
@click.option("--prefix", default="", help="Only keys with this prefix.")
@_DB_OF_PREFIX
@click.option("--after", metavar="KEY", help="Start after this key.")
@limit_option()
@with_cluster_and_json
def lines_command(cluster: Cluster, prefix: str, db: int | None, after: str | None, limit: int | None) -> None:
    """List keys and the nodes that cache them (see `line`).

    The column DB appears if a key is binary or not in Redis database 0. To use such a key, pass its DB as --db.
    If DB or TYPE first appears far down in a long list, the headings are repeated there.
    """
    if after and after.startswith(visible(ESCAPE)):
        # Some stored keys begin with the control character `ESCAPE`, which listings print as text. Restore it.
        after = ESCAPE + after.removeprefix(visible(ESCAPE))
    elif after and db is not None:
        after = escaped(db, after)
    prefix = prefix if db is None else escaped(db, prefix)
    pages, columns = cluster.pages("cache.lines", "lines", limit, prefix=prefix, after=after), _Columns()
    response = print_pages(cluster, pages, "lines", lambda page: columns.cells_of(page["lines"]))
    if response["sharers"] and not cluster.is_json:
        note(f"Busy nodes that share every line: {', '.join(response['sharers'])}")


@command.command("watch")
@click.argument("key", required=False)
@click.option("--prefix", default="", help="Watch all keys with this prefix.")
@_DB_OF_PREFIX
@with_cluster_and_json
def watch_command(cluster: Cluster, key: str | None, prefix: str, db: int | None) -> None:
    """Print the changes of KEY, or of all keys, until you press Ctrl-C. With --json, print one document per line.

    The event `gap` means that changes may have been missed, so read the values that you need again. The first event
    is always `gap`.
    """
    if key is not None and prefix:
        raise click.UsageError("Give a KEY or a --prefix.")
    if key is not None:
        key = name_in(db, key)
    elif db is not None:
        prefix = escaped(db, prefix)

    async def watch(client: ClientBase) -> None:
        from mufakat import Cache

        async for change in Cache(client, prefix).watch(key):
            # Add the prefix again, because the library strips it and the user expects the full key.
            name = prefix + change.key if change.cause != "gap" else ""
            if cluster.is_json:
                event = {"event": change.cause, "key": name, "version": change.version, "id": change.position}
                print_json(event, is_one_of_many=True)
            else:
                shown, database = readable(name)
                where = "" if database is None else f"  (db {database})"
                click.echo(f"{change.cause:<10}  {visible(shown)}{where}".rstrip())

    cluster.run(watch)


class _Columns:
    """The columns of a table of lines. A later page can add columns, but removes none."""

    def __init__(self) -> None:
        self._nodes: set[str] = set()
        # Show the columns DB and TYPE only if needed, because existing scripts may expect the table without them.
        self._has_db = self._has_type = False

    def cells_of(self, lines: list[dict[str, Any]]) -> Cells:
        self._nodes.update(node for line in lines for node in line["states"])
        self._has_db |= any(line["key"].startswith(ESCAPE) for line in lines)
        self._has_type |= any(line["type"] != "string" for line in lines)
        nodes = sorted(self._nodes)
        rows = [
            (
                key,
                *[NONE if database is None else database] * self._has_db,
                *[line["type"]] * self._has_type,
                *(line["states"].get(node, NONE) for node in nodes),
                line["version"],
                in_bytes(line["bytes"]),
                seconds(line["expires_in_s"]),
                " ".join(line["tags"]),
            )
            for line in lines
            for key, database in [readable(line["key"])]
        ]
        optional = ["DB"] * self._has_db + ["TYPE"] * self._has_type
        return ("KEY", *optional, *nodes, "VERSION", "SIZE", "TIME LEFT", "TAGS"), rows
