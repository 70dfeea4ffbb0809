"""Tests with real processes that no caller of a cached function waits much longer than the function takes."""

import sys
import time
from contextlib import ExitStack
from subprocess import PIPE, Popen

import pytest

import mufakat.sync
import mufakat.testing

pytestmark = [pytest.mark.nightly, pytest.mark.cluster]

#: Prints the time of the slowest of its ten callers. It starts them when its standard input ends.
CALLERS = """
import asyncio, os, sys, time, mufakat
address, case, seconds = sys.argv[1], sys.argv[2], float(sys.argv[3])
mk = mufakat.connect(address)

def inner():
    return mk.cache().get_or_set("k", lambda _: asyncio.sleep(seconds))

@mk.cache().cached(key="k", tags=["t"])
async def function():
    with open("runs", "a") as runs:
        runs.write("x")
    if case == "nested":
        return await inner()
    time.sleep(seconds) if case == "blocks" else await asyncio.sleep(seconds)
    if case == "raises":
        raise TimeoutError
    if case == "dies" and os.path.getsize("runs") == 1:
        os._exit(0)

async def main():
    await mk.cache().get("connect")
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    began = time.monotonic()
    await asyncio.gather(*(function() for _ in range(10)), return_exceptions=True)
    print(time.monotonic() - began)

asyncio.run(main())
"""
#: The function's duration, and the expected number of runs if a result can be shared.
CASES = {
    "full": (0.01, None),
    "invalidated": (2, None),
    "raises": (2, None),
    "slow": (35, 1),
    "blocks": (35, 1),
    "dies": (2, 2),
    "nested": (2, 1),
}


@pytest.mark.parametrize("case", CASES)
def test_50_callers_end_within_twice_the_functions_time_plus_5_seconds(case, tmp_path):
    seconds, runs = CASES[case]
    with mufakat.testing.cluster() as nodes, mufakat.sync.connect(nodes.addresses) as mk, ExitStack() as stack:
        if case == "full":
            mk.ask("cache.set_eviction", {"policy": "noeviction"})
            mk.cache().put_many({f"s{n}": n for n in range(1000)})
            mk.ask("admin.set_limits", {"group": "cache", "limits": {"lines_max": 1000}})
        command = [sys.executable, "-c", CALLERS, ",".join(nodes.addresses), case, str(seconds)]
        processes = [stack.enter_context(Popen(command, cwd=tmp_path, stdin=PIPE, stdout=PIPE)) for _ in range(5)]
        for each in processes:
            stack.callback(each.kill)
            assert each.stdout.readline() == b"ready\n"
        for each in processes:
            each.stdin.close()
        while case == "invalidated" and any(each.poll() is None for each in processes):
            mk.cache().invalidate("t")
            # This pause sets the rate of the invalidations. It does not wait for a state.
            time.sleep(1)
        times = [float(line) for each in processes for line in each.stdout]

    ran = (tmp_path / "runs").stat().st_size
    print(f"{case}: the last caller ended after {max(times):.1f} s, with {ran} runs")
    assert len(times) == 5 - (case == "dies")
    assert max(times) < 2 * seconds + 5
    assert runs in (None, ran)
