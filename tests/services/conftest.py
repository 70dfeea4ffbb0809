"""Provides the `over` fixture, which runs a test once over HTTP and once over the WebSocket stream."""

from typing import Any

import pytest

from tests.services.over_stream import OverStream, over_http


@pytest.fixture(params=[over_http, OverStream], ids=["http", "stream"])
def over(request: pytest.FixtureRequest) -> Any:
    """Returns a function that wraps a test client for the selected transport."""
    return request.param
