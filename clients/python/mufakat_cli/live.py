"""Views that stay: what is drawn anew as long as somebody looks."""

import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

import click

from mufakat_cli.asking import Cluster
from mufakat_cli.errors import NoCluster
from mufakat_cli.showing import console, draw, print_json, visible

if TYPE_CHECKING:
    from rich.console import RenderableType

    from mufakat_cli.site import Site

#: How often `--watch` looks.
WATCH_SECONDS = 2.0

Seen = TypeVar("Seen")

#: Gives a command the option.
watches = click.option(
    "--watch", is_flag=True, help=f"Show it anew every {WATCH_SECONDS:.0f} s until you press Ctrl-C."
)


def repeat(look: Callable[[], Seen], tell: Callable[[Seen], object], *, watch: bool) -> None:
    """Look and tell: once, or with `watch` without end. On a terminal it stands still."""
    while True:
        seen = look()
        if watch:
            # Only now: what was told before can be read until there is more.
            click.clear()
        tell(seen)
        if not watch:
            return
        time.sleep(WATCH_SECONDS)


class View(Protocol, Generic[Seen]):
    """What can be looked at again and again."""

    async def look(self) -> Seen:
        """Ask the cluster. Raises: Ended."""
        ...

    def document(self, seen: Seen) -> Mapping[str, Any]:
        """For scripts."""
        ...

    def picture(self, seen: Seen, height: int) -> "RenderableType":
        """For people, on a screen of so many lines."""
        ...


def show(cluster: Cluster, view_of: "Callable[[Site], View[Any]]", every_s: float) -> None:
    """Show a view of all nodes until somebody ends it.

    Raises:
        CommandFailed: the first look failed.
    """
    # Imported here: it takes a moment, and help needs none of it.
    from mufakat_cli.site import Site

    async def look() -> None:
        async with Site(cluster.where) as site:
            await _show(view_of(site), every_s, is_json=cluster.is_json)

    cluster.finish(look())


async def _show(view: View[Any], every_s: float, *, is_json: bool) -> None:
    """Show a view until somebody ends it. Without a terminal there is one picture; with `is_json`, a document a line
    until the reader has gone.

    Raises:
        CommandFailed: the first look failed. Later ones say so in the picture, and are tried again.
    """
    import asyncio

    from rich.live import Live
    from rich.text import Text

    seen = await view.look()
    if is_json:
        while True:
            print_json(view.document(seen), is_one_of_many=True)
            await asyncio.sleep(every_s)
            seen = await view.look()
    screen = console()
    if not screen.is_terminal:
        draw(view.picture(seen, 1_000))
        return
    with Live(view.picture(seen, screen.height), console=screen, screen=True, auto_refresh=False) as live:
        live.refresh()
        while True:
            await asyncio.sleep(every_s)
            try:
                live.update(view.picture(await view.look(), screen.height), refresh=True)
            except NoCluster as error:
                live.update(Text(visible(error.message), "red"), refresh=True)
