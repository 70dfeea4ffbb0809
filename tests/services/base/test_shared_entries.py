"""Tests which commands may share a log entry. The logs in tests/released/data/logs contain such entries."""

from typing import Any

from mufakat_server.services.base.replicated.envelope import encode_command, join_commands, propose
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.lock.replicated.commands import Acquire, ForceRelease, Release
from mufakat_server.services.queue.replicated.model.commands import Configure, Enqueue, Pop
from tests.services.base.version_tools import Node
from tests.services.log import Log


def test_each_command_has_its_own_budget_for_expired_messages(monkeypatch):
    """The expired messages are behind a live message, so they are dropped only when a consumer reaches them."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 3)
    log = Log("queue")
    for queue, old in (("many", 3), ("few", 2)):
        log(Configure(queue, message_ttl_ms=10))
        for ttl_ms in (99, *[0] * old, 99):
            log(Enqueue(queue, b"1", ttl_ms=ttl_ms))
    log.advance(20)

    answers = log.apply(join_commands([encode_command(Pop(queue)) for queue in ("many", "few") * 2]))

    assert [answer["ok"] for answer in answers] == [True, True, False, True]


class Sharer(Node):
    """Records for each proposal whether it may share an entry."""

    async def propose(self, command: bytes, *, shares: bool, **_: Any) -> None:
        self.proposed.append(shares)


async def test_only_cheap_commands_are_batched():
    log = Log("lock")
    node = Sharer(log.machine)
    log(RaiseVersion(FLOOR))

    await propose(node, Acquire("k", "a"))
    await propose(node, Acquire("k", "b", wait_ms=9, waiter="1"))
    await propose(node, ForceRelease("k"))

    assert node.proposed == [True, False, False]


async def test_a_release_with_a_long_wait_list_gets_its_own_entry(monkeypatch):
    """One entry that releases eight locks with 10,000 waiting readers each would block a node for over a second."""
    monkeypatch.setattr("mufakat_server.services.lock.replicated.machine.SHORT_WAIT_LIST", 2)
    log = Log("lock")
    log(RaiseVersion(FLOOR))
    log(Acquire("k", "a"))
    node = Sharer(log.machine)
    for reader in "bcd":
        await propose(node, Release("k", "a"))
        log(Acquire("k", reader, exclusive=False, wait_ms=9, waiter=reader))
    await propose(node, Release("k", "a"))

    assert node.proposed == [True, True, True, False]
