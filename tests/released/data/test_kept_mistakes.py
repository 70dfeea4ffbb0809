"""Tests that a state machine bug is fixed only from a new log version on. Otherwise replicas would diverge."""

import pytest

from mufakat_server.raft.state_machine import VERSION_0, ApplyContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.queue.replicated.model.commands import Configure, Enqueue, Pop
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step


@pytest.mark.parametrize(("version", "is_delivered"), [(7, False), (8, True)])
def test_moved_message_without_expiry_is_kept_from_version_8_on(version: int, is_delivered: bool) -> None:
    """In `fc3f489`, `message_ttl` did not apply to existing messages. `34a1b20` drops them when they are moved."""
    machine = SERVICES["queue"].replicated(VERSION_0)
    log = [
        Enqueue("old", b"1"),
        Configure("old", message_ttl_ms=60_000),
        RaiseVersion(version),
        Move("old", "new", 0, 0),
        MoveOn((Step(1, 0, 1),)),
        Pop("new"),
    ]

    answers = [machine.apply(ApplyContext(at, at * 1000), encode_command(each)) for at, each in enumerate(log, 1)]

    assert (1, is_delivered) == (answers[3]["count"], answers[-1]["ok"])
