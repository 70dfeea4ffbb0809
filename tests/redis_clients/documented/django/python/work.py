"""Stores sessions and runs tasks before and after a node dies. Some tasks are waiting in the worker when it dies."""

import json
import os
import subprocess
import sys
import time

from django.contrib.sessions.backends.cache import SessionStore
from tasks import double

sessions, results = [], []


def visit(numbers, **options):
    for number in numbers:
        sessions.append(SessionStore())
        sessions[-1]["number"] = number
        sessions[-1].save()
        results.append(double.apply_async([number], **options))


subprocess.Popen([sys.executable, "-m", "celery", "--app=tasks", "worker", "--concurrency=1"], stdout=sys.stderr)
visit(range(5), countdown=15)
visit(range(5, 10))
results[-1].get(timeout=50)
print("working", flush=True)
input()
visit(range(10, 20))
stored = [SessionStore(each.session_key).get("number") for each in sessions]
while os.getenv("POLL_RESULTS") and not all(each.ready() for each in results):
    time.sleep(0.1)
print(json.dumps([stored, [each.get(timeout=40) // 2 for each in results]]), flush=True)
# Celery's finalizers would reconnect while the interpreter exits.
results.clear()
