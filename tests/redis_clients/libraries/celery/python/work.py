"""Runs Celery with its Redis transport and its Redis result backend, both on database 1."""

import subprocess
import sys

from kombu.exceptions import OperationalError
from producer import FOLLOWERS, MASTER, PORTS, produce
from redis import RedisError
from tasks import app, record

pending, results = [], []


def arrived():
    # `get` subscribes to the result's channel.
    while pending:
        results.append(pending.pop().get(timeout=25))
    return {"runs": [int(number) for number in app.backend.client.lrange("runs", 0, -1)], "results": results}


urls = [f"redis://127.0.0.1:{port}/1" for port in FOLLOWERS]
for index, url in enumerate(urls):
    celery = [sys.executable, "-m", "celery", "--quiet", "--app=tasks", "--broker", url, "--result-backend", url]
    subprocess.Popen([*celery, "worker", "--concurrency=1", f"--hostname=worker{index}"], stdout=sys.stderr)
app.conf.broker_url = app.conf.result_backend = urls[0]
if MASTER:
    app.conf.broker_url = app.conf.result_backend = ";".join(f"sentinel://127.0.0.1:{port}/1" for port in PORTS)
    app.conf.broker_transport_options = app.conf.result_backend_transport_options = {"master_name": MASTER}
produce(lambda number: pending.append(record.delay(number)), arrived, (OperationalError, RedisError))
