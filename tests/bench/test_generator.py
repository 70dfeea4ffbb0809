"""Tests the pacing and the statistics of the load generator that `mufakat bench` and the benchmarks share."""

import asyncio
from random import Random

import pytest

from mufakat_cli.bench import generator
from mufakat_cli.bench.generator import Load, OperationFailed, TaskClient
from mufakat_cli.bench.tally import ERROR_KINDS_MAX, OTHER_ERRORS, PRECISION, Tally


class VirtualLoop(asyncio.SelectorEventLoop):
    """Skips to the next timer instead of waiting, so that all times are exact."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0
        self._selector.select = self._skip

    def time(self) -> float:
        return self.now_s

    def _skip(self, seconds):
        self.now_s += seconds
        return []


@pytest.fixture
def run(monkeypatch):
    """Runs a load with one client on virtual time. `operation` gets the load and the number of the operation."""

    def run(operation, seconds, **options):
        numbers = iter(range(10**6))
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            monkeypatch.setattr(generator, "perf_counter", runner.get_loop().time)
            load = Load([TaskClient(lambda: operation(load, next(numbers)))], seconds, give_up_s=5, **options)
            runner.run(load.run())
        return load

    return run


async def stall_once(load, number):
    await asyncio.sleep(4 if number == 0 else 1 / 64)


def test_without_a_rate_a_stall_delays_one_operation(run):
    total = run(stall_once, 6).total

    assert (129, 4) == (total.successes, total.slowest_s)
    assert pytest.approx(1 / 64, rel=PRECISION) == total.percentile(0.99)


def test_with_a_rate_a_stall_counts_for_each_operation_that_was_due(run):
    load = run(stall_once, 6, rate=8)

    assert (48, 0, 8) == (load.total.successes, load.skipped, load.total.per_second)
    assert 1 < load.total.percentile(0.5) < 2


def test_planned_operations_that_never_start_are_counted(run):
    load = run(lambda load, number: asyncio.sleep(1), 4, rate=8)

    assert (4, 28) == (load.total.successes, load.skipped)


def test_a_client_pauses_after_a_failure(run):
    async def fail(load, number):
        raise OperationFailed("no")

    assert {"no": 8} == run(fail, 2, backoff_s=0.25).total.errors


def test_a_stopped_load_gives_up_an_operation_that_hangs(run):
    async def hang(load, number):
        load.stop()
        await asyncio.Event().wait()

    total = run(hang, 1_000).total

    assert (1, 5, 5) == (total.failures, total.slowest_s, total.seconds)


def test_an_unexpected_error_ends_the_load(run):
    async def crash(load, number):
        raise KeyError(number)

    with pytest.raises(KeyError, match="0"):
        run(crash, 1_000)


def test_percentiles_of_merged_intervals_agree_with_a_sorted_list():
    random, total = Random(1), Tally()
    latencies = [random.lognormvariate(-6, 2) for _ in range(5_000)]
    for first in range(0, len(latencies), 1_000):
        interval = Tally()
        for each in latencies[first : first + 1_000]:
            interval.add(each)
        total.extend(interval)

    for fraction in (0, 0.5, 0.99, 0.9999):
        exact = sorted(latencies)[int(fraction * len(latencies))]
        assert exact <= total.percentile(fraction) <= exact * (1 + PRECISION)


def test_the_number_of_error_messages_is_limited():
    tally = Tally()

    for number in range(100):
        tally.add(1, OperationFailed(number))

    assert (100, ERROR_KINDS_MAX + 1, OTHER_ERRORS) == (tally.failures, len(tally.errors), tally.commonest_error())
