"""The `mufakat lock` commands. `acquiring.py` implements `lock acquire`, and `running.py` implements `lock run`.

After `lock acquire` exits, the lock stays held until it expires or is released. By default, each `acquire` uses a
new owner name, so even two scripts of the same user and host exclude each other. A "hold" is one grant of a lock.
"""

import asyncio
import getpass
import os
import signal
import socket
import sys
from collections.abc import Callable, Mapping
from contextlib import aclosing
from dataclasses import asdict
from functools import partial
from secrets import token_hex
from typing import TYPE_CHECKING, Any

import click

from ..advice import suggest
from ..commands import ServiceCommands
from ..connection import Cluster, merged, with_cluster, with_cluster_and_json
from ..errors import CommandFailed, Conflict, NoCluster, NotFound
from ..listings import Cells, Page, limit_option, print_pages, ranked_pages
from ..output import NONE, draw, note, print_table, seconds, visible
from ..values import Seconds, command_of
from .acquiring import acquire_and_print
from .periods import period_of
from .wait_graph import WaitGraph, deadlock

if TYPE_CHECKING:
    from mufakat._client.base import ClientBase

#: The largest value of `--wait` that the cluster allows.
WAIT_SECONDS_MAX = 3600.0
#: The default TTL of `lock run`.
TTL_SECONDS = 30.0

_OWNER = "The owner of the hold. Makes TOKEN optional."
_PERIOD_START = click.option(
    "--period-start",
    metavar="HH:MM",
    help="Start time of a day, week or month, such as 12:00 for a job near midnight. For an hour, use :MM.",
)
_EVERY = click.option(
    "--every", metavar="DURATION", help="Use intervals of this length as the periods, such as 15m, 6h or 2d."
)
_VALUE = click.option("--value", metavar="TEXT", default="", help="Text for `lock watch`, such as an address.")


