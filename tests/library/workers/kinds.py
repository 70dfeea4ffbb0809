"""Starts each kind of worker as its own process, sends it jobs, and reports what they did."""

import json
import os
import shutil
import sys
from base64 import b64encode
from collections import Counter
from pathlib import Path

from tests.cluster.tools import wait_until
from tests.library.adapters import Process

#: A kind such as `celery threads` names another pool than the default.
#: The library has three kinds: `async def` jobs with `mufakat`, and threads or processes with `mufakat.sync`.
LIBRARY = ("async", "sync", "processes")
FRAMEWORKS = ("celery", "taskiq")
KINDS = (*LIBRARY, "command", *FRAMEWORKS)


def celery_message(body, **headers):
    return {
        "body": b64encode(body.encode()).decode(),
        "content-type": "application/json",
        "content-encoding": "utf-8",
        "headers": headers,
        "properties": {"body_encoding": "base64", "delivery_info": {}},
    }


#: Payloads that each kind cannot decode. A command accepts any JSON.
UNDECODABLE = {
    **{kind: [7, {"name": 1, "does": "nothing"}, {"name": "a", "does": "not parse"}] for kind in LIBRARY},
    "taskiq": [{"task_name": "job", "args": [7]}, None, "text", '{"task_name": "job"}', {"base64": "a"}],
    "celery": [
        {"task": "job", "args": [7]},
        "text",
        {**celery_message(""), "body": "a"},
        celery_message("not JSON", task="job", id="1"),
        celery_message("[1]", task="job", id="1"),
        celery_message("[[], {}, {}]", task="job"),
        celery_message("[[], {}, {}]", task=["job"], id="1"),
        celery_message("[[], {}, {}]", task="job", id="1", stamped_headers=5),
        celery_message("[[], {}, {}]", task="job", id="1", timelimit=["a", "b"]),
        celery_message('{"other": "program"}'),
    ],
}


class Workers:
    """The workers of one kind for one queue."""

    def __init__(self, kind, node, client, folder):
        self.kind, _, self._pool = kind.partition(" ")
        self.folder, self._node, self._client = folder, node, client
        self.queue = client.queue(f"{folder.parent.name}-{folder.name}")
        shutil.copy(Path(__file__).with_name("program.py"), folder)
        (folder / "events").touch()

    def start(self, *, concurrency=2, visibility=30, drain=60, tasks=("job",)):
        options = {"concurrency": concurrency, "visibility": visibility, "drain": drain, "tasks": tasks}
        values = {"KIND": self.kind, "NODE": self._node, "QUEUE": self.queue.name, "OPTIONS": json.dumps(options)}
        command = {
            "command": (
                "mufakat",
                "queue",
                "run",
                "--node",
                self._node,
                f"--concurrency={concurrency}",
                f"--drain={drain}",
                self.queue.name,
                "--",
                sys.executable,
                "-S",
                "program.py",
            ),
            "celery": (
                "celery",
                "-A",
                "program",
                "worker",
                f"--concurrency={concurrency}",
                "--without-mingle",
                "--without-gossip",
                f"--hostname={os.urandom(4).hex()}@test",
                f"--pool={self._pool or 'prefork'}",
            ),
            "taskiq": ("taskiq", "worker", "program:broker", "--workers=1", f"--wait-tasks-timeout={drain}"),
        }.get(self.kind, ("python", "program.py"))
        return Process(self.folder, *command, environ={f"WORKER_{name}": value for name, value in values.items()})

    def job(self, name, does="nothing", task="job"):
        """Returns the payload of a job."""
        job = {"name": name, "does": does}
        if self.kind == "celery":
            return celery_message(json.dumps([[job], {}, {}]), task=task, id=name)
        if self.kind == "taskiq":
            return json.dumps({"task_id": name, "task_name": task, "labels": {}, "args": [job], "kwargs": {}})
        return job

    def send(self, *arguments, **options):
        self.queue.send(self.job(*arguments, **options))

    def let_jobs_finish(self):
        (self.folder / "go").touch()

    def events(self):
        return Counter((self.folder / "events").read_text().splitlines())

    def wait_for(self, *events):
        wait_until(lambda: set(events) <= self.events().keys())

    def wait_for_stats(self, seconds=30, **wanted):
        wait_until(lambda: wanted.items() <= self.queue.stats().items(), timeout_seconds=seconds)

    def messages(self, state):
        return self._client.ask("queue.peek", {"queue": self.queue.name, "state": state}, changes=False)["messages"]
