"""Tests histograms and scrape-time values (common/telemetry/metrics.py). tests/released/programs checks the metric
names."""

import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from mufakat_server.common.telemetry.metric_families import SECONDS_BOUNDS
from mufakat_server.common.telemetry.metrics import Metrics


def text(metrics: Metrics) -> str:
    return generate_latest(metrics.registry).decode()


def samples(metrics: Metrics, name: str) -> dict[tuple[str, ...], float]:
    return {
        tuple(sample.labels.values()): sample.value
        for family in text_string_to_metric_families(text(metrics))
        for sample in family.samples
        if sample.name == name
    }


def test_all_rpc_latency_series_exist_before_the_first_rpc():
    counts = samples(Metrics(), "rpc_latency_seconds_count")

    assert counts == {("request_vote",): 0.0, ("append_entries",): 0.0, ("install_snapshot",): 0.0}


def test_histograms_are_rendered_in_the_prometheus_format():
    """In Prometheus, `le` means less than or equal."""
    metrics = Metrics()
    for value in (SECONDS_BOUNDS[0], SECONDS_BOUNDS[1], SECONDS_BOUNDS[-1] * 2):
        metrics.rpc_latency_seconds.labels("append_entries").observe(value)

    assert samples(metrics, "rpc_latency_seconds_count")["append_entries",] == 3.0
    assert samples(metrics, "rpc_latency_seconds_sum")["append_entries",] == pytest.approx(20.0003)
    for bound, count in (("0.0001", 1.0), ("0.0002", 2.0), ("10.0", 2.0), ("+Inf", 3.0)):
        assert f'rpc_latency_seconds_bucket{{le="{bound}",op="append_entries"}} {count}\n' in text(metrics)


def test_watched_values_are_read_at_each_scrape_and_added_to_counted_values():
    """A state machine and a route can contribute to the same counter."""
    metrics = Metrics()
    metrics.lock_deadlocks_total.add(2)
    metrics.lock_deadlocks_total.watch(lambda: [((), watched)])

    for watched in (5, 6):
        assert samples(metrics, "lock_deadlocks_total") == {(): 2 + watched}
