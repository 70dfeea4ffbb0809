"""Tests `GET /elections` (services/operations/elections.py), which lists the elections that a node has observed."""

from types import SimpleNamespace
from typing import Any

import pytest

from mufakat_server.raft.reporting.election_history import ElectionRecord, Step
from mufakat_server.services.operations import elections
from mufakat_server.services.operations.groups import GroupQuery
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.services.simulated_requests import ask


def told(world: World, node: str, group: str = "lock") -> list[dict[str, Any]]:
    """Returns the elections of a group that this node reports."""
    answer = ask(world, f"/elections?group={group}", at=node)
    assert (answer["ok"], answer["node"]) == (True, node)
    return answer["groups"][group]["elections"]


def test_surviving_nodes_report_the_election_after_the_leader_is_killed():
    with mufakat_world(seed=5, groups=("lock",)) as world:
        leader = world.leader("lock")
        assert leader is not None
        left = [name for name in world.nodes if name != leader.name]
        leader.kill()
        world.until(lambda: all(told(world, name)[-1]["previous_leader"] for name in left), 10, "the leader is lost")
        world.until(lambda: all(told(world, name)[-1]["over"] for name in left), 10, "the election is over")
        found = [told(world, name)[-1] for name in left]

    winner = next(each for each in found if each["steps"][1]["step"] == "pre_vote")
    assert {each["leader"] for each in found} == {winner["leader"]} < set(left)
    assert {each["previous_leader"] for each in found} == {leader.name}
    names = [step["step"] for step in winner["steps"]]
    assert (names[0], names[-3:]) == ("leader_lost", ["vote", "elected", "committed"])
    assert 0 <= winner["silence_ms"] < 1_000
    assert 0 < winner["steps"][-1]["after_ms"] < 1_000


@pytest.mark.parametrize(
    ("group", "path", "body", "waits_for_lease"),
    [("lock", "/lock/acquire", {"client_id": "me"}, False), ("cache", "/cache/put", {"val": 1}, True)],
    ids=["lock", "cache"],
)
def test_writes_resume_when_a_waiting_client_gets_its_response(group, path, body, waits_for_lease):
    with mufakat_world(seed=5, groups=(group,)) as world:
        leader = world.leader(group)
        left = [name for name in world.nodes if name != leader.name]
        leader.kill()
        world.until(lambda: world.leader(group) is not None, 10, "a leader is elected")

        assert ask(world, path, at=left[0], key="k", **body)["ok"]
        responded_at = ask(world, "/elections", at=left[0])["now"]
        election = told(world, left[0], group)[-1]

    resumed_ms, committed_ms = election["resumed_after_ms"], election["steps"][-1]["after_ms"]
    assert 0 <= responded_at - (election["began_at"] + resumed_ms / 1000) < 0.05
    assert resumed_ms - committed_ms > 500 if waits_for_lease else resumed_ms == committed_ms


async def test_monotonic_times_are_reported_as_wall_clock_times():
    record = ElectionRecord(90_000, "node1", 25)
    record.add(Step("leader_lost", 90_000, 4, "node1"))
    record.add(Step("pre_vote", 90_012, 4, "node2"))
    here = SimpleNamespace(
        node_id="node2",
        settings=SimpleNamespace(groups=("lock", "queue")),
        environment=SimpleNamespace(clock_ms=lambda: 100_000, wall_us=lambda: 1_700_000_000_500_000),
        # The `queue` group is missing, as if its data were damaged.
        admins={"lock": SimpleNamespace(elections=lambda: [record])},
        operator=SimpleNamespace(earlier_elections={}),
    )

    answer = await elections.elections(SimpleNamespace(context=here), GroupQuery())  # type: ignore[arg-type]

    assert (answer.now, list(answer.groups)) == (1_700_000_000.5, ["lock"])
    (election,) = answer.groups["lock"].elections
    assert (election.began_at, election.leader, election.over) == (1_699_999_990.5, None, False)
    assert election.resumed_after_ms is None
    assert [(step.step, step.after_ms) for step in election.steps] == [("leader_lost", 0), ("pre_vote", 12)]
