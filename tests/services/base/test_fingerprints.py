"""The fingerprint of a request must depend neither on the node that takes it nor on the time."""

import pytest

from mufakat_server.services.base.api.operation import POST
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from tests.services.cluster import serving_cluster

pytestmark = pytest.mark.long

MINUTE_MS = 60_000
CHANGES = [
    each
    for each in OPERATIONS
    if each.group in SERVICES and each.at.method == POST and "outcome_unknown" in each.refuses
]


@pytest.mark.parametrize("operation", CHANGES, ids=lambda operation: operation.name)
async def test_another_node_accepts_the_same_request_a_minute_later(operation):
    """A client retries in this way after its node has died."""
    headers = {"Idempotency-Key": "once"}
    async with serving_cluster(operation.group, ("node1", "node2")) as cluster:
        cluster.log.apply(RaiseVersion(KNOWN))
        if operation.group == "queue":
            # A consumer would wait if the queue were empty.
            await cluster.post("/queue/push", {"queue": "default", "payload": 1})
        async with cluster.clients["node1"].post(operation.at.path, json=operation.example, headers=headers) as first:
            assert first.status in (200, 409), await first.text()
        later, wall_us = cluster.hosts["node2"], cluster.hosts["node2"].environment.wall_us
        later.host_state.wall_clock.own_us = lambda: wall_us() + MINUTE_MS * 1_000
        cluster.log.time_ms += MINUTE_MS

        await cluster.post(operation.at.path, operation.example, node="node2", status=first.status, headers=headers)
