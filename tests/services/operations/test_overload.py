"""Tests which cause a node finds for its pauses, with scripted clocks and counters."""

import pytest

from mufakat_server.common.system.cpu_pressure import cpu_limit_ms, scheduler_counts
from mufakat_server.services.operations.overload import overload_of
from tests.services.operations.overload_reports import minute_with


@pytest.mark.parametrize(
    ("host", "cause", "evidence"),
    [
        ({"usage": 1}, "host", "was not running"),
        ({"counts": (100, 2)}, "host", "was not running"),
        ({"working": 0.9, "usage": 0.5, "counts": (9000, 0)}, "own_work", "computing for 90%"),
        ({"working": 0.05, "counts": (9000, None)}, "processors", "waited 9 s"),
        ({"working": 0.2, "counts": (9000, 70)}, "cpu_limit", "CPU limit 70 times"),
    ],
)
def test_cause_follows_the_evidence(host, cause, evidence):
    found = overload_of(minute_with([200] * 30, **host), ())

    assert found.cause == cause and evidence in found.evidence
    assert (found.problem == "this host is overloaded") == (cause != "own_work")


@pytest.mark.parametrize("pauses_ms", [[], [30] * 50, [20_000, 20_000, 100], [3_600_000, 900, 500, 300, 100]])
def test_jitter_and_single_sleeps_are_no_overload(pauses_ms):
    assert overload_of(minute_with(pauses_ms), ()) is None


@pytest.mark.parametrize(
    ("cgroup", "folder"),
    [("0::/", "."), ("0::/a.slice/b", "a.slice/b"), ("3:cpuset:/\n2:cpu,cpuacct:/docker/1f\n0::/", "cpu,cpuacct")],
)
def test_scheduler_counters_are_read_for_both_versions_of_control_groups(tmp_path, cgroup, folder):
    assert scheduler_counts(tmp_path) == (None, None)
    files = {
        "proc/self/schedstat": "900 7000000 3\n",
        "proc/self/cgroup": cgroup,
        f"sys/fs/cgroup/{folder}/cpu.stat": "nr_periods 50\nnr_throttled 12\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    assert scheduler_counts(tmp_path) == (7, 12)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"node/cpu.max": "20000 100000"}, 200),
        ({"cpu.max": "max 100000"}, None),
        ({"cpu/cpu.cfs_quota_us": "75000", "cpu/cpu.cfs_period_us": "50000"}, 1_500),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, None),
    ],
)
def test_the_cpu_limit_is_read_from_both_versions_of_control_groups(tmp_path, files, expected):
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in {**texts, "proc/self/cgroup": "1:cpu:/node\n0::/node"}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")

    assert cpu_limit_ms(tmp_path) == expected
