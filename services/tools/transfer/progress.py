"""Shows the progress of a loop over the keys of an import or export."""

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from mufakat_server.services.tools.launcher.printing import ProgressLine

Item = TypeVar("Item")

_SHOWN_EVERY = 512


def with_progress(items: Iterable[Item], status: Callable[[int], tuple[str, float]]) -> Iterator[Item]:
    """Yields the items. `status` gets the number of finished items, and returns a text and the completed fraction."""
    progress = ProgressLine()
    try:
        for count, item in enumerate(items):
            if not count % _SHOWN_EVERY:
                progress.update(*status(count))
            yield item
    finally:
        progress.clear()
