"""Tests how a node tells its HTTP and stream clients that it is sick."""

import pytest

from mufakat_server.raft.health.sickness import Sickness
from mufakat_server.raft.health.verdict import HOLD_MS, Group
from mufakat_server.services.protocols.http.stream import relay
from tests.services.protocols.http.stream.toys import Served, toy_node

NODES = ("node1", "node2", "node3")
ECHO, ECHOED = [[1, "lock.echo", {"text": "a"}]], [[1, 200, {"ok": True, "text": "a"}]]


def judge(served: Served, *found: Sickness, now_ms: int = 0) -> None:
    served.context.host_state.verdict.update(found, [Group(NODES, NODES, "node2")], now_ms)


async def test_only_streams_that_ask_get_notices_also_through_a_relay(monkeypatch):
    monkeypatch.setattr(relay, "CONNECT_SECONDS_MAX", 30.0)
    async with (
        toy_node() as far,
        toy_node(node_id="a", cluster="a=127.0.0.1:8000", site_nodes=f"node1=127.0.0.1:{far.client.port}") as near,
    ):
        plain = [await each.connect(params={"node": "node1"}) for each in (far, near)]
        asking = [await each.connect(params={"node": "node1", "notices": "1"}) for each in (far, near)]

        judge(far, Sickness("node1", "slow_disk"))
        assert [await each.receive_json() for each in asking] == 2 * [[[0, 100, {"sick": "slow_disk"}]]]
        judge(far, now_ms=HOLD_MS)
        assert [await each.receive_json() for each in asking] == 2 * [[[0, 100, {"sick": None}]]]

        for each in plain:
            await each.send_json(ECHO)
            assert await each.receive_json() == ECHOED


@pytest.mark.parametrize(
    ("node", "cause", "reported"),
    [("node1", "slow_disk", "slow_disk"), ("node1", "wrong_clock", None), ("node2", "slow_disk", None)],
)
async def test_a_node_reports_only_a_sickness_that_delays_its_own_clients(node, cause, reported):
    async with toy_node() as served:
        judge(served, Sickness(node, cause))

        response = await served.client.post("/lock/echo", json={"text": "a"})
        events = await (await served.client.get("/lock/numbers?count=20")).text()
        ((_, _, greeting),) = await (await served.client.ws_connect("/stream")).receive_json()

        assert (response.status, response.headers.get("Mufakat-Sick"), greeting["sick"]) == (200, reported, reported)
        assert events.endswith("\n\n: sick\n\n") == bool(reported)


async def test_drain_ends_an_idle_subscription_at_once():
    async with toy_node() as served:
        socket, statuses = await served.connect(), {}

        await socket.send_json([[1, "lock.numbers", {"count": 3}], [2, "$drain", {"of": 1}]])
        while len(statuses) < 2:
            statuses |= {id: status for id, status, _ in await socket.receive_json()}

        assert statuses == {1: 499, 2: 200}
