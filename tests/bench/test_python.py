"""Tests how `make bench-python` checks and evaluates its runs."""

from dataclasses import replace

import pytest

from bench.python import records
from bench.python.worker_client import Meter, payloads_of
from bench.report.tables import BLOCKS
from bench.results import PUBLISHED, read_results
from bench.sections.python import BACKLOG_WARM_UP_JOBS, BATCH_MS, PACED_WARM_UP_JOBS, SUBMIT_MS, job_figures

pytestmark = pytest.mark.long


def recorded(folder, numbers):
    path = folder / "records"
    path.write_bytes(b"".join(records.RECORD.pack(number, time) for time, number in enumerate(numbers)))
    return path


def test_jobs_may_start_in_any_order(tmp_path):
    assert [1, 2, 0] == records.read_starts(recorded(tmp_path, [2, 0, 1]), 3)


@pytest.mark.parametrize("numbers", [[0, 1], [0, 1, 1], [0, 1, 2, 2]])
def test_a_lost_or_repeated_job_fails_the_run(tmp_path, numbers):
    with pytest.raises(ValueError, match="3 jobs were sent"):
        records.read_starts(recorded(tmp_path, numbers), 3)


def test_a_stalled_worker_fails_the_run(tmp_path, monkeypatch):
    monkeypatch.setattr(records, "STALL_SECONDS_MAX", 0)

    with pytest.raises(TimeoutError, match="1 of 2"):
        records.wait_handled(recorded(tmp_path, [0]), 2, pause_seconds=0)


def test_the_figures_exclude_both_warm_ups():
    sent_s = [0] * BACKLOG_WARM_UP_JOBS + [1, 1.1, 1.2] + [5] * PACED_WARM_UP_JOBS + [7, 8, 9]
    started_s = [2] * BACKLOG_WARM_UP_JOBS + [4, 3, 3.5] + [6] * PACED_WARM_UP_JOBS + [7.001, 8.002, 9.003]

    figures = job_figures(sent_s=sent_s, started_s=started_s, backlog=BACKLOG_WARM_UP_JOBS + 3)

    assert pytest.approx([10, 2, 2, 2.98]) == list(figures.values())


def test_the_ratio_of_the_clients_is_that_of_their_median_rates():
    samples = {"get": {"ours": [10, 30, 80], "our CPU": [5], "theirs": [60], "their CPU": [7]}}
    section = replace(read_results(PUBLISHED)["load"], samples=samples)

    assert BLOCKS["library"]({"library": section}).endswith("| get | 30 (10–80) | 60 | 0.50 | 5 | 7 |")


def test_a_worker_has_figures_only_if_each_job_was_handled_once():
    first, second, third = payloads_of(3)
    meter, repeating = Meter(3), Meter(3)

    assert [None, None] == [meter.add(third), meter.add(first)] == [repeating.add(first), repeating.add(first)]
    assert meter.add(second)["per_second"] > 0
    with pytest.raises(ValueError, match="3 jobs were sent, but 2"):
        repeating.add(third)


def test_workers_are_compared_in_each_setup_and_at_their_best():
    def row(ours, theirs):
        rates = {"our worker, per second": [ours], "Peer, per second": [theirs]}
        return {**rates, "our worker, CPU µs per job": [5], "Peer, CPU µs per job": [7]}

    samples = {"threads, 8": row(10, 80), "threads, 64": row(60, 40)}
    text = BLOCKS["workers"]({"workers": replace(read_results(PUBLISHED)["load"], samples=samples)})

    assert "| threads, 64 | Peer | 40 | 1.50 | 7 |" in text
    assert text.endswith("our worker has 0.75 of its peer's rate with threads.")


def test_batches_are_compared_at_the_best_time_of_each_system():
    times = {"our worker, 8": (40, 5), "our worker, 64": (20, 8), "Celery, a": (100, 9), "Celery, b": (300, 2)}
    samples = {worker: {BATCH_MS: [batch], SUBMIT_MS: [submit]} for worker, (batch, submit) in times.items()}

    text = BLOCKS["batches"]({"batches": replace(read_results(PUBLISHED)["load"], samples=samples)})

    assert text.endswith("| Celery's best time / our best time | 5.00 | 0.40 |")
