"""Guards against increases in the number of Python calls per request."""

import pytest

from bench.calls import CEILINGS, count_all

pytestmark = pytest.mark.long


def test_python_calls_per_request_stay_within_their_ceilings():
    """The counts are deterministic, because the nodes run in the simulation."""
    found = count_all()

    assert {kind: calls for kind, calls in found.items() if calls > CEILINGS[kind]} == {}
