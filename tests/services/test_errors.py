"""services/api/errors.py: each reason has its status, and what Raft raises keeps its meaning."""

import pytest

from mufakat_server.raft import errors as raft_errors
from mufakat_server.raft.errors import NoLeader, NotDone, OutcomeUnknown, RaftError
from mufakat_server.services.api.errors import REFUSALS, from_raft, refused

#: What clients of the first release know.
CONTRACT = {
    400: {"bad_request"}, 401: {"unauthenticated"}, 403: {"forbidden"}, 404: {"no_such_route"},
    405: {"method_not_allowed"}, 409: {"deadlock", "fenced", "version_mismatch", "session_expired"},
    413: {"too_large"}, 415: {"unsupported_media_type"}, 422: {"idempotency_key_reused"},
    429: {"overloaded", "quota"},
    503: {"no_leader", "no_quorum", "storage_failed", "stopping"}, 504: {"outcome_unknown"},
}  # fmt: skip
#: Outcomes of operations: answers, with 200.
OUTCOMES = {"locked", "timeout", "not_held", "empty", "stale_receipt", "not_found"}


class Novel(RaftError):
    """A kind of error that nobody gave a row."""


class NoLeaderInSight(NoLeader):
    """Raft may refine its errors without changing the contract."""


def test_every_reason_of_the_contract_keeps_its_status():
    for status, reasons in CONTRACT.items():
        assert {REFUSALS[reason].status for reason in reasons} == {status}
    assert not OUTCOMES & REFUSALS.keys()


@pytest.mark.parametrize("reason", REFUSALS)
def test_what_may_be_sent_again_later_says_when(reason):
    """`Retry-After` on every 429 and 503, and on nothing else. Facts are fields of the answer."""
    error = refused(reason, highest_token=9)

    assert (int(error.headers.get("Retry-After", 0)) >= 1) == (error.status in (429, 503))
    assert error.body == {"ok": False, "reason": reason, "detail": REFUSALS[reason].detail, "highest_token": 9}
    assert error.detail.endswith(".")


def kinds_of_raft_error() -> list[type[RaftError]]:
    kinds = [each for each in vars(raft_errors).values() if isinstance(each, type) and issubclass(each, RaftError)]
    return [each for each in kinds if each not in (RaftError, NotDone)]


@pytest.mark.parametrize("kind", kinds_of_raft_error())
def test_certainly_not_done_and_unknown_are_told_apart(kind):
    """Goal: 503 or 429 only where sending again is safe; 504 for everything else, and never the other way."""
    error = from_raft(kind())

    assert (error.status in (429, 503)) == issubclass(kind, NotDone)
    assert (error.status == 504) == issubclass(kind, OutcomeUnknown)


@pytest.mark.parametrize(("kind", "reason"), [(Novel, "outcome_unknown"), (NoLeaderInSight, "no_leader")])
def test_a_kind_without_a_row_is_answered_as_its_parent_and_else_promises_nothing(kind, reason):
    assert from_raft(kind()).reason == reason


def test_a_bug_is_no_trouble_of_the_cluster():
    """It is answered as `internal`."""
    assert from_raft(KeyError()) is None
