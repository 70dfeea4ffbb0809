"""`mufakat lock`: its names and arguments, and what it prints. What `lock run` does is in `mufakat_cli.running`.

A lock that a command takes is held by nobody who lives. So it ends by its `--ttl`, or when somebody gives it back.
Each `acquire` is an owner of its own: two scripts of one user on one machine keep each other out.
"""

import asyncio
import getpass
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from secrets import token_hex
from typing import TYPE_CHECKING, Any

import click

from mufakat_cli.asking import PAGE_MAX, Cluster, asks, reaches
from mufakat_cli.commands import Verbs
from mufakat_cli.errors import CommandFailed, Conflict, NoCluster, NotFound
from mufakat_cli.periods import Period, period_of
from mufakat_cli.showing import NONE, draw, note, print_table, seconds, visible
from mufakat_cli.values import Seconds, command_of
from mufakat_cli.waiting import Waiting, deadlock

if TYPE_CHECKING:
    from mufakat import Client, Lock

#: The longest time for which the cluster lets anybody wait.
WAIT_SECONDS_MAX = 3600.0
#: How long Ctrl-C waits until the cluster knows that the lock is free.
RELEASE_SECONDS = 2.0

_OWNER = "Whose it is, instead of a name made for this call."
_PERIOD_START = click.option(
    "--period-start",
    metavar="HH:MM",
    help="When a day, week or month starts, such as 12:00 for a job that runs around midnight; :MM for an hour.",
)