def _with_slots(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options for a lock with slots (a semaphore)."""
    take = click.option("--take", type=click.IntRange(1), default=1, help="Number of slots to take. Default: 1.")
    slots = click.option(
        "--slots", type=click.IntRange(1), help="Number of slots (a semaphore). The holders' lowest value applies."
    )
    return slots(take(command))


@click.group("lock", cls=ServiceCommands)
def command() -> None:
    """Acquire, release and inspect locks.

    To hold a lock only while a command runs, use `mufakat lock run`.
    """


@command.command("acquire")
@click.argument("key")
@click.option("--ttl", type=Seconds(above=True), help="Time until the lock expires.")
@click.option(
    "--wait",
    type=Seconds(most=WAIT_SECONDS_MAX),
    default=0.0,
    help="Time to wait if the lock is held. Default: do not wait.",
)
@click.option("--shared", is_flag=True, help="Shared mode: other shared holders are allowed.")
@_with_slots
@click.option("--owner", metavar="NAME", help="Owner name. Default: a new name for each call.")
@click.option("--period", help="Like `run --once`: fail if the lock was released with --done in this period.")
@_PERIOD_START
@_EVERY
@_VALUE
@with_cluster_and_json
def acquire_command(
    cluster: Cluster,
    key: str,
    ttl: float | None,
    wait: float,
    *,
    shared: bool,
    slots: int | None,
    take: int,
    owner: str | None,
    period: str | None,
    period_start: str | None,
    every: str | None,
    value: str,
) -> None:
    """Acquire the lock KEY and print its fencing token.

    The lock is not renewed. It is held for --ttl seconds, or without --ttl until it is released. Exit code 3 means
    that another owner holds the lock, or that it was already released with --done in this --period.
    """
    name = f"{_me()}:{token_hex(3)}" if owner is None else owner
    fields: dict[str, Any] = {"key": key, "client_id": name, "mode": "shared" if shared else "exclusive"}
    if ttl is not None:
        fields["ttl"] = ttl
    if value:
        fields["value"] = value
    once = period_of(period, period_start, every, option="--period")
    if slots is not None or take > 1:
        fields |= {"slots": slots, "take": take}
    # Ctrl-C is ignored once the lock is granted. Restore the current SIGINT handler when this command ends.
    click.get_current_context().call_on_close(partial(signal.signal, signal.SIGINT, signal.getsignal(signal.SIGINT)))

    def print_response(response: Mapping[str, Any]) -> None:
        cluster.print_response(response, lambda: click.echo(response["token"]))

    response = cluster.run(lambda client: acquire_and_print(client, fields, wait, once, print_response))
    if not response["ok"]:
        if response["reason"] == "not_held":
            advice = "Try again, with a longer --ttl if the hold expired."
            raise CommandFailed(f"`{key}` was granted, but the hold has already ended. {advice}", response)
        if response["reason"] == "done" and once is not None:
            raise Conflict(f"`{key}` is already marked as done for {response.get('period', once.name)}.", response)
        raise Conflict(f"`{key}` is held by {_holders(response)}.", response)
    if not cluster.is_json:
        until = f"for {seconds(ttl)}, or until" if ttl else "until"
        note(f"{name} holds `{key}` {until} you call {suggest('lock', 'release', key, str(response['token']))}.")


@command.command("release")
@click.argument("key")
@click.argument("token", type=int, required=False)
@click.option("--owner", metavar="NAME", help=_OWNER)
@click.option("--done", is_flag=True, help="Mark the --period of this hold as done.")
@with_cluster_and_json
def release_command(cluster: Cluster, key: str, token: int | None, owner: str | None, *, done: bool) -> None:
    """Release the lock KEY.

    TOKEN is the token that `acquire` printed. It is optional with --owner. Exit code 5 means that you no longer
    hold the lock. Without --owner, the code is 3 instead if the lock has a newer holder.
    """
    owner = _owner_of(cluster, key, token, owner)
    response = cluster.ask("lock.release", key=key, client_id=owner, token=token, done=done or None)
    if not response["ok"]:
        raise NotFound(f"{owner} does not hold `{key}`.", response)
    cluster.print_response(response, lambda: note(f"`{key}` is no longer held by {owner}."))


@command.command("renew")
@click.argument("key")
@click.argument("token", type=int, required=False)
@click.option("--ttl", type=Seconds(above=True), required=True, help="New TTL, counted from now.")
@click.option("--owner", metavar="NAME", help=_OWNER)
@with_cluster_and_json
def renew_command(cluster: Cluster, key: str, token: int | None, ttl: float, owner: str | None) -> None:
    """Make the lock KEY expire --ttl seconds from now. TOKEN, --owner and the exit codes are as for `release`."""
    owner = _owner_of(cluster, key, token, owner)
    response = cluster.ask("lock.renew", key=key, client_id=owner, token=token, ttl=ttl)
    if not response["ok"]:
        raise NotFound(f"{owner} does not hold `{key}`.", response)
    cluster.print_response(response, lambda: note(f"{owner} holds `{key}` for {seconds(response['expires_in_s'])}."))


@command.command("status")
@click.argument("key")
@with_cluster_and_json
def status_command(cluster: Cluster, key: str) -> None:
    """Show the holders and the waiters of the lock KEY."""
    response = cluster.read("lock.status", key=key)

    def show() -> None:
        period = response.get("done_period")
        # Check for waiters too. A lock without a holder may be reserved for a waiter that needs several locks.
        if not response["held"] and not response["waiters"]:
            click.echo(visible(f"free, and done for {period}") if period else "free")
            return
        rows = [
            ("holds", each["owner"], _mode(each), each["token"], seconds(each["expires_in_s"]), each["node"])
            for each in response["holders"]
        ]
        rows += [
            ("waits", each["owner"], _mode(each), NONE, seconds(each["deadline_in_s"]), each["node"])
            for each in response["waiters"]
        ]
        print_table(("", "OWNER", "MODE", "TOKEN", "TIME LEFT", "NODE"), rows)
        if (hidden := response.get("holder_count", 0) + response.get("queue_length", 0) - len(rows)) > 0:
            click.echo(f"Holders and waiters that are not shown: {hidden}.")
        for each in response["holders"]:
            if "value" in each:
                click.echo(visible(f"Value of {each['owner']}: {each['value']}"))

    cluster.print_response(response, show)


@command.command("watch")
@click.argument("key")
@click.option("--count", type=click.IntRange(1), help="Exit after this many lines. Default: run until Ctrl-C.")
@with_cluster_and_json
def watch_command(cluster: Cluster, key: str, count: int | None) -> None:
    """Print the holders of the lock KEY, and a new line after each change."""

    async def follow(client: ClientBase) -> None:
        from mufakat import Lock

        left = count
        async with aclosing(Lock(client, key, ttl=TTL_SECONDS, wait=None, shared=False).watch()) as changes:
            async for holders in changes:
                rows = [asdict(each) for each in holders]
                cluster.print_response({"ok": True, "key": key, "holders": rows}, partial(_print_holders, rows))
                if left is not None and not (left := left - 1):
                    return

    cluster.run(follow)


def _print_holders(holders: list[dict[str, Any]]) -> None:
    texts = [f"{each['owner']} (token {each['token']}){each['value'] and ': '}{each['value']}" for each in holders]
    click.echo(visible(", ".join(texts) or "free"))


@command.command("list")
@click.option("--prefix", default="", help="Only keys with this prefix.")
@click.option("--contains", metavar="TEXT", help="Only keys that contain this text.")
@click.option("--sort", type=click.Choice(("waiting",)), help="Only locks with waiters, most waiters first.")
@click.option("--after", metavar="KEY", help="Start after this key.")
@limit_option()
@with_cluster_and_json
def list_command(cluster: Cluster, limit: int | None, **filters: Any) -> None:
    """List the locks that are held."""

    def cells_of(page: Page) -> Cells:
        rows = []
        for lock in page["locks"]:
            first = lock["holders"][0]
            more = f" and {lock['holder_count'] - 1} more" if lock["holder_count"] > 1 else ""
            left = seconds(first["expires_in_s"])
            rows.append(
                (lock["key"], first["owner"] + more, _mode(first), first["token"], left, lock["queue_length"])
            )
        return ("KEY", "OWNER", "MODE", "TOKEN", "TIME LEFT", "WAITING"), rows

    pages = ranked_pages(cluster, "lock.list", "locks", limit, lambda lock: lock["queue_length"] or None, **filters)
    print_pages(cluster, pages, "locks", cells_of)


@command.command("graph")
@click.argument("key", required=False)
@click.option("--owner", metavar="NAME", help="Only the locks related to this owner.")
@click.option("--after", metavar="KEY", help="Start after this key.")
@limit_option(what="holders and waiters")
@with_cluster_and_json
def graph_command(cluster: Cluster, key: str | None, owner: str | None, after: str | None, limit: int | None) -> None:
    """Show which owners block which other owners.

    Shows all locks, or only those related to the lock KEY or to --owner. Requests that were recently rejected
    because they would have caused a deadlock are listed below.
    """
    # A tree can span several pages, so nothing is printed before the last one.
    pages = [*cluster.pages("lock.graph", "edges", limit, key=key, client_id=owner, after=after)]
    response = merged(pages, "nodes", "edges")
    response["nodes"] = [*{(each["kind"], each["name"]): each for each in response["nodes"]}.values()]
    response["left_out"] = any(page.get("left_out") for page in pages)

    def show() -> None:
        trees = WaitGraph(response["edges"]).trees()
        if trees:
            draw(*trees)
        else:
            click.echo("No client is waiting for a lock.")
        if response["left_out"]:
            click.echo("Some related locks or owners are not shown. Give one of them as KEY or --owner.")
        for each in response["deadlocks"]:
            click.echo(visible(f"Deadlock: {deadlock(each)}"))

    cluster.print_response(response, show)


@command.command("force-release")
@click.argument("key")
@click.option("--owner", metavar="NAME", help="End only this owner's hold. Default: all holds.")
@click.option("--max-token", type=click.IntRange(1), help="Keep later holds. `lock status` shows the tokens.")
@with_cluster_and_json
def force_release_command(cluster: Cluster, key: str, owner: str | None, max_token: int | None) -> None:
    """Take the lock KEY away from its holders.

    The holder may still be working. If authentication is on, this requires the role `admin`.
    """
    response = cluster.ask("lock.force_release", key=key, client_id=owner, max_token=max_token)
    if response.get("reason") == "changed":
        raise Conflict(f"`{key}` was granted again after the token {max_token}. Nothing was released.", response)
    if not response["ok"]:
        raise NotFound(f"`{key}` is not held." if owner is None else f"{owner} does not hold `{key}`.", response)

    def show() -> None:
        rows = [(each["owner"], each["mode"], each["token"]) for each in response["released"]]
        print_table(("TAKEN FROM", "MODE", "TOKEN"), rows)

    cluster.print_response(response, show)


@command.command(
    "run",
    # Everything after KEY belongs to the command, even if it looks like an option.
    context_settings={"allow_interspersed_args": False},
    options_metavar="[OPTIONS]",
)
@click.argument("key")
@click.argument("words", metavar="-- COMMAND [ARGS]...", nargs=-1, type=click.UNPROCESSED)
@click.option("--wait", type=Seconds(), help="Time to wait for the lock; 0: do not wait. Default: no limit.")
@click.option(
    "--ttl",
    type=Seconds(above=True),
    default=TTL_SECONDS,
    show_default=True,
    help="Time until the lock expires if this host dies.",
)
@click.option("--shared", is_flag=True, help="Shared mode: other shared holders are allowed.")
@click.option("--also", metavar="KEY", multiple=True, help="Another lock to acquire atomically. Can be repeated.")
@_with_slots
@click.option(
    "--once",
    metavar="PERIOD",
    help="Run only once per period: hour, day, week, month (by this host's clock), or a label with a number, such "
    "as a date or build-42.",
)
@_PERIOD_START
@_EVERY
@_VALUE
@with_cluster
def run_command(
    cluster: Cluster,
    key: str,
    words: tuple[str, ...],
    wait: float | None,
    ttl: float,
    *,
    shared: bool,
    also: tuple[str, ...],
    slots: int | None,
    take: int,
    once: str | None,
    period_start: str | None,
    every: str | None,
    value: str,
) -> None:
    """Wait for the lock KEY, run COMMAND, and release the lock.

    The lock is renewed as long as COMMAND runs. If it is lost, or this process is killed, COMMAND and its child
    processes are ended.

    With --once, COMMAND runs once per period (such as a day) across all hosts. After it has succeeded, later calls in
    that period skip it and exit with 0. If COMMAND failed or its host died, the next caller runs it. A day starts
    at midnight, or at --period-start. --every works like --once, for intervals such as 15m. With --shared or --slots,
    several holders may run COMMAND.

    The exit code is that of COMMAND (128 plus the signal number if a signal ended it), or

    \b
      123  the lock was lost while COMMAND ran
      124  the lock was not free in time; COMMAND was not run
      125  the cluster was not reached or rejected the request; COMMAND was not run
      126  COMMAND cannot be run
      127  COMMAND was not found
        2  wrong arguments
    """
    words = command_of(words)
    period = period_of(once, period_start, every)
    # Imported late, so that `--help` stays fast.
    from mufakat import Lock

    from .running import NOT_ASKED, LockedCommand

    try:
        client = cluster.client
    except NoCluster as error:
        error.show()
        sys.exit(NOT_ASKED)

    if also and (period or value or slots or take > 1):
        raise click.UsageError("`--also` cannot be combined with --once, --every, --value or --slots.")
    name = None if period is None else period.name
    try:
        lock = Lock(
            client, key, *also, ttl=ttl, wait=wait, shared=shared, period=name, slots=slots, take=take, value=value
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    sys.exit(asyncio.run(LockedCommand(words, lock, period).run(client)))


def _me() -> str:
    """Returns `user@host`, the readable part of an owner name."""
    try:
        user = getpass.getuser()
    except ImportError, KeyError, OSError:
        # In a container, the user id may have no name. A Windows service may have no user id either.
        user = str(os.getuid()) if hasattr(os, "getuid") else "service"
    return f"{user}@{socket.gethostname()}"


def _owner_of(cluster: Cluster, key: str, token: int | None, owner: str | None) -> str:
    """Returns the owner of the hold that the user specified.

    Raises:
        NotFound: the hold with this token has ended.
        click.UsageError: neither a token nor an owner was given.
    """
    if owner is not None:
        return owner
    if token is None:
        # Require the token, so that a newer hold of the same user is not affected by mistake.
        raise click.UsageError(
            f"Give the token that `lock acquire` printed. {suggest('lock', 'status', key)} shows it, too."
        )
    response = cluster.read("lock.validate", key=key, token=token)
    if not response["ok"]:
        raise NotFound(f"The hold of `{key}` with the token {token} has ended.", response)
    return str(response["owner"])


def _mode(each: Mapping[str, Any]) -> str:
    return f"{each['take']} of {each['slots']} slots" if "slots" in each else str(each["mode"])


def _holders(response: Mapping[str, Any]) -> str:
    holders = response.get("holders", ())
    if not holders:
        return "another owner, which has just released it"
    first = holders[0]
    left = "" if first["expires_in_s"] is None else f" for {seconds(first['expires_in_s'])} more"
    others = response["holder_count"] - 1
    return f"{first['owner']}{left}" + (f", and {others} more" if others else "")
