"""Tests the HTTP status of each error reason and the mapping of Raft errors (services/base/api/errors.py)."""

import pytest

from mufakat_server.raft import errors as raft_errors
from mufakat_server.raft.errors import NoLeader, NotDone, OutcomeUnknown, RaftError
from mufakat_server.services.base.api.errors import REFUSALS, from_raft, refused

#: The error reasons that clients of the first release depend on.
CONTRACT = {
    400: {"bad_request"}, 401: {"unauthenticated"}, 403: {"forbidden"}, 404: {"no_such_route"},
    405: {"method_not_allowed"}, 409: {"deadlock", "fenced", "version_mismatch"},
    413: {"too_large"}, 415: {"unsupported_media_type"}, 422: {"idempotency_key_reused"},
    429: {"overloaded", "quota"},
    503: {"no_leader", "no_quorum", "storage_failed", "stopping"}, 504: {"outcome_unknown"},
}  # fmt: skip
#: Normal outcomes of operations, which have status 200.
OUTCOMES = {"locked", "timeout", "not_held", "empty", "stale_receipt", "not_found"}


class Novel(RaftError):
    """An error class without an entry in the mapping."""


class NoLeaderInSight(NoLeader):
    """A subclass that must map to the same reason as its parent."""


def test_every_reason_of_the_contract_keeps_its_status():
    for status, reasons in CONTRACT.items():
        assert {REFUSALS[reason].status for reason in reasons} == {status}
    assert not OUTCOMES & REFUSALS.keys()


@pytest.mark.parametrize("reason", REFUSALS)
def test_only_429_and_503_have_a_retry_after_header(reason):
    """Also checks that extra keyword arguments become fields of the response."""
    error = refused(reason, highest_token=9)

    assert (int(error.headers.get("Retry-After", 0)) >= 1) == (error.status in (429, 503))
    assert error.body == {"ok": False, "reason": reason, "detail": REFUSALS[reason].detail, "highest_token": 9}
    assert error.detail.endswith(".")


def kinds_of_raft_error() -> list[type[RaftError]]:
    kinds = [each for each in vars(raft_errors).values() if isinstance(each, type) and issubclass(each, RaftError)]
    return [each for each in kinds if each not in (RaftError, NotDone)]


@pytest.mark.parametrize("kind", kinds_of_raft_error())
def test_not_done_and_outcome_unknown_have_different_statuses(kind):
    """Statuses 429 and 503 mean that a retry is safe. Status 504 means that the outcome is unknown."""
    error = from_raft(kind())

    assert (error.status in (429, 503)) == issubclass(kind, NotDone)
    assert (error.status == 504) == issubclass(kind, OutcomeUnknown)


def test_an_unmapped_raft_error_uses_its_parents_reason_or_outcome_unknown():
    """Other exceptions are not mapped, so the client receives `internal` for them."""
    assert (from_raft(NoLeaderInSight()).reason, from_raft(Novel()).reason) == ("no_leader", "outcome_unknown")
    assert from_raft(KeyError()) is None
