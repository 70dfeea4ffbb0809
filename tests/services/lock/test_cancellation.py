"""Tests waits that lose their client, node or quorum, in cases that the random disconnect test cannot distinguish.

No lock may stay with a disconnected client, and a client that receives `ok` must hold the lock.
"""

import asyncio
from typing import Any

import pytest

from mufakat_server.common.system.runtime import Background
from mufakat_server.raft.errors import NoLeader, OutcomeUnknown, RaftError, Stopping
from mufakat_server.raft.events import UNAVAILABLE_TOPIC
from mufakat_server.services.base.replicated import cancellations
from mufakat_server.services.base.replicated.cancellations import Cancellations
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.lock.local import absent_nodes
from mufakat_server.services.lock.local.parts import local_locks
from mufakat_server.services.lock.local.waiting import KEEP_PLACE_MS
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, CancelWaits, Release
from tests.helpers import eventually
from tests.services.cluster import Cluster, Replica, SharedLog
from tests.services.lock.driver import in_line

BODY = {"key": "k", "client_id": "b", "wait": 60}
STOPPING = Stopping("this node is stopping")


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(cancellations, "RETRY_S", 0.05)


def cancellations_of(node: Any) -> Cancellations:
    return Cancellations(node, CancelWaits, Background())


async def all_waits_end(cluster: Cluster) -> None:
    """Returns when no request waits at the first node, and the node has no cancellation left to propose."""
    waits = local_locks(cluster.hosts["node1"]).waits
    await eventually(lambda: not waits.waiting and not waits.cancelling)


def leader_with_waiters_of(*nodes: str) -> Any:
    leader: Any = Replica("node1", SharedLog("lock"))
    leader.leads = True
    leader.log.apply(RaiseVersion(FLOOR))
    leader.log.apply(Acquire("k", "a"))
    for node in nodes:
        leader.log.apply(Acquire("k", f"client of {node}", True, None, 60_000, node, node, "boot"))
    return leader


class TestDisconnectedClients:
    @pytest.mark.catches("withdrawal_is_tried_once")
    async def test_many_cancellations_share_an_entry(self, cluster):
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        waiting = [
            asyncio.create_task(cluster.post("/lock/acquire", {**BODY, "client_id": f"b{number}"}))
            for number in range(40)
        ]
        await in_line(cluster, 40)
        before = cluster.log.index
        cluster.replica().troubles = [NoLeader("none")]

        for each in waiting:
            each.cancel()

        await all_waits_end(cluster)
        assert cluster.machine.status("k")["queue_length"] == 0
        assert cluster.log.index - before <= 3

    async def test_all_keys_of_a_request_are_cancelled_in_one_entry(self, cluster, monkeypatch):
        monkeypatch.setattr(cancellations, "CANCELLED_PER_ENTRY_MAX", 3)
        host, replica, holds_seen = cluster.hosts["node1"], cluster.replica(), []

        def count_holds() -> None:
            holds_seen.append(cluster.machine.statistics().holds)
            replica.before_append = count_holds

        replica.before_append = count_holds
        for owner in "ab":
            locks = ((f"{owner}1", True), (f"{owner}2", True))
            cluster.log.apply(AcquireMany(locks, owner, None, 60_000, host.new_waiter_id(), "node1", host.boot))

        await eventually(lambda: not cluster.machine.statistics().holds)
        assert holds_seen == [4, 2]

    @pytest.mark.parametrize("is_held", [True, False])
    async def test_lock_granted_to_a_request_without_a_client_is_released(self, cluster, is_held):
        """The cancellation overtook the request, which then joins the wait list or gets the lock immediately."""
        if is_held:
            await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        host = cluster.hosts["node1"]
        cluster.log.apply(Acquire("k", "b", True, None, 60_000, host.new_waiter_id(), "node1", host.boot))

        await cluster.post("/lock/release", {"key": "k", "client_id": "a"})

        await eventually(lambda: not cluster.machine.status("k")["held"])