def _with_slots(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options for a lock that several may have."""
    take = click.option("--take", type=click.IntRange(1), default=1, help="So many of the --slots. By default one.")
    slots = click.option(
        "--slots", type=click.IntRange(1), help="So many may have it at one time. All say the same number."
    )
    return slots(take(command))


@click.group("lock", cls=Verbs)
def command() -> None:
    """Take locks, give them back, see who has them.

    To hold a lock while a command runs, and no longer, use `mufakat lock run`.
    """


@command.command("acquire")
@click.argument("key")
@click.option("--ttl", type=Seconds(above=True), help="When it ends by itself.")
@click.option(
    "--wait",
    type=Seconds(most=WAIT_SECONDS_MAX),
    default=0.0,
    help="For the lock, if somebody has it. By default not at all.",
)
@click.option("--shared", is_flag=True, help="Together with others who ask so, too, and with nobody else.")
@_with_slots
@click.option("--owner", metavar="NAME", help="Who asks, instead of a name made for this call.")
@click.option("--period", help="As `run --once`: not if it was released with --done for that.")
@_PERIOD_START
@asks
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
) -> None:
    """Take the lock KEY, and print its token.

    Nobody renews it: it is held for --ttl seconds, or without --ttl until somebody releases it. Exit code 3 means
    that somebody else has it, or that its --period is done.
    """
    name = f"{_me()}:{token_hex(3)}" if owner is None else owner
    asked: dict[str, Any] = {"key": key, "client_id": name, "mode": "shared" if shared else "exclusive"}
    if ttl is not None:
        asked["ttl"] = ttl
    once = period_of(period, period_start)
    if slots is not None or take > 1:
        asked |= {"slots": slots, "take": take}
    # `_take` changes what Ctrl-C does.
    click.get_current_context().call_on_close(partial(signal.signal, signal.SIGINT, signal.getsignal(signal.SIGINT)))

    def tell(answer: Mapping[str, Any]) -> None:
        cluster.tell(answer, lambda: click.echo(answer["token"]))

    answer = cluster.run(lambda client: _take(client, asked, wait, once, tell))
    if not answer["ok"]:
        if answer["reason"] == "not_held":
            raise CommandFailed(f"`{key}` was granted, and has ended already.", answer)
        if answer["reason"] == "done" and once is not None:
            unusual = cluster.run(partial(once.explain_skip, key=key))
            raise Conflict(unusual or f"`{key}` was done for {once.name} already.", answer)
        raise Conflict(f"`{key}` is held by {_holders(answer)}.", answer)
    if not cluster.is_json:
        until = f"for {seconds(ttl)}, or until" if ttl else "until"
        note(f"{name} has `{key}` {until} you call `mufakat lock release {key} {answer['token']}`.")


@command.command("release")
@click.argument("key")
@click.argument("token", type=int, required=False)
@click.option("--owner", metavar="NAME", help=_OWNER)
@click.option("--done", is_flag=True, help="Nobody else gets it for the --period that it was acquired with.")
@asks
def release_command(cluster: Cluster, key: str, token: int | None, owner: str | None, *, done: bool) -> None:
    """Give the lock KEY back.

    TOKEN is what `acquire` printed. With --owner it may be left out. Exit code 5 means that there is no such hold any
    more, and 3 that somebody else has the lock.
    """
    owner, token = _hold(cluster, key, token, owner)
    answer = cluster.ask("lock.release", key=key, client_id=owner, token=token, done=done or None)
    if not answer["ok"]:
        raise NotFound(f"{owner} does not hold `{key}`.", answer)
    cluster.tell(answer, lambda: note(f"`{key}` is no longer held by {owner}."))


@command.command("renew")
@click.argument("key")
@click.argument("token", type=int, required=False)
@click.option("--ttl", type=Seconds(above=True), required=True, help="From now on.")
@click.option("--owner", metavar="NAME", help=_OWNER)
@asks
def renew_command(cluster: Cluster, key: str, token: int | None, ttl: float, owner: str | None) -> None:
    """Let the lock KEY end --ttl seconds from now. Which hold, and the exit codes, are as for `release`."""
    owner, token = _hold(cluster, key, token, owner)
    answer = cluster.ask("lock.renew", key=key, client_id=owner, token=token, ttl=ttl)
    if not answer["ok"]:
        raise NotFound(f"{owner} does not hold `{key}`.", answer)
    cluster.tell(answer, lambda: note(f"{owner} has `{key}` for {seconds(answer['expires_in_s'])}."))


@command.command("status")
@click.argument("key")
@asks
def status_command(cluster: Cluster, key: str) -> None:
    """Show who holds the lock KEY, and who waits for it."""
    answer = cluster.read("lock.status", key=key)

    def show() -> None:
        period = answer.get("done_period")
        # One that nobody holds may be kept for who waits for several.
        if not answer["held"] and not answer["waiters"]:
            click.echo(visible(f"free, and done for {period}") if period else "free")
            return
        rows = [
            ("holds", each["owner"], _mode(each), each["token"], seconds(each["expires_in_s"]), each["node"])
            for each in answer["holders"]
        ]
        rows += [
            ("waits", each["owner"], _mode(each), NONE, seconds(each["deadline_in_s"]), each["node"])
            for each in answer["waiters"]
        ]
        print_table(("", "OWNER", "MODE", "TOKEN", "TIME LEFT", "NODE"), rows)

    cluster.tell(answer, show)


@command.command("list")
@click.option("--prefix", default="", help="Those whose keys begin so.")
@click.option("--contains", metavar="TEXT", help="Those with this in their keys.")
@click.option("--sort", type=click.Choice(("waiting",)), help="The longest lines first; only locks with one.")
@click.option("--after", metavar="KEY", help="Those behind this key.")
@click.option("--limit", type=click.IntRange(1), default=100, show_default=True, help="So many at most.")
@asks
def list_command(
    cluster: Cluster, prefix: str, contains: str | None, sort: str | None, after: str | None, limit: int
) -> None:
    """List the locks that are held."""
    answer = cluster.listed("lock.list", "locks", limit, prefix=prefix, contains=contains, sort=sort, after=after)

    def show() -> None:
        rows = []
        for lock in answer["locks"]:
            first = lock["holders"][0]
            more = f" and {lock['holder_count'] - 1} more" if lock["holder_count"] > 1 else ""
            left = seconds(first["expires_in_s"])
            rows.append(
                (lock["key"], first["owner"] + more, _mode(first), first["token"], left, lock["queue_length"])
            )
        print_table(("KEY", "OWNER", "MODE", "TOKEN", "TIME LEFT", "WAITING"), rows)

    cluster.tell(answer, show)


@command.command("graph")
@click.argument("key", required=False)
@click.option("--owner", metavar="NAME", help="What is around this owner.")
@click.option("--after", metavar="KEY", help="The locks behind this one.")
@click.option("--limit", type=click.IntRange(1, PAGE_MAX), default=100, show_default=True, help="So many at most.")
@asks
def graph_command(cluster: Cluster, key: str | None, owner: str | None, after: str | None, limit: int) -> None:
    """Show who holds up whom.

    That is everywhere, around the lock KEY, or around an owner. Below stand requests that were refused lately,
    because they would have waited for each other for ever.
    """
    answer = cluster.read("lock.graph", key=key, client_id=owner, after=after, limit=limit)

    def show() -> None:
        trees = Waiting(answer["edges"]).trees()
        if trees:
            draw(*trees)
        else:
            click.echo("Nobody waits for a lock.")
        for each in answer["deadlocks"]:
            click.echo(visible(f"Deadlock: {deadlock(each)}"))

    cluster.tell(answer, show)


@command.command("force-release")
@click.argument("key")
@click.option("--owner", metavar="NAME", help="Only this owner's hold. Else everybody's.")
@asks
def force_release_command(cluster: Cluster, key: str, owner: str | None) -> None:
    """Take the lock KEY from whoever holds it. The next in line has it at once.

    The holder is not asked, and may still be at work. With tokens in use this needs one of the role `admin`.
    """
    answer = cluster.ask("lock.force_release", key=key, client_id=owner)
    if not answer["ok"]:
        raise NotFound(f"Nobody holds `{key}`." if owner is None else f"{owner} does not hold `{key}`.", answer)

    def show() -> None:
        rows = [(each["owner"], each["mode"], each["token"]) for each in answer["released"]]
        print_table(("TAKEN FROM", "MODE", "TOKEN"), rows)

    cluster.tell(answer, show)


@command.command(
    "run",
    # What stands behind KEY is the command's, whatever it looks like.
    context_settings={"allow_interspersed_args": False},
    options_metavar="[OPTIONS]",
)
@click.argument("key")
@click.argument("words", metavar="-- COMMAND [ARGS]...", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--wait", type=Seconds(), help="For the lock; 0: not at all. By default without end."
)
@click.option(
    "--ttl",
    type=Seconds(above=True),
    default=30.0,
    show_default=True,
    help="Until others get the lock if this machine vanishes.",
)
@click.option("--shared", is_flag=True, help="Together with others who ask so, too, and with nobody else.")
@click.option("--also", metavar="KEY", multiple=True, help="Another lock, in the same moment. May be given again.")
@_with_slots
@click.option(
    "--once",
    metavar="PERIOD",
    help="Only if nobody has done it in this hour, or day, week or month by this machine's date; or a text with a "
    "number, such as a date.",
)
@_PERIOD_START
@reaches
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
) -> None:
    """Wait for the lock KEY, run COMMAND, and give the lock back.

    The lock is renewed as long as COMMAND runs. If it is lost, or this process is killed, COMMAND and its child
    processes are ended.

    With --once, exit code 0 of COMMAND says that it is done, for all machines. If it was done already, COMMAND is not
    run, and the exit code is 0. If it failed, or its machine died, the next one runs it. Calls shortly before and
    after the start of a period count as one.

    The exit code is that of COMMAND (128 and its number for a signal that ended it), or

    \b
      123  the lock was lost while COMMAND ran
      124  the lock was not free in time; COMMAND was not run
      125  the cluster was not reached, or refused; COMMAND was not run
      126  COMMAND cannot be run
      127  COMMAND was not found
        2  wrong arguments
    """
    words = command_of(words)
    period = period_of(once, period_start)
    # Imported here: it takes a moment, and help needs none of it.
    from mufakat_cli.running import NOT_ASKED, Locked

    try:
        client = cluster.client
    except NoCluster as error:
        error.show()
        sys.exit(NOT_ASKED)

    def lock_with(wait: float | None) -> "Lock":
        if also:
            return client.locks(key, *also, ttl=ttl, wait=wait, shared=shared)
        name = None if period is None else period.name
        return client.lock(key, ttl=ttl, wait=wait, shared=shared, period=name, slots=slots, take=take)

    try:
        if also and (once or slots or take > 1):
            raise ValueError("`--also` goes with neither --once nor --slots.")
        lock_with(wait)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    sys.exit(asyncio.run(Locked(words, lock_with, wait, period).run(client)))


async def _take(
    client: "Client",
    asked: Mapping[str, Any],
    wait: float,
    period: Period | None,
    tell: Callable[[Mapping[str, Any]], None],
) -> dict[str, Any]:
    """Ask for a lock that stays held when this process has ended. The answer, whose `ok` may be false.

    No lock stays held whose token nobody was told: it is given back on Ctrl-C, or where `tell` fails. Once the token
    is told, Ctrl-C is ignored: what follows takes a moment, and the lock is held.

    Args:
        asked: the fields of `lock.acquire` but for `wait` and `period`.
        tell: prints the answer, where the lock is held.

    Raises:
        MufakatError: see `mufakat.errors`.
        OSError: `tell` could not print.
    """
    from mufakat import MufakatError

    # This tells also within seconds that no node can be reached, however long the lock may be waited for.
    status = await client.ask("lock.status", {"key": asked["key"]}, changes=False)
    had_it = any(each["owner"] == asked["client_id"] for each in status["holders"])
    try:
        answer = await _acquire(client, asked, wait, period, had_it=had_it)
        if answer["ok"]:
            tell(answer)
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            # A Ctrl-C that came before is heard here.
            await asyncio.sleep(0)
    except MufakatError:
        raise
    except BaseException:
        if not had_it:
            await _give_back(client, asked["key"], asked["client_id"])
        raise
    return answer


async def _acquire(
    client: "Client", asked: Mapping[str, Any], wait: float, period: Period | None, *, had_it: bool
) -> dict[str, Any]:
    """Returns the answer to `lock.acquire`. Asks again if the call turns out to belong to another period."""
    from mufakat import MufakatError

    until_s = time.monotonic() + wait
    if period is not None:
        await period.choose(client, asked["key"])
    while True:
        body = {**asked, "wait": wait} | ({} if period is None else {"period": period.name})
        answer = await client.ask("lock.acquire", body, wait=wait)
        try:
            if not answer["ok"] or had_it or period is None or await period.confirm(client, asked["key"]):
                return answer
            await client.ask("lock.release", {"key": asked["key"], "client_id": asked["client_id"]})
        except MufakatError:
            await _give_back(client, asked["key"], asked["client_id"])
            raise
        wait = max(until_s - time.monotonic(), 0.0)


async def _give_back(client: "Client", key: str, owner: str) -> None:
    from mufakat import MufakatError

    try:
        async with asyncio.timeout(RELEASE_SECONDS):
            await client.ask("lock.release", {"key": key, "client_id": owner})
    except (MufakatError, TimeoutError):
        told = f"`{key}` may be held still. To give it back: mufakat lock release {key} --owner {owner}"
        click.echo(visible(told), err=True)


def _me() -> str:
    """How people know who sits here: user and machine."""
    try:
        user = getpass.getuser()
    except (ImportError, KeyError, OSError):
        # In a container, a number may have no name. A service of Windows may have neither.
        user = str(os.getuid()) if hasattr(os, "getuid") else "service"
    return f"{user}@{socket.gethostname()}"


def _hold(cluster: Cluster, key: str, token: int | None, owner: str | None) -> tuple[str, int | None]:
    """The owner and the token of the hold that is meant.

    Raises:
        NotFound: there is none.
        click.UsageError: nobody said which one.
    """
    if owner is not None:
        return owner, token
    if token is None:
        # Whoever is the same user may have taken the lock since: only a token tells the holds apart.
        raise click.UsageError(
            f"Say which hold, by the token that `lock acquire` printed. `mufakat lock status {key}` shows it, too."
        )
    answer = cluster.read("lock.validate", key=key, token=token)
    if not answer["ok"]:
        raise NotFound(f"The hold of `{key}` with the token {token} has ended.", answer)
    return answer["owner"], token


def _mode(each: Mapping[str, Any]) -> str:
    """How somebody has a lock, or wants it."""
    return f"{each['take']} of {each['slots']} slots" if "slots" in each else str(each["mode"])


def _holders(answer: Mapping[str, Any]) -> str:
    """Who has a lock, in words."""
    holders = answer.get("holders", ())
    if not holders:
        return "others, who gave it back in this moment"
    first = holders[0]
    left = "" if first["expires_in_s"] is None else f" for {seconds(first['expires_in_s'])} more"
    others = answer["holder_count"] - 1
    return f"{first['owner']}{left}" + (f", and {others} more" if others else "")
