"""Runs a node that writes the start and the end of each delivery to a file, in the order of its log."""

import os
import runpy
import sys
import time
from pathlib import Path

from mufakat_server.services.queue.delivery.dequeuing import Dequeuer
from mufakat_server.services.queue.replicated.store import QueueStore

#: A file beside the data directory. A line has +1 or -1, the entry's time in ms, `time.monotonic()`, queue and group.
FILE = "deliveries"


def record_deliveries() -> None:
    file = Path(os.environ["MUFAKAT_DATA_DIR"]).with_name(FILE).open("a", buffering=1)
    deliver, end_delivery, groups = Dequeuer._deliver, QueueStore._end_delivery, {}

    def on_deliver(self, queue, message_id, message, *arguments):
        groups[message_id] = message.group
        file.write(f"1 {self._store.time_ms} {time.monotonic()} {queue.name} {message.group}\n")
        return deliver(self, queue, message_id, message, *arguments)

    def on_end(self, queue, message_id):
        file.write(f"-1 {self.time_ms} {time.monotonic()} {queue.name} {groups.pop(message_id, '')}\n")
        end_delivery(self, queue, message_id)

    Dequeuer._deliver, QueueStore._end_delivery = on_deliver, on_end


if __name__ == "__main__":
    record_deliveries()
    sys.argv[1:] = ["serve"]
    runpy.run_module("mufakat_server.services.cli", run_name="__main__")