class TestNodesAndQuorums:
    @pytest.mark.long
    async def test_wait_continues_after_an_unknown_outcome(self, cluster):
        """The leader fails during the proposal. The node can safely propose again, so the client sees no error."""
        cluster.replica().troubles = [OutcomeUnknown("lost"), NoLeader("none")]

        granted = await cluster.post("/lock/acquire", BODY)

        assert granted["token"] == 1

    async def test_a_wait_that_a_leaderless_node_has_cancelled_is_not_proposed_again(self, cluster):
        """The cancellation may be applied after the new attempt, and would release the lock of a granted client."""
        replica, proposed, lost = cluster.replica(), asyncio.Event(), asyncio.Event()
        propose = replica.propose

        async def lose_first(command, **options):
            replica.propose = propose
            proposed.set()
            await lost.wait()
            raise OutcomeUnknown("lost")

        replica.propose = lose_first
        asking = asyncio.create_task(cluster.post("/lock/acquire", BODY, status=504))
        await proposed.wait()
        replica.tell(UNAVAILABLE_TOPIC, NoLeader("none"))
        await eventually(lambda: cluster.log.index == 1)
        lost.set()

        assert (await asking)["reason"] == "outcome_unknown"

    @pytest.mark.catches("unknown_outcome_ends_a_wait_without_withdrawal")
    async def test_wait_that_ends_with_an_unknown_outcome_gets_no_lock_later(self, cluster):
        """The request joins the wait list, but its result is lost when no time is left for another attempt."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        replica = cluster.replica()
        propose = replica.propose

        async def lose_late(command, **options):
            replica.propose = propose
            await asyncio.sleep(0.003)
            raise replica.lose(command)

        replica.propose = lose_late
        await cluster.post("/lock/acquire", {**BODY, "wait": 0.001}, status=504)
        await all_waits_end(cluster)
        await cluster.post("/lock/release", {"key": "k", "client_id": "a"})

        assert not cluster.machine.status("k")["held"]

    async def test_first_attempt_without_a_leader_returns_no_leader(self, cluster):
        cluster.replica().troubles = [NoLeader("none")]

        answer = await cluster.post("/lock/acquire", BODY, status=503)

        assert answer["reason"] == "no_leader"
        assert cluster.log.index == 0

    @pytest.mark.catches("snapshot_tells_no_waiter")
    async def test_node_finds_a_grant_in_an_installed_snapshot(self, cluster):
        """The snapshot skips the entry that granted the lock."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        granted = asyncio.create_task(cluster.post("/lock/acquire", BODY))
        standing = asyncio.create_task(cluster.post("/lock/acquire", {**BODY, "client_id": "c"}))
        await in_line(cluster, 2)

        with cluster.replica().behind_a_snapshot():
            cluster.log.apply(Release("k", "a"))

        assert (await asyncio.wait_for(granted, 5))["token"] == 2
        assert not standing.done()
        await cluster.post("/lock/release", {"key": "k", "client_id": "b"})
        assert (await standing)["token"] == 3

    async def test_stopping_node_fails_its_waiters_and_cancels_them_in_one_entry(self, cluster):
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        waiting = [
            asyncio.create_task(cluster.post("/lock/acquire", {**BODY, "client_id": owner}, status=503))
            for owner in ("b", "c")
        ]
        await in_line(cluster, 2)
        replica, before = cluster.replica(), cluster.log.index

        replica.close(STOPPING)
        await replica.leave()

        assert [answer["reason"] for answer in await asyncio.gather(*waiting)] == ["stopping", "stopping"]
        assert cluster.log.index == before + 1
        cluster.log.advance(KEEP_PLACE_MS)
        assert cluster.machine.status("k")["queue_length"] == 0

    def test_leader_finds_absent_nodes(self):
        """A node with waiters is absent if its silence has reached the limit, or if it is no longer a member."""
        leader = leader_with_waiters_of("node2", "node3", "node4", "node1")
        leader.silence_ms = {"node2": 1_999, "node3": 2_000, "node5": 9_999}.get

        assert absent_nodes.absent_nodes(leader, 2_000) == ["node3", "node4"]

    async def test_waiters_of_a_node_that_has_returned_are_not_dropped(self, cluster, monkeypatch):
        """The leader itself was isolated. After it reconnects, it must check again before it retries the proposal."""
        monkeypatch.setattr(absent_nodes, "LOOK_S", 0.01)
        monkeypatch.setattr(absent_nodes, "RETRY_S", 0.01)
        leader = leader_with_waiters_of("node2")

        def silence_ms(_: str) -> int:
            """Reports the silence only once, and makes the proposal that follows fail."""
            leader.troubles, leader.silence_ms = [NoLeader("none")], lambda _: 0
            return 2_000

        leader.silence_ms = silence_ms
        clearing = asyncio.create_task(absent_nodes.drop_absent_waiters(cluster.hosts["node1"], leader))
        await eventually(lambda: leader.silence_ms is not silence_ms and not leader.troubles)
        await asyncio.sleep(5 * absent_nodes.RETRY_S)
        clearing.cancel()

        leader.log.advance(KEEP_PLACE_MS)
        assert leader.machine.inner.status("k")["queue_length"] == 1


