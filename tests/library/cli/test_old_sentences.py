"""Tests that the reader of the sentences of 0.5.0 finds the codes that our nodes send with the same sentences.

If you reword a reason, move its old sentence to `RELEASED`.
"""

from functools import partial
from pathlib import Path
from types import SimpleNamespace as Stub
from typing import get_args

from msgspec import convert

from mufakat_cli.findings.readiness import ADVICE
from mufakat_cli.reports import NodeReport
from mufakat_server.raft.admission import reasons
from mufakat_server.raft.admission.messages import JoinRequest
from mufakat_server.raft.core.types import Configuration
from mufakat_server.raft.errors import Stopping, StorageFailed
from mufakat_server.raft.group.versions import Versions
from mufakat_server.raft.health.sickness import Sickness
from mufakat_server.raft.node.blocked_links import BlockedLinks
from mufakat_server.raft.readiness import Reason, ReasonCode
from mufakat_server.raft.reporting.status import StatusReporter
from mufakat_server.raft.runtime.condition import Condition
from mufakat_server.raft.snapshots.loading import Loading
from mufakat_server.raft.snapshots.snapshotter import Snapshotter
from mufakat_server.raft.snapshots.transfer import SnapshotReceiving
from mufakat_server.services.base.node.damaged import DamagedGroup
from mufakat_server.services.operations.status import _reasons_not_ready

REQUEST = JoinRequest("a", "disk", "h:1")
RELEASED = (
    Reason("duplicate_id", "another node is at h:1, which is this node's address in MUFAKAT_CLUSTER; correct it"),
    Reason("other_cluster", "the node at h:1 belongs to cluster c-1 and this node to c-2. Correct MUFAKAT_CLUSTER"),
)


def of_admission():
    yield from (each for each in vars(reasons).values() if isinstance(each, Reason))
    yield reasons.recorded_members(["b", "c"], "members")
    yield reasons.backup_needs(["b", "c"])
    yield reasons.all_needed(["b", "c"])
    yield reasons.majority_needed("abc", needed=2, running=1)
    yield reasons.unsaved(OSError("it is read-only"))
    yield reasons.unknown_leader("a", "b")
    yield reasons.wrong_id(Configuration(("b",)), REQUEST)
    yield Reason("other_group", reasons.other_group_id("lock", "a", "g1", "b", "g2"))
    too_old = reasons.below_floor(REQUEST, "b", known=1, floor=2)
    for refusal in (too_old, reasons.no_member(REQUEST), reasons.replaced_later(REQUEST, ["b"])):
        yield Reason("refused", refusal)
        yield reasons.reverted(refusal)


def of_snapshots():
    receiving = partial(Stub, _is_pending=True, _no_space_bytes=0, _copy=None, _fraction=0.25)
    copy = partial(Stub, unavailable=0, left_bytes=1 << 20, size=4 << 20)
    for changes in ({}, {"_no_space_bytes": 9}, {"_copy": copy()}, {"_copy": copy(unavailable=2)}):
        yield SnapshotReceiving.not_ready_reason.fget(receiving(**changes))
    for own in (1, 2):
        yield Snapshotter.not_ready_reason.fget(Stub(restoring=1, _own=own, _restored_fraction=0.5))


def of_loading():
    replaying = Stub(_condition=Condition(is_loading=True), _snapshotter=Stub(restoring=None), _first=0, _last=10)
    replaying._core, replaying._applier = Stub(log=Stub(commit_index=10)), Stub(applied_index=3)
    yield Loading.not_ready_reason.fget(replaying)
    for problem in ("", Versions.why_below_floor(Stub(_machine=Stub(version=1, floor=2)))):
        yield Loading.not_current_reason.fget(Stub(_condition=Condition(version_problem=problem)))


def of_replica(*, leader="b", refused=(), term=1, lag=0, voters="a", learners="", **condition):
    core = Stub(id="a", log=Stub(last_term=1), admission=Stub(incarnation="disk"))
    core.configurations = Stub(at=lambda index: Configuration())
    reporter = Stub(_core=core, _condition=Condition(**condition), _reach=Stub(refused_peers=lambda: refused))
    reporter._loading = reporter._snapshotter = Stub(not_ready_reason=None)
    reporter._lag, reporter._applier = lambda _: lag, Stub(applied_index=1)
    return StatusReporter._not_ready_reason(
        reporter, Stub(leader=leader, term=term, voters=voters, learners=learners)
    )


def of_replicas():
    yield of_replica(closed=Stopping("this node is stopping; use another node"))
    yield of_replica(closed=StorageFailed("this node's storage failed; use another node"))
    yield of_replica(is_disk_full=True)
    yield of_replica(stuck_reason=Sickness("a", "stuck_disk").problem)
    yield of_replica(blocked_reason=BlockedLinks._problem(Stub(_limit_ms=5_000), next(of_snapshots()).text))
    yield of_replica(leader="")
    yield of_replica(leader="", refused=("b",))
    yield of_replica(term=2)
    yield of_replica(lag=5_000)
    yield of_replica(learners="a")
    yield of_replica(voters="b")
    yield of_replica()


def of_node():
    damaged = {group: DamagedGroup(group, Path(), "a problem", "advice", group) for group in ("", "a release")}
    return _reasons_not_ready(Stub(settings=Stub(groups=["lock"]), nodes={}, damaged=damaged)).values()


def test_each_sentence_gets_the_code_and_the_progress_that_our_nodes_send():
    sent = [*RELEASED, *of_admission(), *of_snapshots(), *of_loading(), *of_replicas(), *of_node()]

    for each in sent:
        too_new = {"lock": "a release"} if each.code == "too_new" else {}
        read = NodeReport("a", not_ready={"lock": each.text}, too_new=too_new).reasons["lock"]
        assert (each.code, each.progress) == (read.code, read.progress), each.text
    assert set(get_args(ReasonCode)) == {each.code for each in sent} >= ADVICE.keys()


def test_sentence_is_not_read_if_a_node_sends_a_code():
    codes = {"lock": {"code": "newer", "progress": 7}}

    report = convert({"id": "a", "not_ready": {"lock": "the disk is full"}, "not_ready_codes": codes}, NodeReport)

    assert ("newer", 7) == (report.reasons["lock"].code, report.reasons["lock"].progress)
