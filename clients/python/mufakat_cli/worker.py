"""`mufakat worker` imports a client of the Python library, and runs its workers."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING

import click

from .entry import unblock_sigterm
from .errors import BadUsage, CommandFailed
from .output import visible
from .values import Seconds

if TYPE_CHECKING:
    from types import ModuleType

    import mufakat
    import mufakat.sync
    from mufakat._working.handler import Handler

#: The default of `Client.run`, whose import would slow down `--help`.
DRAIN_SECONDS = 8


@click.command("worker")
@click.argument("target", metavar="MODULE:CLIENT")
@click.option("--queues", metavar="NAMES", multiple=True, help="Serve only these queues, separated by commas.")
@click.option(
    "--drain",
    type=Seconds(),
    default=DRAIN_SECONDS,
    show_default=True,
    help="Seconds that running jobs get after SIGTERM.",
)
@click.option("--reload", "reloads", is_flag=True, help="Restart when a Python file in this folder changes.")
def command(target: str, queues: tuple[str, ...], drain: float, reloads: bool) -> None:
    """Run the workers of a Python module.

    CLIENT is a variable of MODULE, from `mufakat.connect` or `mufakat.sync.connect`. It has the addresses and the
    token. MODULE may be in the current folder. After SIGTERM, the exit code is 143.

    \b
    Example:
      mufakat worker app.jobs:client --queues mail,invoices
    """
    module_name, _, variable = target.partition(":")
    if not all(part.isidentifier() for part in (*module_name.split("."), *variable.split("."))):
        raise BadUsage(f"`{target}` is not MODULE:CLIENT. For `client` in app/jobs.py, write app.jobs:client.")
    names = [*dict.fromkeys(name.strip() for each in queues for name in each.split(","))]
    if "" in names:
        raise BadUsage("--queues has an empty name. Separate the names by commas, or omit the option.")

    from mufakat._working.owned_process import OwnedProcess

    from . import reloading

    if reloads:
        sys.exit(reloading.Reloader().run())
    with OwnedProcess() as process:
        unblock_sigterm()
        reloading.follow_parent(process.stop)
        with process.starting():
            client = _client_in(_imported(module_name), variable)
        _run(client, target, names, drain)


def _imported(name: str) -> ModuleType:
    from traceback import print_exc

    # As with `python -m`. The script `mufakat` has only its own folder there.
    sys.path.insert(0, os.getcwd())
    try:
        return import_module(name)
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            where = "Run this command in the folder that contains it, or install it."
            raise BadUsage(f"There is no module `{error.name}`. {where}") from None
        print_exc()
        raise CommandFailed(f"The import of `{name}` has failed with the error above.") from None


def _client_in(module: ModuleType, variable: str) -> mufakat.Client | mufakat.sync.Client:
    from operator import attrgetter

    import mufakat.sync

    kinds = (mufakat.Client, mufakat.sync.Client)
    try:
        found = attrgetter(variable)(module)
    except AttributeError:
        problem = f"`{module.__name__}` has no variable `{variable}`."
    else:
        if isinstance(found, kinds):
            return found
        problem = f"`{variable}` is of type {type(found).__name__}, and not a client."
    # `isinstance` would evaluate lazy objects, such as the settings of Django.
    clients = [f"{module.__name__}:{name}" for name, value in vars(module).items() if issubclass(type(value), kinds)]
    advice = f"Did you mean {' or '.join(clients)}?" if clients else "Assign `mufakat.connect(...)` to a variable."
    raise BadUsage(f"{problem} {advice}")


def limited_to(names: Sequence[str], handlers: Sequence[Handler]) -> list[Handler]:
    """Returns the workers of these queues, each with only these queues. Raises `BadUsage` if a queue has none."""
    from dataclasses import replace

    from mufakat._consuming.source import Source

    # A prefix skips dead-letter queues, but a list does not. So a queue with a worker of its own is left to that one.
    named = {name for each in handlers for name in each.source.names}
    wanted, limited = set(names), []
    for each in handlers:
        if prefix := each.source.prefix:
            kept = [name for name in names if name.startswith(prefix) and name not in named]
        else:
            kept = [name for name in each.source.names if name in wanted]
        if kept:
            limited.append(replace(each, source=Source(tuple(kept), strict=each.source.strict), schedules=[]))
    if unserved := wanted.difference(*(each.source.names for each in limited)):
        served = "; ".join(dict.fromkeys(str(each.source) for each in handlers))
        raise BadUsage(f"No worker takes {Source(tuple(sorted(unserved)))}. Choose --queues from: {served}.")
    # A schedule stays with its queue, even if its own worker is left out. Otherwise the cluster would delete it.
    limited[0].schedules.extend(one for each in handlers for one in each.schedules if one.queue in wanted)
    return limited


def _run(client: mufakat.Client | mufakat.sync.Client, target: str, names: Sequence[str], drain: float) -> None:
    import asyncio

    import mufakat
    from mufakat._runtime.signal_copies import ignore_copies
    from mufakat._working.logs import set_up_logging

    from .connection import to_command_error

    inner = client if isinstance(client, mufakat.Client) else client._client
    inner.entry_modules.append(target.partition(":")[0])
    workers = inner.workers
    if not workers:
        raise BadUsage(
            f"`{target}` has no workers. Decorate a function with `@queue.worker()`, using a queue of this client, "
            "and let this module import that function."
        )
    if names:
        workers[:] = limited_to(names, workers)
    set_up_logging()
    for each in workers:
        click.echo(visible(f"{each.name} serves {each.source}, {each.concurrency} at a time"))

    async def run(client: mufakat.Client) -> None:
        # `asyncio.run` has now installed its handler.
        ignore_copies(signal.SIGINT)
        async with client:
            await client.run(drain=drain)

    try:
        if isinstance(client, mufakat.Client):
            asyncio.run(run(client))
        else:
            ignore_copies(signal.SIGINT)
            with client:
                client.run(drain=drain)
    except mufakat.MufakatError as error:
        if error.reason == "unauthenticated":
            raise CommandFailed(f"The cluster requires a valid token. Pass `token=` to `{target}`.") from error
        raise to_command_error(error) from error
    except ChildProcessError as error:
        raise CommandFailed(str(error)) from error
    except ValueError as error:
        raise BadUsage(str(error)) from error
