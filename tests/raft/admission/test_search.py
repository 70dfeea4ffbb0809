"""Runs small searches over the orders of faults. `make sim-admission` runs the large ones."""

import pytest

from tests.raft.admission.model import Broken
from tests.raft.admission.search import BOOTSTRAPS, Search
from tests.simulation.planted import Bug, planted

pytestmark = pytest.mark.long

NO_IDENTITY = Bug(
    "a new group has no identity, and an unknown identity matches",
    "raft.core.founding:first_configuration",
    "raft.log.last_index or admission.new_group_id is None",
    "True",
    also=(("raft.admission.trust:is_known_disk", "_is_bound(core, peer, incarnation)", "True"),),
)
ANY_DISK = Bug(
    "a node id means any disk", "raft.core.admission_state:AdmissionState.owns", "not self.incarnation", "True"
)
FORGETS = Bug(
    "evidence counts for one round only",
    "raft.admission.applicant:Applicant.on_replies",
    "core.group_found(EMPTY)",
    "return next(iter(_with(replies, ADMITTED)), None)",
)
NEVER_INVITES = Bug("a bound disk waits for a leader", "raft.admission.answers:_invites", "is_bound and", "False and")


@pytest.mark.parametrize("bootstrap", BOOTSTRAPS)
@pytest.mark.parametrize("targets", ["a b c", "abc de"])
@pytest.mark.nightly_except("a b c-majority", "a b c-backup", "abc de-all")
def test_first_start_completes_after_a_fault_at_any_step(targets, bootstrap):
    assert Search(targets, bootstrap, "first start").run(1, interrupts=True) > 50


@pytest.mark.parametrize("bootstrap", ["majority", "all"])
@pytest.mark.nightly_except("all")
def test_bound_majority_elects_a_leader_after_a_founder_has_lost_power(bootstrap):
    assert Search("a b c", bootstrap, "power loss").run(2) > 50


@pytest.mark.parametrize(("targets", "origin"), [("ab c", "no identity"), ("abc de", "running")])
@pytest.mark.nightly_except("ab c-no identity")
def test_no_order_of_three_faults_loses_a_committed_entry(targets, origin):
    assert Search(targets, "majority", origin).run(3) > 100


@pytest.mark.parametrize(
    ("bug", "origin", "faults", "interrupts", "symptom"),
    [
        (NO_IDENTITY, "running", 3, False, "has lost the committed entry"),
        (ANY_DISK, "recovered", 2, True, "has committed a different entry"),
        (FORGETS, "running", 2, False, "has seen evidence"),
    ],
    ids=["overwritten survivor", "replaced node elects itself", "forgotten evidence"],
)
@pytest.mark.nightly_except("overwritten survivor", "forgotten evidence")
def test_search_finds_the_planted_bug(bug, origin, faults, interrupts, symptom):
    with planted(bug), pytest.raises(Broken, match=symptom):
        Search("ab c", "majority", origin).run(faults, interrupts)


def test_search_finds_a_bound_disk_that_waits_for_a_leader():
    with planted(NEVER_INVITES), pytest.raises(Broken, match="elect no leader"):
        Search("a b c", "all", "power loss").run(2)