class TestNodesThatStop:
    async def test_grant_just_before_the_stop_is_not_cancelled(self, cluster):
        """The grant is applied in the same iteration of the event loop in which the node closes."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        asking = asyncio.create_task(cluster.post("/lock/acquire", BODY))
        await in_line(cluster, 1)

        cluster.log.apply(Release("k", "a"))
        cluster.replica().close(STOPPING)
        await cluster.replica().leave()

        assert (await asking)["token"] == 2
        assert cluster.machine.status("k")["holders"][0]["owner"] == "b"

    async def test_unknown_outcome_is_not_reported_as_a_definite_failure(self, cluster):
        replica = cluster.replica()

        def stops(command: bytes) -> RaftError:
            replica.close(STOPPING)
            return replica.lose(command)

        replica.troubles = [stops]

        answer = await cluster.post("/lock/acquire", BODY, status=504)

        assert answer["reason"] == "outcome_unknown"
        await eventually(lambda: not cluster.machine.status("k")["held"])

    async def test_grant_of_the_first_attempt_is_returned_during_the_second(self, cluster):
        """The node closes while the second attempt looks for a leader. The grant must not be cancelled."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        replica = cluster.replica()

        def closes(_: bytes) -> RaftError:
            cluster.log.apply(Release("k", "a"))
            replica.close(STOPPING)
            return NoLeader("none")

        replica.troubles = [replica.lose, closes]

        assert (await cluster.post("/lock/acquire", BODY))["token"] == 2
        assert cluster.machine.status("k")["held"]


class TestRetriedProposals:
    @pytest.mark.long
    async def test_grant_between_two_attempts_is_returned_and_not_cancelled(self, cluster):
        """The first attempt has an unknown outcome but takes effect. The second attempt finds no leader."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        replica = cluster.replica()

        def frees(_: bytes) -> RaftError:
            # The lock is released during the pause before the next attempt. A cancellation would first find no
            # leader.
            asyncio.get_running_loop().call_later(0.03, cluster.log.apply, Release("k", "a"))
            return NoLeader("none")

        replica.troubles = [replica.lose, frees, NoLeader("none")]

        granted = await cluster.post("/lock/acquire", BODY)
        await asyncio.sleep(3 * cancellations.RETRY_S)

        assert granted["ok"]
        assert [held["owner"] for held in cluster.machine.status("k")["holders"]] == ["b"]


class TestPendingCancellations:
    async def test_pending_cancellations_are_bounded_without_a_leader(self, cluster, monkeypatch):
        """Clients with short timeouts keep connecting and disconnecting while there is no leader."""
        monkeypatch.setattr(cancellations, "PENDING_MAX", 3)
        cluster.replica().troubles = [NoLeader("none")]
        owed = cancellations_of(cluster.replica())

        for number in range(5):
            owed.add(number, ("k", "b", str(number)))

        assert len(owed) == 3
        await eventually(lambda: not len(owed))

    async def test_node_that_has_left_stops_retrying(self, cluster):
        """The leader removes the remaining waiters."""
        replica = cluster.replica()
        owed = cancellations_of(replica)
        replica.closed = STOPPING
        replica.troubles = [STOPPING]

        owed.add("one", ("k", "b", "one"))
        await owed.flush()

        assert len(owed) == 1

    async def test_cancellation_added_just_as_the_last_one_completes_is_sent(self):
        replica, proposed = Replica("node1", SharedLog("lock")), []

        async def propose(command: bytes, **_: Any) -> None:
            proposed.append(command)
            await asyncio.sleep(0)
            # The cancellation task resumes and ends before this callback runs.
            if len(proposed) == 1:
                asyncio.get_running_loop().call_soon(owed.add, "two", ("k", "b", "two"))

        replica.propose = propose
        owed = cancellations_of(replica)

        owed.add("one", ("k", "b", "one"))

        await eventually(lambda: (len(proposed), len(owed)) == (2, 0))
