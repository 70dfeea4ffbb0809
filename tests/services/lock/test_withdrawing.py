"""A wait whose client, node or quorum goes away: nothing is granted to nobody, and who is told `ok` has the lock.

`test_vanishing_random` has the machine and the waits in any order of things; here is what it cannot tell apart.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from mufakat_server.common.runtime import Background
from mufakat_server.raft.errors import NoLeader, OutcomeUnknown, RaftError, Stopping
from mufakat_server.raft.state_machine import EARLIEST_VERSION
from mufakat_server.services.lock.local.absent_nodes import LOOK_S, RETRY_S, absent_nodes, clear_lines
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, CancelWait, CancelWaits, Release
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.replicated import cancellations as withdrawals_module
from mufakat_server.services.replicated.cancellations import Withdrawals
from mufakat_server.services.replicated.machine import ReplicatedMachine
from mufakat_server.services.replicated.versions import RaiseVersion
from tests.helpers import eventually

BODY = {"key": "k", "client_id": "b", "wait": 60}
STOPPING = Stopping("this node is stopping")


async def in_line(cluster: Any, count: int) -> None:
    await eventually(lambda: cluster.machine.status("k")["queue_length"] == count)


class TestClientsThatGo:
    async def test_many_withdrawals_go_in_one_entry(self, cluster):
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

        await in_line(cluster, 0)
        assert cluster.log.index - before <= 3

    async def test_all_keys_of_a_request_are_withdrawn_in_one_entry(self, cluster, monkeypatch):
        """Version 7 ends only the named holds, so a retry between two entries would find a part of its locks."""
        monkeypatch.setattr(withdrawals_module, "WITHDRAWN_PER_ENTRY_MAX", 3)
        cluster.log.apply(RaiseVersion(7))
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
    async def test_a_lock_that_is_granted_to_nobody_here_is_given_back(self, cluster, is_held):
        """The request came into line after its withdrawal, or was granted the lock at once: it was overtaken."""
        if is_held:
            await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        host = cluster.hosts["node1"]
        cluster.log.apply(Acquire("k", "b", True, None, 60_000, host.new_waiter_id(), "node1", host.boot))

        await cluster.post("/lock/release", {"key": "k", "client_id": "a"})

        await eventually(lambda: not cluster.machine.status("k")["held"])


class TestNodesAndQuorums:
    async def test_a_wait_whose_outcome_is_unknown_goes_on(self, cluster):
        """The leader was lost with the request. To ask again is safe; a client need not hear of it."""
        cluster.replica().troubles = [OutcomeUnknown("lost"), NoLeader("none")]

        granted = await cluster.post("/lock/acquire", BODY)

        assert granted["token"] == 1

    async def test_a_wait_without_a_leader_at_its_first_try_is_not_done(self, cluster):
        cluster.replica().troubles = [NoLeader("none")]

        answer = await cluster.post("/lock/acquire", BODY, status=503)

        assert answer["reason"] == "no_leader"
        assert cluster.log.index == 0

    async def test_a_node_looks_up_what_a_snapshot_decided(self, cluster):
        """Its waiter was granted by an entry that this node never applies."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        granted = asyncio.create_task(cluster.post("/lock/acquire", BODY))
        standing = asyncio.create_task(cluster.post("/lock/acquire", {**BODY, "client_id": "c"}))
        await in_line(cluster, 2)

        with cluster.replica().behind_a_snapshot():
            cluster.log.apply(Release("k", "a"))

        assert (await granted)["token"] == 2
        assert not standing.done()
        await cluster.post("/lock/release", {"key": "k", "client_id": "b"})
        assert (await standing)["token"] == 3

    async def test_a_node_that_stops_answers_who_waits_and_withdraws_them_in_one_entry(self, cluster):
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
        assert cluster.machine.status("k")["queue_length"] == 0
        assert cluster.log.index == before + 1

    async def test_the_leader_finds_the_nodes_that_are_gone(self, cluster):
        """Silent for longer than the bound, or no member any more; only those at which somebody waits."""
        cluster.log.apply(Acquire("k", "a"))
        for owner, node in (("b", "node2"), ("c", "node3"), ("d", "node4"), ("e", "node1")):
            cluster.log.apply(Acquire("k", owner, True, None, 60_000, owner, node, "boot"))
        node = Leader(cluster.replica().machine, {"node2": 1_999, "node3": 2_000, "node5": 9_999})

        assert absent_nodes(node, 2_000) == ["node3", "node4"]

    async def test_a_node_that_is_back_is_not_cleared_because_it_was_gone_when_the_leader_tried(self, cluster):
        """The leader could not reach anybody itself; its old judgement must not count once it can."""
        cluster.log.apply(Acquire("k", "a"))
        cluster.log.apply(Acquire("k", "b", True, None, 60_000, "b", "node2", "boot"))
        node = Leader(cluster.replica().machine, {"node2": 2_000})
        node.troubles = [None, NoLeader("none")]
        node.on_trouble = lambda: node.silences.update(node2=0)
        node.carry_out = cluster.log.append

        clearing = asyncio.create_task(clear_lines(cluster.hosts["node1"], node))
        await asyncio.sleep(LOOK_S + 2 * RETRY_S)
        clearing.cancel()

        assert node.troubles == []
        assert cluster.machine.status("k")["queue_length"] == 1


