"""Tests when a node drops its log, collects garbage and returns free pages."""

import gc
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mufakat_server.common.timers import Chore
from mufakat_server.services.base.node.space import reclaiming
from mufakat_server.services.base.node.space.reclaiming import COLLECTION_MS, SAMPLE_MS, Reclaimer, Shrinkage

MIB = 1 << 20


def node_with_log():
    return Mock(status=Mock(return_value=SimpleNamespace(log_memory_bytes=0)))


@pytest.mark.parametrize(
    ("sizes_mib", "ends"),
    [
        ([0, 200, 90, 20, 0, 0, 0], [5]),
        ([200, 0, 0, 200, 0, 0], [2, 5]),
        ([200, 101, 101], []),
        ([15, 0, 0], []),
        ([0, 100, 200, 200], []),
    ],
)
def test_only_the_end_of_a_large_decrease_costs_a_snapshot(sizes_mib, ends):
    shrinkage = Shrinkage()

    assert ends == [step for step, size in enumerate(sizes_mib) if shrinkage.has_ended(size * MIB, step * SAMPLE_MS)]


@pytest.mark.parametrize(("pause_ms", "interval_ms"), [(1, 10_000), (50, 50_000), (60_000, 300_000)])
def test_a_long_pause_delays_the_next_one_but_a_freeze_does_not_end_the_chore(pause_ms, interval_ms):
    clock, starts = SimpleNamespace(ms=0), []

    def work():
        starts.append(clock.ms)
        clock.ms += pause_ms

    chore = Chore(work, 10_000, lambda: clock.ms)
    while len(starts) < 2:
        clock.ms += 1_000 - clock.ms % 1_000
        chore.run_if_due()

    assert starts == [10_000, 10_000 + interval_ms]


@pytest.mark.parametrize(
    ("objects_max", "cache_mib", "resident_mib", "calls"),
    [(10**9, 500, 900, (1, 2)), (10, 500, 900, (0, 2)), (10**9, 500, 2_000, (0, 0)), (10**9, 50, 2_000, (1, 2))],
)
def test_a_large_node_omits_the_work_that_would_block_it(monkeypatch, objects_max, cache_mib, resident_mib, calls):
    monkeypatch.setattr(reclaiming, "COLLECTED_OBJECTS_MAX", objects_max)
    monkeypatch.setattr(reclaiming, "gc", collector := Mock(gc))
    monkeypatch.setattr(reclaiming, "release_free_memory", release := Mock())
    clock, node = Mock(return_value=0), node_with_log()
    reclaimer = Reclaimer({"queue": node, "cache": node}, clock)

    for clock.return_value, size in ((0, 100 * MIB), (SAMPLE_MS, 0), (COLLECTION_MS, 0)):
        reclaimer.update({"queue": size, "cache": cache_mib * MIB}, resident_mib * MIB)

    assert (collector.collect.call_count, release.call_count) == calls
    node.request_snapshot.assert_called_once_with(drop_log=True)


@pytest.mark.parametrize(
    ("states_mib", "logs_mib", "pause_ms", "seconds"),
    [
        pytest.param([100], [40], 50, [10, 60], id="nothing is freed"),
        pytest.param([100], [40, 40, 40, 30], 50, [10, 60], id="little is freed"),
        pytest.param([100], [40, 40, 40, 2], 50, [10, 20, 70], id="a snapshot"),
        pytest.param([100, 100, 100, 90, 80], [0], 50, [10, 20, 70], id="a drain"),
        pytest.param([100], [40, 40, 40, 2], 300, [10, 40], id="a snapshot in a fragmented heap"),
    ],
)
def test_freed_memory_returns_soon_even_after_a_slow_release(monkeypatch, states_mib, logs_mib, pause_ms, seconds):
    """The sizes are measured every five seconds, and the last ones stay."""
    clock, node, starts = Mock(return_value=0), node_with_log(), []

    def release():
        starts.append(clock() // 1000)
        clock.return_value += pause_ms

    monkeypatch.setattr(reclaiming, "gc", Mock(gc))
    monkeypatch.setattr(reclaiming, "release_free_memory", release)
    reclaimer = Reclaimer({"cache": node}, clock)

    for step in range(15):
        clock.return_value = step * 5_000
        node.status().log_memory_bytes = logs_mib[: step + 1][-1] * MIB
        reclaimer.update({"cache": states_mib[: step + 1][-1] * MIB}, 300 * MIB)

    assert starts == seconds
