"""Runs RQ with its own worker command, which forks a process for each job."""

import subprocess
import sys

from producer import FOLLOWERS, connect, produce
from redis import RedisError
from rq import Queue

queue = Queue(connection=connect())
pending, results = [], []


def arrived():
    while pending and (result := pending[0].return_value()) is not None:
        results.append(result)
        del pending[0]
    return {"runs": [int(number) for number in queue.connection.lrange("runs", 0, -1)], "results": results}


for port in FOLLOWERS:
    command = [sys.executable, "-m", "rq.cli", "worker", "--quiet", "--url", f"redis://127.0.0.1:{port}"]
    subprocess.Popen(command, stdout=sys.stderr)
produce(lambda number: pending.append(queue.enqueue("jobs.record", number)), arrived, RedisError)
