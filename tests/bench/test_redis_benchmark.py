"""Tests how the comparison with Redis orders its runs and computes its cells."""

import pytest

from bench.redis_benchmark import Row, Server, compare


@pytest.mark.parametrize(
    ("is_duration", "cells"),
    [(False, ["2/s", "8/s", "0.25 (0.10 to 1.00)"]), (True, ["2.00 s", "8.00 s", "4.00 (1.00 to 10.00)"])],
)
def test_a_row_has_the_medians_of_alternating_runs_and_dashes_for_a_skipped_server(is_duration, cells):
    results, order = {"a": [1, 2, 6], "b": [10, 8, 6]}, []

    def prepare(server):
        def measure():
            order.append(server.name)
            return results[server.name].pop(0)

        return measure if server.name in results else None

    found = compare(Row("row", prepare, is_duration), [Server(name, 0) for name in "abc"], rounds=3)

    assert found == ["row", *cells, "-", "-"]
    assert order == list("abbaab")
