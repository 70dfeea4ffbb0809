"""Tests that the backlog benchmark notices lost messages and missed targets, and that it runs on real nodes."""

import os
from types import SimpleNamespace

import pytest

from bench.backlog import large, table
from bench.backlog.figures import Figures
from bench.backlog.traffic import PAYLOAD_BYTES, Received, payload
from tests.tiers import needs_proc


def test_a_drain_counts_damaged_missing_and_repeated_payloads():
    received = Received(sent=4)

    received.add([payload(0), payload(0), payload(4), None])
    received.add([payload(1)[:-1] + "x", payload(2)[:100] + payload(3)[100:]])

    assert len(payload(0)) == PAYLOAD_BYTES
    assert (received.intact, received.duplicates, received.damaged, received.missing) == (1, 1, 4, 3)


@pytest.mark.parametrize(("values", "is_missed"), [([1, 350], False), ([1, 351], True)])
def test_the_worst_node_decides_whether_a_target_is_missed(values, is_missed):
    figures = Figures()

    figures.at_most("memory", values, 350, "MiB")

    assert figures.is_any_missed is is_missed


@pytest.mark.nightly
@needs_proc
def test_the_table_is_measured_on_real_nodes(monkeypatch):
    monkeypatch.setenv("MUFAKAT_SNAPSHOT_BYTES", str(1 << 20))
    figures = Figures()

    table.measure(figures, mib=1)

    measured = {what: shown for what, shown, _, _ in figures.rows}
    assert measured["filling: messages"].startswith("104 in ")
    assert sum(bool(wanted) for _, _, wanted, _ in figures.rows) == 6


def test_the_peak_memory_includes_a_node_that_starts_during_the_step(monkeypatch):
    monkeypatch.setattr(large, "MEMORY_MIB_MAX", 1)
    figures, nodes = Figures(), SimpleNamespace(processes=[None])

    with large._step(figures, nodes, "start"):
        nodes.processes = [SimpleNamespace(pid=os.getpid())]

    assert figures.is_any_missed
