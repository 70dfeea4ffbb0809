"""The last phases of some whole-node seeds. They begin with the disks that the earlier phases have left.

    majority lost   most disks are wiped, while the survivors are up, down or cut off; then all nodes meet
    recovered       the best survivor is recovered, and the other nodes are wiped and added again
    replaced        the recovered node loses its disk too, and is replaced during faults

The checkers of the earlier phases assume one log for each group. `LogChecks` replaces them here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Any

from mufakat_server.raft.core.types import Entry, EntryKind, Index, Term
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.services.simulation.loop import Process
from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import WorldFailed
from tests.simulation.clients.client import Client, NotDone, Unknown
from tests.simulation.harness.disk_recovery import recover_disk, stored_log
from tests.simulation.harness.operator import AGAIN_S, CHANGE_S

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Share of the ordinary seeds with at least three nodes that lose a majority.
SHARE = 0.4
#: The state of the survivors when the wiped nodes start. In the last two, they disappear after they have replied.
SURVIVORS = ("up", "down", "cut off", "seen, then down", "seen, then cut off")
#: Only `majority` can create a second group, so it is drawn more often.
BOOTSTRAPS = {"majority": 3, "all": 1, "backup": 1}
FAULTS = ("kill", "power loss", "cut")
#: Enough time for several rounds of join requests and an election.
ELECTION_S = 4.0
#: Deadline for each step.
STEP_S = 40.0

LOST_MAJORITIES = tuple(
    f"lost majority: {name}"
    for name in (
        *(f"survivors {state}" for state in SURVIVORS),
        *(f"bootstrap {mode}" for mode in BOOTSTRAPS),
        *(f"{fault} during the replacement" for fault in FAULTS),
        "only evidence prevented a group",
        "a second group met the survivors",
        "recovered",
        "a new disk was the only voter in its log",
        "replaced automatically",
        "replaced by the operator",
    )
)
RARE_LOST_MAJORITIES = ("lost majority: a survivor was behind",)


def run_lost_majority(run: Run) -> None:
    """Runs these phases if the seed draws them. All nodes must be stopped. Raises `WorldFailed`."""
    random = Random(f"lost majority {run.plan.seed}")
    if not run.failed and run.plan.node_count >= 3 and random.random() < SHARE:
        LostMajority(run, random).run()


class LogChecks:
    """Checks the logs of one service, which may belong to several group identities."""

    def __init__(self, run: Run) -> None:
        self._run = run
        #: The identities that a log may have. More may appear only while `may_create` is True.
        self.group_ids: set[str] = set()
        self.may_create = True
        #: By node: the identity and the last committed index that its present disk must keep.
        self.kept: dict[str, tuple[str, Index]] = {}
        #: By node: the index up to which its running process has been compared with `_committed`.
        self._compared: dict[str, Index] = {}
        self._committed: dict[tuple[str, Index], Entry] = {}
        self._leaders: dict[tuple[str, Term], str] = {}

    def observe(self, replica: RaftNode) -> None:
        """Called when a replica starts."""
        self._compared[replica.id] = 0

    def check(self, replica: RaftNode) -> None:
        id, log, group_id, term = (
            replica.id,
            replica.core.log,
            replica.core.configuration.group_id,
            replica.core.state.term,
        )
        where, fail = f"{id}, {replica.group}", self._run.fail
        kept_group_id, kept_index = self.kept.get(id, (group_id, 0))
        if group_id != kept_group_id or log.last_index < kept_index:
            fail(
                f"committed entries lost: {where} had {kept_index} of {kept_group_id}, "
                f"now {log.last_index} of {group_id}"
            )
        if log.last_index and group_id not in self.group_ids:
            if not self.may_create:
                fail(f"forbidden new group: {where} has the identity {group_id!r}")
            self.group_ids.add(group_id)
        if replica.leads and self._leaders.setdefault((group_id, term), id) != id:
            fail(f"two leaders: {where} and {self._leaders[group_id, term]} in term {term}")
        stored = min(log.commit_index, log.durable_index)
        # A log without a snapshot or a command may be a draft, which its node is allowed to drop.
        has_data = id in self.kept or 0 < log.snapshot.index <= stored
        for index in range(max(self._compared.get(id, 0), log.compacted_index) + 1, stored + 1):
            entry = log.entry(index)
            has_data |= entry.kind is EntryKind.COMMAND
            if self._committed.setdefault((group_id, index), entry) != entry:
                fail(f"different committed entries: {where} has {entry}, not {self._committed[group_id, index]}")
        self._compared[id] = stored
        if has_data:
            self.kept[id] = group_id, max(kept_index, stored)


class Administrator(Client):
    """Changes the members, and writes and reads markers. A marker is a lock, a message and a cache value."""

    async def insist(self, path: str, body: dict[str, Any] | None = None, key: str | None = None) -> dict[str, Any]:
        """Repeats a request until it has a result."""
        while True:
            with suppress(NotDone, Unknown):
                return await (self.ask(path, body, key=key, leaves_s=2 * CHANGE_S) if body else self.ask_get(path))
            await asyncio.sleep(AGAIN_S)

    async def write(self, marker: str) -> None:
        writes = {
            "lock": ("/lock/acquire", {"key": marker, "owner": "marked", "ttl": 600}),
            "queue": ("/queue/enq", {"queue": marker, "value": "marked"}),
            "cache": ("/cache/put", {"key": marker, "val": "marked"}),
        }
        for group in self.world.groups:
            reply = await self.insist(*writes[group], self.new_key())
            assert reply["ok"], reply

    async def check_marker(self, marker: str, *, exists: bool) -> None:
        reads = {
            "lock": (f"/lock/status?key={marker}", None),
            "queue": (f"/queue/peek?queue={marker}", None),
            "cache": ("/cache/get", {"key": marker}),
        }
        for group in self.world.groups:
            reply = await self.insist(*reads[group])
            if ("'marked'" in repr(reply)) != exists:
                self.run.fail(f"wrong data: {self.node} returns {reply} for the marker {marker} of {group}")

    async def add(self, node: Node) -> None:
        await self._change({"add": {"id": node.name, "address": self.world.address(node.name)}})

    async def replace(self, node: Node) -> None:
        await self._change({"remove": {"id": node.name}})
        await self.add(node)

    async def _change(self, body: dict[str, Any]) -> None:
        while True:
            reply = await self.insist("/admin/members", body)
            if reply["ok"] or reply["reason"] == "not_a_member":
                return
            await asyncio.sleep(AGAIN_S)


class LostMajority:
    def __init__(self, run: Run, random: Random) -> None:
        self._run, self._world, self._random = run, run.world, random
        self._nodes = nodes = list(run.world.nodes.values())
        self._state = random.choice(SURVIVORS)
        (self._bootstrap,) = random.choices(tuple(BOOTSTRAPS), tuple(BOOTSTRAPS.values()))
        self._replaces_empty = random.random() < 0.5
        minority = (len(nodes) - 1) // 2
        # Empty nodes ask only the initial members, so the survivors are among those.
        self._survivors = random.sample(nodes[: run.plan.node_count], random.choice((1, minority, minority)))
        self._wiped = [node for node in nodes if node not in self._survivors]
        self._client = Administrator(run, "administrator")
        self._checks = {group: LogChecks(run) for group in run.plan.groups}

    def run(self) -> None:
        self._run.phase = "majority lost"
        self._start()
        self._write_last_marker()
        self._lose_majority()
        self._run.phase = "recovered"
        recovered = self._recover()
        self._add_others(recovered)
        self._run.phase = "replaced"
        self._replace(recovered)
        for node in self._nodes:
            for marker, exists in (("survivor", True), ("second-group", False), ("recovered", True)):
                self._ask(node, self._client.check_marker(marker, exists=exists))

    def _start(self) -> None:
        settings = {"MUFAKAT_BOOTSTRAP": self._bootstrap, "MUFAKAT_REPLACE_EMPTY": str(self._replaces_empty).lower()}
        if self._random.random() < 0.5:
            # New disks then receive the snapshot of the recovery, in which the recovered node is the only voter.
            settings["MUFAKAT_SNAPSHOT_ENTRIES"] = "100000"
        for node in self._nodes:
            node.variables |= settings
        self._run.groups = self._checks
        self._world.loop.after_round = self._after_round
        self._world.heal()
        self._run.set_links()
        self._until(self._are_all_voters, "all nodes serve after the restart")
        self._allow_new_group(False)

    def _write_last_marker(self) -> None:
        """Writes a marker that the first survivor stores, and that a second survivor may miss."""
        best, *others = self._survivors
        if others and self._random.random() < 0.7:
            self._note("a survivor was behind")
            others[0].kill()
        self._ask(best, self._client.write("survivor"))
        goals = [(each.core.log, self._commit_index(each.group)) for each in _replicas([best])]
        self._until(lambda: all(log.durable_index >= index for log, index in goals), "the survivor has the marker")

    def _lose_majority(self) -> None:
        world, is_seen = self._world, self._state not in ("down", "cut off")
        self._note(f"survivors {self._state}")
        self._note(f"bootstrap {self._bootstrap}")
        self._wipe(self._wiped)
        if is_seen:
            world.start()
            self._sleep(ELECTION_S)
        for node in self._survivors:
            if self._state.endswith("down"):
                _lose_power(node)
            elif self._state.endswith("cut off"):
                world.isolate(node.name)
        creates_group = self._bootstrap == "majority" and not is_seen
        self._allow_new_group(creates_group)
        # Evidence must survive a power loss.
        for node in self._wiped:
            _lose_power(node)
            node.start()
        if creates_group:
            self._ask(self._wiped[0], self._client.write("second-group"))
            self._allow_new_group(False)
            self._note("a second group met the survivors")
        else:
            self._sleep(ELECTION_S)
            if self._bootstrap == "majority" and self._state != "up":
                self._note("only evidence prevented a group")
        world.mend()
        world.start()
        self._sleep(ELECTION_S)

    def _recover(self) -> Node:
        """Follows the manual: stops all nodes, recovers the disk with the latest log, and starts only its node."""
        for node in self._nodes:
            node.kill()
        best = max(self._survivors, key=self._log_ends)
        for group, checks in self._checks.items():
            group_id = recover_disk(self._world, best, group)
            checks.group_ids.add(group_id)
            checks.kept[best.name] = group_id, stored_log(best, group).last_index
        self._note("recovered")
        best.start()
        self._ask(best, self._client.check_marker("survivor", exists=True))
        return best

    def _add_others(self, recovered: Node) -> None:
        others = [node for node in self._nodes if node is not recovered]
        self._wipe(others)
        self._world.start()
        for node in () if self._replaces_empty else others:
            self._ask(recovered, self._client.add(node))
        self._until(self._are_all_voters, "all nodes are voters of the recovered group")
        self._ask(others[0], self._client.write("recovered"))

    def _replace(self, node: Node) -> None:
        world, random = self._world, self._random
        self._wipe([node])
        node.start()
        self._client.node = random.choice([each.name for each in self._nodes if each is not node])
        commands = None if self._replaces_empty else self._client.process.start(self._client.replace(node), "replace")
        # The first fault comes when the new disk has the start of the log, and may lack its own admission.
        self._until(lambda: any(each.core.log.last_index for each in _replicas([node])), "the copy begins")
        world.isolate(node.name)
        if any(each.core.configuration.voters == (node.name,) for each in _replicas([node])):
            self._note("a new disk was the only voter in its log")
        for target in (node, *random.choices(self._nodes, k=2)):
            self._sleep(random.uniform(0.0, 0.3))
            self._strike(target)
            self._sleep(ELECTION_S * random.uniform(0.1, 0.8))
            world.mend()
        if commands:
            self._until(commands.done, "the operator's commands succeed")
            commands.result()
        self._until(self._are_all_voters, "the recovered node is a voter again")
        self._note("replaced automatically" if self._replaces_empty else "replaced by the operator")

    def _strike(self, node: Node) -> None:
        fault = self._random.choice(FAULTS)
        self._note(f"{fault} during the replacement", node.name)
        if fault == "cut":
            self._world.isolate(node.name)
        elif fault == "kill":
            node.kill()
        else:
            _lose_power(node)
        node.start()

    def _wipe(self, nodes: Iterable[Node]) -> None:
        for node in nodes:
            self._world.tell(f"{node.name} loses its disk")
            node.lose_disk()
            for checks in self._checks.values():
                checks.kept.pop(node.name, None)

    def _allow_new_group(self, is_allowed: bool) -> None:
        for checks in self._checks.values():
            checks.may_create = is_allowed

    def _after_round(self, process: Process) -> None:
        self._run.turns.after_round(process)
        if node := self._world.nodes.get(process.name):
            for replica in _replicas([node]):
                self._checks[replica.group].check(replica)

    def _commit_index(self, group: str) -> Index:
        return max(each.core.log.commit_index for each in _replicas(self._nodes) if each.group == group)

    def _log_ends(self, node: Node) -> list[tuple[Term, Index]]:
        logs = [stored_log(node, group) for group in self._checks]
        return [(log.last_term, log.last_index) for log in logs]

    def _are_all_voters(self) -> bool:
        """Returns True if every node knows that all nodes are voters, and that its own disk is bound."""
        for replica in _replicas(self._nodes):
            members = replica.core.configurations.at(replica.core.log.commit_index)
            if len(members.voters) < len(self._nodes) or members.incarnation_of(replica.id) != replica.incarnation:
                return False
        return self._world.all_serve()

    def _note(self, what: str, detail: str = "") -> None:
        self._world.count(f"lost majority: {what}")
        self._world.tell(f"{what} {detail}")

    def _ask(self, node: Node, requests: Coroutine[Any, Any, None]) -> None:
        self._client.node = node.name
        task = self._client.process.start(requests, "requests")
        self._until(task.done, f"{node.name} completes {requests.__name__}")
        task.result()

    def _until(self, holds: Callable[[], bool], what: str) -> None:
        self._sleep(STEP_S, unless=holds)
        if not holds():
            self._run.fail(f"liveness: not within {STEP_S} s: {what} ({self._run.standing()})")
            raise WorldFailed(self._run.failed)

    def _sleep(self, seconds: float, unless: Callable[[], bool] = bool) -> None:
        self._world.loop.run_while(lambda: not self._run.failed and not unless(), round(seconds * 1_000_000))
        if self._run.failed:
            raise WorldFailed(self._run.failed)


def _replicas(nodes: Iterable[Node]) -> list[RaftNode]:
    return [replica for node in nodes if node.context for replica in node.context.nodes.values()]


def _lose_power(node: Node) -> None:
    node.power_off()
    node.power_on()
