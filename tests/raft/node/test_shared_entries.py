"""Tests which commands share one log entry, and that each command gets its own result."""

import asyncio
from typing import Any

import pytest

from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.messaging.peer_messages import ForwardReply
from mufakat_server.raft.requests.proposals import SHARING_BYTES_MAX, SHARING_MAX, Proposal
from mufakat_server.raft.state_machine import ApplyContext
from tests.raft.node.forwarding_follower import Follower
from tests.raft.node.group import Group, ListMachine


class Sharing(Follower):
    """A follower that lets lowercase commands share an entry."""

    def __init__(self) -> None:
        super().__init__()
        self.undelivered: list[Any] = []

    def send(self, *commands: bytes) -> list[asyncio.Future]:
        """Proposes the commands in one turn and returns their futures."""
        futures = [asyncio.get_running_loop().create_future() for _ in commands]
        for command, future in zip(commands, futures, strict=True):
            proposal = Proposal(command, future, 1_000, 1_800, self.undelivered.append, shares=command.islower())
            self.proposals.add(proposal)
        self.proposals.feed(1)
        return futures

    @property
    def entries(self) -> tuple[bytes, ...]:
        return self.sent[-1].commands

    def place(self, index: int) -> None:
        """Delivers the leader's reply that puts the last forwarded batch at `index`."""
        self.proposals.on_forward_reply(ForwardReply("x", "f", self.sent[-1].batch, 5, index), index - 1)


async def test_adjacent_commands_share_an_entry_and_keep_their_order():
    node = Sharing()

    node.send(b"a", b"b", b"ALONE", b"c", b"ALONE TOO", b"d", b"e")

    assert node.entries == (b"a+b", b"ALONE", b"c", b"ALONE TOO", b"d+e")


async def test_shared_entry_is_limited_in_commands_and_bytes():
    node = Sharing()
    node.send(*[b"a"] * (2 * SHARING_MAX + 1))
    assert [entry.count(b"a") for entry in node.entries] == [SHARING_MAX, SHARING_MAX, 1]

    half, whole = b"h" * (SHARING_BYTES_MAX // 2), b"w" * SHARING_BYTES_MAX
    node.send(half, half, b"a", whole, whole + b"w", b"a", b"b")
    assert [len(entry.split(b"+")) for entry in node.entries] == [2, 1, 1, 1, 2]


@pytest.mark.catches("neighbours_are_answered_alike")
async def test_each_command_gets_its_own_result():
    """The result of a cancelled command goes to its callback for undelivered results."""
    node = Sharing()
    first, gone, last, alone = node.send(b"a", b"b", b"c", b"ALONE")
    node.place(7)
    gone.cancel()

    node.proposals.on_applied([(7, 5, ["of a", "of b", "of c"]), (8, 5, ["a list"])])

    assert [first.result(), last.result(), alone.result()] == ["of a", "of c", ["a list"]]
    assert (node.undelivered, len(node.proposals)) == (["of b"], 0)


async def test_command_whose_entry_was_replaced_can_share_a_new_entry():
    node = Sharing()
    first, second = node.send(b"a", b"b")
    node.place(7)
    second.cancel()

    assert node.proposals.on_applied([(7, 6, ["of another leader", "and another"])])
    (third,) = node.send(b"c")
    assert node.entries == (b"a+c",)
    node.place(8)
    node.proposals.on_applied([(8, 5, ["of a", "of c"])])

    assert (first.result(), third.result()) == ("of a", "of c")


class EchoMachine(ListMachine):
    """Returns the command itself, or a list of the commands that share the entry."""

    def apply(self, context: ApplyContext, command: bytes) -> Any:
        answers = [super(EchoMachine, self).apply(context, each) and each for each in command.split(b"+")]
        return answers if len(answers) > 1 else answers[0]


async def test_results_match_their_commands_across_a_leader_crash():
    async with Group(machine=EchoMachine) as group:
        leader = await group.leader()
        heard, enough = 0, asyncio.Event()

        async def ask(node: Any, name: str) -> None:
            nonlocal heard
            for number in range(40):
                command = f"{name}.{number}".encode()
                try:
                    assert await node.propose(command, shares=True) == command
                except RaftError:
                    return
                heard += 1
                if heard == 200:
                    enough.set()

        users = [ask(node, f"{node.id}{user}") for node in group.nodes.values() for user in range(12)]
        working = asyncio.gather(*users)
        await enough.wait()
        await group.crash(leader.id)
        await working

        survivor = await group.leader()
        await survivor.read_index()
        log = survivor.core.log
        assert heard >= 200
        assert len(survivor.machine.commands) > 2 * log.last_index
