"""Tests when an empty disk takes part in Raft without an admission (raft/admission/DESIGN.md, rule 4)."""

import pytest

from mufakat_server.raft.core import founding
from tests.raft.admission.model import Broken, Model


def after_power_loss(ids: str = "abc", minority: str = "c") -> Model:
    model = Model(ids, "all")
    model.stop_before_first_write(minority)
    return model


def run_until(model: Model, holds) -> None:
    assert any(holds() for _ in model.changes())


def test_bound_empty_disk_helps_to_elect_a_leader():
    model = after_power_loss()
    model.settle()
    model.stop("b")
    model.settle()

    model.start("c")
    model.settle()

    assert model.is_complete()


@pytest.mark.parametrize("evidence", ["", "empty"])
def test_disk_that_only_a_draft_binds_helps_to_elect_a_leader(evidence):
    model = after_power_loss()
    run_until(model, lambda: model.nodes["a"].disk.entries)
    model.stop("ab")
    model.nodes["c"].admission.joining = evidence

    model.start("ac")
    assert founding.is_draft(model.nodes["a"].core)
    model.settle()

    assert model.is_complete()


def test_invitation_is_no_admission_and_no_permission_to_create_a_group():
    model = after_power_loss("abcde", "de")
    run_until(model, lambda: model.nodes["a"].disk.entries)
    model.stop("abc")
    model.start("ad")
    model.settle()
    invited = model.nodes["d"]

    assert invited.takes_part and not (invited.admission.may_found or invited.admission.is_admitted)
    assert not invited.admission.joining, "a draft is no evidence"


def test_another_disk_of_a_bound_id_is_not_invited():
    model = after_power_loss()
    model.settle()
    model.stop("b")
    model.settle()

    model.wipe("c")
    model.settle()

    assert not model.nodes["c"].takes_part


def test_disk_whose_log_was_emptied_by_damage_gives_no_vote():
    """It may have acknowledged entries that only the stopped node still has."""
    model = after_power_loss()
    model.settle()
    model.stop("b")
    model.settle()

    model.start("c")
    model.nodes["c"].admission.has_had_entries = True
    with pytest.raises(Broken, match="elect no leader"):
        model.settle()

    assert not model.nodes["c"].takes_part


def test_restored_group_invites_no_disk():
    """Its other members may lack the binding. They would count the vote as that of the lost disk."""
    model = Model("abc", "backup")
    model.recover("abc")
    model.stop("c")
    model.settle()
    model.wipe("c")
    run_until(model, lambda: any(node.core.configuration.incarnation_of("c") for node in model.running))
    leader = next(node for node in model.running if node.leads)
    model.stop("abc".replace(leader.id, ""))
    model.settle()

    model.start("c")
    model.settle()

    assert leader.core.configuration.incarnation_of("c") == model.nodes["c"].admission.incarnation
    assert not model.nodes["c"].takes_part
