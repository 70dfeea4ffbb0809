"""Tests that the leader's precomputed collections save work and change no result."""

import pytest

from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.cache.replicated.commands import KEEP_VALUE, MOVED, ConditionalWrite, Put, decode
from mufakat_server.services.cache.replicated.precomputed import Precomputed
from tests.services.cache.tools import Log, observable


def push(key="a", base="a", value=b"x", *, kind="list", ttl_ms=None, versions=(), others=()):
    edit = key, kind, base, [(0, 0, [b""] * 40, [value] * 40)]
    return ConditionalWrite(versions, ((key, KEEP_VALUE, ttl_ms, (), False), *others), "node1", edits=(edit,))


def is_used(command, *, earlier=None, after_ms=0, has_lost_predecessor=False):
    """Applies `command` at the index at which the leader expects `push()`, and compares it with a follower."""
    logs = leader, follower = Log(), Log()
    for log in logs:
        log.apply(push("a", None, b"1", ttl_ms=100))
        log.apply(push("b", None, b"2"))
    base, splices = leader.machine.store.line("a").value, push().edits[0][3]
    base = base.splice(0, 1, [b""], [b"3"]) if has_lost_predecessor else base
    result = base.splice(*splices[0])
    for log in logs if earlier else ():
        log.apply(earlier)
    leader.machine.store.precomputed[leader.index + 1] = {"a": Precomputed(base, splices, result)}

    answers = [log.apply(decode(encode_command(command)), after_ms) for log in logs]

    assert answers[0] == answers[1]
    assert repr(leader.context) == repr(follower.context)
    assert observable(leader.machine) == observable(follower.machine)
    return leader.machine.store.line("a").value is result


def test_the_expected_edit_uses_the_result_and_counts_the_same_work():
    assert is_used(push())


@pytest.mark.parametrize("command", [push(value=b"y"), push(base="b"), push(base=None), push(kind="set"), push("b")])
def test_another_entry_at_the_same_index_ignores_the_result(command):
    assert not is_used(command)


@pytest.mark.parametrize(
    "change",
    [
        {"has_lost_predecessor": True},
        {"after_ms": 100},
        {"earlier": Put("a", b"1", "node2")},
        {"earlier": push("b", "a", others=[("a", None, MOVED, (), False)])},
        {"earlier": push("a", "b", others=[("b", None, MOVED, (), False)])},
    ],
    ids=["failed predecessor", "expired", "overwritten", "renamed away", "renamed onto"],
)
def test_an_edit_of_another_base_ignores_the_result(change):
    """The commit checks no version, so only the comparison of the bases protects it."""
    assert not is_used(push(), **change)


def test_a_failed_commit_ignores_the_result():
    assert not is_used(push(versions=[("b", 1)]))
