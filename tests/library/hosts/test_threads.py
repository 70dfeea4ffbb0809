"""Tests the sync client under gevent, and after the main thread has returned."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

PATCH = "from gevent import monkey; monkey.patch_all()\n"
CONNECT = """
import asyncio, os, sys, threading, time, mufakat.sync
url, key = sys.argv[1:]
mk = mufakat.sync.connect(url)
"""
GREENLETS = {
    "exclude_each_other": """
inside = []
def job():
    with mk.lock(key, wait=60):
        inside.append(1); time.sleep(0.002); assert inside.pop() and not inside
gevent.joinall([gevent.spawn(job) for _ in range(50)], raise_error=True)
""",
    "see_no_event_loop_and_can_use_two_clients": """
mk.cache().put(key, 1)
assert asyncio._get_running_loop() is None
with mufakat.sync.connect(url) as second:
    assert second.cache().get(key) == 1
""",
    "keep_their_lock_while_they_block_the_hub": """
with mk.lock(key, ttl=1.5):
    monkey.get_original("time", "sleep")(2)
""",
    "compute_a_value_once": """
runs = []
@mk.cache().cached(key=key, required=True)
def load():
    runs.append(1); time.sleep(0.05); return 7
jobs = gevent.joinall([gevent.spawn(load) for _ in range(20)], raise_error=True)
assert [each.value for each in jobs] == [7] * 20 and runs == [1]
""",
    "start_no_hub_in_a_helper_thread": """
from mufakat._client import base
from mufakat._runtime import system_threads
found = []
async def ask(calls):
    found.extend([(await calls.ask("node.health", {}, changes=False))["ok"], bool(gevent.get_hub())])
system_threads.start_thread(lambda: base.send_from_thread(mufakat.connect(url), ask), "helper")()
assert found == [True, False], found
""",
    "start_no_hub_in_the_thread_that_watches_a_worker": """
from mufakat._runtime import system_threads
from mufakat._working.loop_watch import LoopWatch
async def create():
    return LoopWatch(mufakat.connect(url))
watch, hubs = asyncio.run(create()), []
system_threads.start_thread(lambda: (watch._watch(), hubs.append(gevent.hub._get_hub())), "helper")()
assert hubs == [None], hubs
""",
    "settle_the_message_of_their_job": """
queue, stop = mk.queue(key), threading.Event()
@queue.worker
def job(_):
    stop.set()
    assert mufakat.sync.current_message().reject()
queue.send(1)
mk.run(stop=stop)
assert queue.stats()["dead"] == 1
""",
    "stop_waiting_at_a_timeout": """
with mk.lock(key):
    assert gevent.spawn(gevent.with_timeout, 0.1, mk.lock(key).acquire, timeout_value="late").get() == "late"
with mk.lock(key, wait=5):
    pass
""",
    "run_workers_in_the_programs_thread": """
import gevent.event
done = gevent.event.AsyncResult()
mk.queue(key).worker()(lambda _: done.set(gevent.get_hub()))
mk.queue(key).send(1)
gevent.spawn(mk.run)
assert done.get(timeout=30) is gevent.get_hub()
""",
    "continue_after_a_fork": """
mk.cache().put(key, 1)
if not (child := os.fork()):
    os._exit(mk.cache().incr(key))
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2 == mk.cache().get(key)
""",
    "lose_no_result_under_frequent_thread_switches": """
sys.setswitchinterval(1e-6)
gevent.joinall([gevent.spawn(lambda: [mk.cache().incr(key) for _ in range(20)]) for _ in range(50)], raise_error=True)
assert mk.cache().get(key) == 1000
""",
}


def run(program: str, node: str, key: str) -> str:
    command = [sys.executable, "-c", program, node.replace("127.0.0.1", "localhost"), key]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ran.returncode == 0 and "Traceback" not in ran.stderr, ran.stderr
    return ran.stdout


@pytest.mark.parametrize("order", ["patched_first", pytest.param("imported_first", marks=pytest.mark.nightly)])
@pytest.mark.parametrize("case", GREENLETS)
@pytest.mark.nightly_except("exclude_*", "keep_their_lock_*", "continue_after_a_fork-*")
def test_greenlets(case, order, node):
    start = PATCH + CONNECT if order == "patched_first" else CONNECT + PATCH

    assert run(f"{start}import gevent{GREENLETS[case]}print('done')", node, f"{case}-{order}") == "done\n"


@pytest.mark.nightly
@pytest.mark.skipif(sys.platform != "linux", reason="the test calls the C library")
@pytest.mark.parametrize("case", ["compute_a_value_once", "exclude_each_other", "run_workers_in_the_programs_thread"])
def test_no_thread_of_gevent_wakes_up_after_the_interpreter_has_ended(case, node):
    """That would be a segmentation fault. The C library prolongs the short time in which it can happen."""
    linger = "import ctypes; c = ctypes.CDLL(None); c.__cxa_atexit(c.sleep, ctypes.c_void_p(2), None)\n"

    assert run(f"{PATCH}{CONNECT}import gevent{GREENLETS[case]}{linger}print('done')", node, case) == "done\n"


def test_thread_connects_to_a_host_name_after_the_main_thread_has_returned(node, key):
    program = """
def work():
    threading.main_thread().join()
    with mk.lock(key):
        print(mk.cache().get_or_set(key, lambda _: 7, required=True))
threading.Thread(target=work).start()
"""
    assert run(CONNECT + program, node, key) == "7\n"
