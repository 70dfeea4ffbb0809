"""Views that refresh until the user stops them: `--watch`, `mufakat watch` and `mufakat top`."""

import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

import click

from .connection import Cluster
from .errors import NoCluster
from .output import console, draw, print_json, visible

if TYPE_CHECKING:
    from rich.console import RenderableType

    from .site import Site

#: Refresh interval of `--watch`.
WATCH_SECONDS = 2.0


#: Decorator that adds `--watch` to a command.
watch_option = click.option(
    "--watch", is_flag=True, help=f"Refresh every {WATCH_SECONDS:.0f} s until you press Ctrl-C."
)


def repeat[Sample](poll: Callable[[], Sample], print_sample: Callable[[Sample], object], *, watch: bool) -> None:
    """Fetches and prints once, or forever with `watch`. On a terminal, each output replaces the previous one."""
    while True:
        sample = poll()
        if watch:
            # Clear only after the fetch, so that the old output stays readable until then.
            click.clear()
        print_sample(sample)
        if not watch:
            return
        time.sleep(WATCH_SECONDS)


class View[Sample](Protocol):
    """A view that is refreshed periodically."""

    async def poll(self) -> Sample:
        """Fetches the data from the cluster. Raises `CommandFailed` on failure."""
        ...

    def document(self, sample: Sample) -> Mapping[str, Any]:
        """Returns the data for `--json`."""
        ...

    def render(self, sample: Sample, height: int) -> RenderableType:
        """Renders the data for a screen with `height` lines."""
        ...


def show(cluster: Cluster, view_of: Callable[[Site], View[Any]], every_s: float) -> None:
    """Shows a view of all nodes until the user stops it. Raises `CommandFailed` if the first poll fails."""
    # Imported late, so that `--help` stays fast.
    from .site import Site

    async def poll() -> None:
        async with Site(cluster.connection_info) as site:
            await _show(view_of(site), every_s, is_json=cluster.is_json)

    cluster.finish(poll())


async def _show(view: View[Any], every_s: float, *, is_json: bool) -> None:
    """Refreshes a view forever. Without a terminal, renders it once. With `is_json`, prints one document per line.

    Raises:
        CommandFailed: the first poll failed. On a terminal, a later `NoCluster` is displayed and polling continues.
    """
    import asyncio

    from rich.live import Live
    from rich.text import Text

    sample = await view.poll()
    if is_json:
        while True:
            print_json(view.document(sample), is_one_of_many=True)
            await asyncio.sleep(every_s)
            sample = await view.poll()
    screen = console()
    if not screen.is_terminal:
        draw(view.render(sample, 1_000))
        return
    with Live(view.render(sample, screen.height), console=screen, screen=True, auto_refresh=False) as live:
        live.refresh()
        while True:
            await asyncio.sleep(every_s)
            try:
                live.update(view.render(await view.poll(), screen.height), refresh=True)
            except NoCluster as error:
                live.update(Text(visible(error.message), "red"), refresh=True)
