"""common/metrics.py: right buckets, what is read at a scrape. tests/released/programs know the names."""

import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from mufakat_server.common.metric_families import SECONDS_BOUNDS, Histogram
from mufakat_server.common.metrics import Metrics


def text(metrics: Metrics) -> str:
    return generate_latest(metrics.registry).decode()


def samples(metrics: Metrics, name: str) -> dict[tuple[str, ...], float]:
    return {
        tuple(sample.labels.values()): sample.value
        for family in text_string_to_metric_families(text(metrics))
        for sample in family.samples
        if sample.name == name
    }


def test_the_three_rpcs_are_there_from_the_start():
    """Goal: a scrape of a node that has sent nothing yet shows all series of rpc_latency_seconds."""
    counts = samples(Metrics(), "rpc_latency_seconds_count")

    assert counts == {("request_vote",): 0.0, ("append_entries",): 0.0, ("install_snapshot",): 0.0}


def test_a_value_on_a_bound_counts_under_that_bound():
    """Goal: Prometheus' `le` means less or equal."""
    histogram = Histogram()

    for value in (SECONDS_BOUNDS[0], SECONDS_BOUNDS[1], SECONDS_BOUNDS[-1] * 2):
        histogram.observe(value)

    buckets = dict(histogram.buckets())
    assert [buckets["0.0001"], buckets["0.0002"], buckets["10.0"]] == [1.0, 2.0, 2.0]
    assert buckets["+Inf"] == 3.0


def test_histograms_are_rendered_as_prometheus_reads_them():
    """Goal: count, sum and cumulative buckets agree."""
    metrics = Metrics()
    child = metrics.rpc_latency_seconds.labels("append_entries")

    child.observe(0.003)
    child.observe(0.3)

    assert samples(metrics, "rpc_latency_seconds_count")["append_entries",] == 2.0
    assert pytest.approx(0.303) == samples(metrics, "rpc_latency_seconds_sum")["append_entries",]
    assert 'rpc_latency_seconds_bucket{le="0.005",op="append_entries"} 1.0\n' in text(metrics)


def test_watched_values_are_read_at_each_scrape():
    """Goal: a term that lives in the core is never copied into a gauge that goes stale."""
    metrics = Metrics()
    term = {"lock": 3}
    metrics.raft_term.watch(lambda: [((group,), value) for group, value in term.items()])
    before = samples(metrics, "raft_term")

    term["lock"] = 4

    assert (before, samples(metrics, "raft_term")) == ({("lock",): 3.0}, {("lock",): 4.0})


def test_counted_and_watched_parts_of_a_counter_add_up():
    """Goal: what a machine counts and what a route counts may share a name."""
    metrics = Metrics()
    metrics.lock_deadlocks_total.add(2)

    metrics.lock_deadlocks_total.watch(lambda: [((), 5)])

    assert list(samples(metrics, "lock_deadlocks_total").values()) == [7.0]
