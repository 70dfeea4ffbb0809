"""Tests that each period of the soak test has the same backlog, also if the consumers are too slow."""

from unittest.mock import AsyncMock

import pytest

from tests.chaos.workload import BACKLOG_SLACK, BATCH, Workload

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("phase_s", "planned"), [(0, 0), (5, 500), (10, 1_000), (19, 100)])
async def test_a_sender_pauses_at_the_planned_backlog(monkeypatch, phase_s, planned):
    monkeypatch.setattr(Workload, "_phase_s", phase_s)
    workload, client = Workload({"http": []}, period_s=20, seed=1), AsyncMock()

    for _ in range(300):
        await workload.send(client, "http")

    assert workload.backlog == planned + BACKLOG_SLACK + BATCH