class TestNodesThatStop:
    async def test_a_grant_that_was_told_just_before_is_not_withdrawn(self, cluster):
        """The grant is applied in the very turn of the event loop in which the node closes."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        asking = asyncio.create_task(cluster.post("/lock/acquire", BODY))
        await in_line(cluster, 1)

        cluster.log.apply(Release("k", "a"))
        cluster.replica().close(STOPPING)
        await cluster.replica().leave()

        assert (await asking)["token"] == 2
        assert cluster.machine.status("k")["holders"][0]["owner"] == "b"

    async def test_a_request_whose_outcome_is_unknown_is_not_said_to_be_not_done(self, cluster):
        replica = cluster.replica()

        def stops(command: bytes) -> RaftError:
            replica.close(STOPPING)
            return replica.lose(command)

        replica.troubles = [stops]

        answer = await cluster.post("/lock/acquire", BODY, status=504)

        assert answer["reason"] == "outcome_unknown"
        await eventually(lambda: not cluster.machine.status("k")["held"])

    async def test_a_grant_that_was_told_beside_another_try_is_the_answer(self, cluster):
        """The node closes while the second try looks for a leader; what the first was granted is not withdrawn."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        replica = cluster.replica()

        def closes(_: bytes) -> RaftError:
            cluster.log.apply(Release("k", "a"))
            replica.close(STOPPING)
            return NoLeader("none")

        replica.troubles = [replica.lose, closes]

        assert (await cluster.post("/lock/acquire", BODY))["token"] == 2
        assert cluster.machine.status("k")["held"]


class TestRequestsThatAreAskedAgain:
    async def test_a_grant_between_two_tries_is_the_answer_and_is_not_withdrawn(self, cluster):
        """The first try's outcome is unknown, the second finds no leader; the first is carried out meanwhile."""
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a"})
        replica = cluster.replica()

        def frees(_: bytes) -> RaftError:
            # In the pause that follows, the lock comes free; and a withdrawal would find no leader at first.
            asyncio.get_running_loop().call_later(0.03, cluster.log.apply, Release("k", "a"))
            return NoLeader("none")

        replica.troubles = [replica.lose, frees, NoLeader("none")]

        granted = await cluster.post("/lock/acquire", BODY)
        await asyncio.sleep(0.5)

        assert granted["ok"]
        assert [held["owner"] for held in cluster.machine.status("k")["holders"]] == ["b"]


class TestLogsOfVersion0:
    async def test_who_asks_again_is_not_told_of_a_lock_that_was_given_back(self, cluster):
        """The rules of then keep that answer, and the node looks whether it holds."""
        for replica in cluster.log.nodes:
            replica.machine = SERVICES["lock"].replicated(EARLIEST_VERSION)
        once = {"Idempotency-Key": "once"}
        first = await cluster.post("/lock/acquire", BODY, headers=once)
        cluster.log.apply(CancelWait("k", "b", cluster.machine._tables.holds[first["token"]].waiter))

        again = await cluster.post("/lock/acquire", BODY, node="node2", headers=once)

        assert again["ok"]
        assert cluster.machine.validate("k", again["token"])["owner"] == "b"


def cancel_one(withdrawn: tuple[str, str, str]) -> CancelWait:
    return CancelWait(*withdrawn)


class TestWithdrawals:
    async def test_what_is_owed_without_a_leader_is_bounded(self, cluster, monkeypatch):
        """Clients with short timeouts come and go for as long as there is none."""
        monkeypatch.setattr(withdrawals_module, "WITHDRAWALS_MAX", 3)
        cluster.replica().troubles = [NoLeader("none")]
        owed: Withdrawals = Withdrawals(cluster.replica(), CancelWaits, cancel_one, Background())

        for number in range(5):
            owed.add(number, ("k", "b", str(number)))

        assert len(owed) == 3
        await eventually(lambda: not len(owed))

    async def test_a_node_that_has_left_says_no_more(self, cluster):
        """The leader sees to what is left."""
        replica = cluster.replica()
        owed: Withdrawals = Withdrawals(replica, CancelWaits, cancel_one, Background())
        replica.closed = STOPPING
        replica.troubles = [STOPPING]

        owed.add("one", ("k", "b", "one"))
        await owed.flush()

        assert len(owed) == 1

    async def test_what_is_added_in_the_moment_in_which_the_last_is_known_is_withdrawn_too(self, cluster):
        said = []

        class Node:
            closed = None
            machine = ReplicatedMachine(LockMachine)

            def __init__(self) -> None:
                self.before_leaving: list[Any] = []

            async def propose(self, command: bytes, *, parting: bool = False, **_: Any) -> None:
                said.append(command)
                await asyncio.sleep(0)
                # The task of the withdrawals goes on, and ends, before this is run.
                if len(said) == 1:
                    asyncio.get_running_loop().call_soon(withdrawals.add, "two", ("k", "b", "two"))

        withdrawals: Withdrawals = Withdrawals(Node(), lambda items: Acquire("k", "b"), cancel_one, Background())

        withdrawals.add("one", ("k", "b", "one"))
        await asyncio.sleep(0.1)

        assert (len(said), len(withdrawals)) == (2, 0)


class Leader:
    """As much of a leading `RaftNode` as says whose node is silent."""

    id = "node1"

    def __init__(self, machine: ReplicatedMachine, silences: dict[str, int]) -> None:
        self.machine = machine
        self.silences = silences
        #: Of the next proposals, one each; None is none.
        self.troubles: list[RaftError | None] = []
        self.on_trouble: Callable[[], None] = lambda: None
        self.carry_out: Callable[[bytes], Any] = lambda command: None

    async def propose(self, command: bytes, *, parting: bool = False, **_: Any) -> dict[str, Any]:
        trouble = self.troubles.pop(0) if self.troubles else None
        if trouble is not None:
            self.on_trouble()
            raise trouble
        self.carry_out(command)
        return {"more": False}

    @property
    def leads(self) -> bool:
        return True

    def silence_ms(self, member: str) -> int | None:
        return self.silences.get(member)
