"""Runs the stream fuzzer briefly. `make fuzz-stream` runs it for longer."""

import pytest

from tests.services.protocols.http.stream.frames import run


@pytest.mark.long
async def test_every_frame_gets_a_response_or_a_clean_close():
    told = await run(seed=7, frames=2_000)

    assert {"200", "100", "bad_request", "no_such_route", "cancelled"} <= told.keys()
    assert {"closed with 1002", "closed with 1008", "closed with 1009"} <= told.keys()
