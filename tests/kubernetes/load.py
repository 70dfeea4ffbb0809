"""An application that runs in a pod and uses all three services through the library: load.py ADDRESS

It prints one JSON line per call. Each loop checks that its numbers rise, and the counter that none is skipped.
"""

import json
import os
import sys
import threading
import time

import mufakat.sync

PAUSE_SECONDS = 0.1

client = mufakat.sync.connect(sys.argv[1], token=os.environ["CLIENT_TOKEN"])
jobs = client.queue("load")


def lock(last):
    with client.lock("load", wait=30, ttl=10) as held:
        assert held.token > last, f"the token fell from {last} to {held.token}"
        return held.token


def queue(last):
    jobs.send(last + 1)
    message = jobs.take(wait=40)
    assert message is not None and message.payload == last + 1, f"sent {last + 1}, and received {message}"
    message.ack()
    return last + 1


def cache(last):
    value = client.cache().incr("load")
    assert last in (0, value - 1) and client.cache().get("load") == value, f"the counter went from {last} to {value}"
    return value


def hold(last):
    with client.lock("long", wait=60) as held:
        while True:
            held.ensure_held()
            time.sleep(PAUSE_SECONDS)


def repeat(call):
    last = 0
    while True:
        began, error = time.time(), None
        try:
            last = call(last)
        except Exception as failure:
            error = repr(failure)
        line = {"call": call.__name__, "began": began, "seconds": time.time() - began, "error": error}
        os.write(1, f"{json.dumps(line)}\n".encode())
        time.sleep(PAUSE_SECONDS)


for each in (lock, queue, cache, hold):
    threading.Thread(target=repeat, args=(each,), daemon=True).start()
threading.Event().wait()
