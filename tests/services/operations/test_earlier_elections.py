"""Tests that `doctor` counts the elections which nodes have seen before their restart."""

from types import SimpleNamespace as Stub

import pytest
from msgspec import to_builtins

from mufakat_cli.findings.elections import ELECTIONS_MANY, ELECTIONS_SECONDS
from mufakat_server.raft.reporting.election_history import ElectionRecord, Step
from mufakat_server.services.base.node.operator_state import OperatorState
from mufakat_server.services.operations.elections import elections
from mufakat_server.services.operations.groups import GroupQuery
from mufakat_server.services.server.election_file import ELECTIONS_NAME, KEPT_MAX, ElectionFile
from tests.library.cli.node_answers import LOCAL, NODES, findings_of, status


def started(directory, records, now_s=1_000):
    """Returns the file and the context of a node that has seen these elections since its start."""
    environment = Stub(clock_ms=lambda: 0, wall_us=lambda: now_s * 1_000_000)
    context = Stub(node_id="a", environment=environment, operator=OperatorState("boot"))
    context.admins, context.settings = {"lock": Stub(elections=lambda: records)}, Stub(groups=("lock",))
    (file := ElectionFile(directory)).attach(context)
    return file, context


def election(term, first_step="leader_lost", previous="b"):
    return ElectionRecord(0, previous, steps=[Step(first_step, 0, term - 1, "b"), Step("committed", 0, term, "a")])


@pytest.mark.parametrize(
    ("first_step", "previous", "later_s", "is_reported"),
    [
        ("leader_lost", "b", 0, True),
        ("leader_lost", "b", ELECTIONS_SECONDS, False),
        ("transfer", "b", 0, False),
        ("pre_vote", "", 0, False),
    ],
    ids=["kills", "old kills", "rolling restarts", "starts of the cluster"],
)
async def test_node_that_restarts_after_each_election_reports_them_all(
    tmp_path, first_step, previous, later_s, is_reported
):
    for term in range(2, 2 + ELECTIONS_MANY):
        await started(tmp_path, [election(term, first_step, previous)])[0].save()
    _, context = started(tmp_path, [], 1_000 + later_s)

    response = to_builtins(await elections(Stub(context=context), GroupQuery()))
    found = findings_of(dict.fromkeys(NODES, status()), {"a": response}, [], LOCAL, ["lock"])

    assert [f"`lock` had {ELECTIONS_MANY} elections in the last 10 min."] * is_reported == [it.what for it in found]


async def test_damaged_file_is_replaced_and_keeps_each_recent_election_once(tmp_path):
    (tmp_path / ELECTIONS_NAME).write_bytes(b'{"lock": [\xff')
    file, _ = started(tmp_path, records := [])

    for term in range(1, KEPT_MAX + 2):
        records.append(election(term))
        await file.save()

    earlier = started(tmp_path, [])[1].operator.earlier_elections["lock"]
    assert [*range(2, KEPT_MAX + 2)] == [each.term for each in earlier]


async def test_old_transfers_do_not_hide_the_elections_of_a_restored_group(tmp_path):
    """A restored group continues from the term of its backup, so it repeats terms."""
    terms = range(2, 2 + ELECTIONS_MANY)
    await started(tmp_path, [election(term, "transfer") for term in terms])[0].save()
    _, context = started(tmp_path, [election(term) for term in terms], 1_000 + 2 * ELECTIONS_SECONDS)

    response = to_builtins(await elections(Stub(context=context), GroupQuery()))
    found = findings_of(dict.fromkeys(NODES, status()), {"a": response}, [], LOCAL, ["lock"])

    assert [f"`lock` had {ELECTIONS_MANY} elections in the last 10 min."] == [it.what for it in found]


async def test_only_the_owner_can_read_the_file(tmp_path):
    await started(tmp_path, [election(2)])[0].save()

    assert (tmp_path / ELECTIONS_NAME).stat().st_mode & 0o777 == 0o600
