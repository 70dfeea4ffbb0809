"""Runs a node that writes the start and the end of each delivery to a file, in the order of its log."""

import os
import runpy
import sys
import time
from pathlib import Path

from mufakat_server.services.queue.replicated.delivery.dispatcher import Dispatcher
from mufakat_server.services.queue.replicated.model.messages import IN_FLIGHT

#: A file beside the data directory. A line has +1 or -1, the entry's time in ms, `time.monotonic()`, queue and group.
FILE = "deliveries"


def record_deliveries() -> None:
    file = Path(os.environ["MUFAKAT_DATA_DIR"]).with_name(FILE).open("a", buffering=1)
    on_changed = Dispatcher.on_changed

    def recorded(self, queue, message_id, old, new):
        was_in_flight, is_in_flight = (each is not None and each.state == IN_FLIGHT for each in (old, new))
        if change := is_in_flight - was_in_flight:
            file.write(f"{change} {self._store.time_ms} {time.monotonic()} {queue.name} {(old or new).group}\n")
        on_changed(self, queue, message_id, old, new)

    Dispatcher.on_changed = recorded


if __name__ == "__main__":
    record_deliveries()
    sys.argv[1:] = ["serve"]
    runpy.run_module("mufakat_server.services.cli", run_name="__main__")
