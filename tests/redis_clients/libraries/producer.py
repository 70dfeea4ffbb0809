"""The producer of the Python programs. ../test_java_python_and_ruby_libraries.py describes the protocol."""

import json
import select
import sys
import time
from itertools import count

from redis import Redis, Sentinel

ROUNDS, MASTER, PORTS = int(sys.argv[1]), sys.argv[2], [int(port) for port in sys.argv[3:]]
FOLLOWERS = PORTS[1:]
SENTINELS = [("127.0.0.1", port) for port in PORTS]
ARRIVAL_SECONDS_MAX = 25


def connect(**options):
    """Returns a client for the producer."""
    if MASTER:
        return Sentinel(SENTINELS).master_for(MASTER, **options)
    return Redis("127.0.0.1", FOLLOWERS[0], **options)


def produce(send, arrived, errors):
    """Calls `send` with new numbers. `arrived` returns the numbers for each feature.

    `send` may raise `errors` only if the producer's own node is killed.
    """
    acknowledged, numbers = [], count()

    def send_more(amount):
        wanted = len(acknowledged) + amount
        while len(acknowledged) < wanted:
            try:
                send(number := next(numbers))
                acknowledged.append(number)
            except errors as error:
                if not MASTER:
                    raise
                print(repr(error), file=sys.stderr)
                # Sentinel has no new leader yet. The pause keeps the retries from taking the CPU from the election.
                time.sleep(0.05)

    def wait_for_arrival():
        until = time.monotonic() + ARRIVAL_SECONDS_MAX
        while any(set(acknowledged) - set(each) for each in arrived().values()) and time.monotonic() < until:
            # The workers are other processes, so the producer can only poll their results.
            time.sleep(0.2)
        return {name: list(each) for name, each in arrived().items()}

    send_more(ROUNDS)
    before = wait_for_arrival()
    # The workers are busy with these numbers during the kill.
    send_more(ROUNDS)
    print("working", flush=True)
    while not select.select([sys.stdin], [], [], 0)[0]:
        send_more(1)
    send_more(ROUNDS)
    print(json.dumps({"acknowledged": acknowledged, "before": before, "after": wait_for_arrival()}), flush=True)
