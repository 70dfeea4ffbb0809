"""Tests `keep_copy` of `cache.put`, which leaves a line without a holder. The next read then reaches the state E."""

from functools import partial
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from mufakat_server.services.base.replicated import envelope
from mufakat_server.services.cache import operations, writing
from tests.simulation.harness.forked import forked
from tests.simulation.harness.run import run_seed
from tests.simulation.harness.shrink import kind_of

VALUES = pytest.mark.parametrize("value", ["small", "x" * writing.WHOLE_BYTES_MAX], ids=["whole", "in pieces"])

pytestmark = pytest.mark.filterwarnings("ignore:Sending a large body")


@VALUES
async def test_a_key_passes_through_all_four_states(cluster, value):
    async def read(node):
        answer = await cluster.post("/cache/get", {"key": "k"}, node)
        return answer["val"] == value, answer["state"], answer["source"]

    assert (await cluster.post("/cache/put", {"key": "k", "val": "old"}))["state"] == "M"

    written = await cluster.post("/cache/put", {"key": "k", "val": value, "keep_copy": False})

    assert written["state"] == "I"
    assert set((await cluster.get("/cache/line?key=k"))["states"].values()) == {"I"}
    reads = [await read(node) for node in ("node1", "node1", "node2", "node1")]
    assert reads == [(True, "E", "fill"), (True, "E", "local"), (True, "S", "fill"), (True, "S", "local")]


@VALUES
async def test_a_field_of_a_later_log_version_is_rejected_before_the_first_entry(cluster, value, monkeypatch):
    monkeypatch.setitem(operations.Put.FIELDS_SINCE, "keep_copy", cluster.replica().machine.version + 1)
    monkeypatch.setattr(envelope, "newest", envelope.newest.__wrapped__)
    index = cluster.log.index

    refused = await cluster.post("/cache/put", {"key": "k", "val": value, "keep_copy": False}, status=503)

    assert (refused["reason"], cluster.log.index) == ("not_ready", index)


def run_without_copies(seed):
    put, made = operations.Put, []

    def alternating(*fields):
        made.append(replace(put(*fields), keep_copy=sum(fields[1]) % 2 == 0))
        return made[-1]

    with patch.object(operations, "Put", alternating):
        return kind_of(run_seed(seed, group="cache")), sum(not each.keep_copy for each in made)


@pytest.mark.nightly
def test_reads_stay_linearizable_under_faults_if_half_of_the_puts_keep_no_copy():
    results = {seed: forked(partial(run_without_copies, seed)) for seed in range(1, 13)}

    assert {seed: failure for seed, (failure, _) in results.items() if failure} == {}
    assert sum(count for _, count in results.values()) > 100
