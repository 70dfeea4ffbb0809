"""The simulated network. Each direction of a link can delay, lose, duplicate or reorder messages, or be cut."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, InstallSnapshot, Message

if TYPE_CHECKING:
    from tests.simulation.core.driver import SimDriver
    from tests.simulation.core.node import SimNode
    from tests.simulation.core.world import World


class SimNetwork:
    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.random
        plan = world.plan
        self.delay_min_us = plan.delay_min_us
        self.delay_max_us = plan.delay_max_us
        self.loss_permille = plan.loss_permille
        self.duplicate_permille = plan.duplicate_permille
        self.slow_permille = plan.slow_permille
        self.reorder = plan.reorder
        #: Directed links that drop all messages.
        self.cuts: set[tuple[str, str]] = set()
        #: Bandwidth of the limited links in bytes per millisecond, and the time until which each link is busy.
        self.widths: dict[tuple[str, str], int] = {}
        self._busy_until_us: dict[tuple[str, str], int] = {}
        #: Messages that are held back because the receiver does not read its connection.
        self.unread: dict[tuple[str, str], list[Message]] = {}
        self._latest_us: dict[tuple[str, str], int] = {}

    def heal(self) -> None:
        """Ends all network faults and makes the delays short."""
        self.cuts.clear()
        self.widths.clear()
        self.unread.clear()
        self.loss_permille = self.duplicate_permille = self.slow_permille = 0
        self.reorder = False
        self.delay_max_us = min(self.delay_max_us, 5_000)
        self.delay_min_us = min(self.delay_min_us, 500)

    def is_cut(self, sender: str, to: str) -> bool:
        return (sender, to) in self.cuts

    def send(self, message: Message) -> None:
        world, link = self._world, (message.sender, message.to)
        random = self._random
        if isinstance(message, InstallSnapshot):
            self._stream(message)
            return
        if link in self.cuts:
            world.cover["fault: message cut off"] += 1
            return
        if self.loss_permille and random.random() * 1000 < self.loss_permille:
            world.cover["fault: message lost"] += 1
            return
        if link in self.unread:
            self.unread[link].append(message)
            return
        self._deliver_after(message, link)
        if self.duplicate_permille and random.random() * 1000 < self.duplicate_permille:
            world.cover["fault: message doubled"] += 1
            self._deliver_after(message, link, late=isinstance(message, AppendEntriesReply))

    def _deliver_after(self, message: Message, link: tuple[str, str], *, late: bool = False) -> None:
        world, random = self._world, self._random
        delay_us = int(self.delay_min_us + random.random() * (self.delay_max_us - self.delay_min_us))
        if late or (self.slow_permille and random.random() * 1000 < self.slow_permille):
            delay_us += int(random.random() * world.plan.slow_max_us)
            world.cover["fault: message delayed"] += 1
        if link in self.widths:
            waiting_us = self._transmit(link, _size_of(message))
            if waiting_us > world.plan.slow_max_us:
                return
            delay_us += waiting_us
        at_us = world.now_us + delay_us
        latest_us = self._latest_us.get(link, 0)
        if at_us < latest_us:
            if self.reorder:
                world.cover["fault: messages reordered"] += 1
            else:
                at_us = latest_us
        else:
            self._latest_us[link] = at_us
        world.at(at_us, world.deliver, message)

    def _transmit(self, link: tuple[str, str], size: int) -> int:
        """Returns the queueing and transmission time of a message on a bandwidth-limited link. A message that would
        wait too long is dropped and uses no bandwidth."""
        now_us = self._world.now_us
        done_us = max(now_us, self._busy_until_us.get(link, 0)) + size * 1000 // self.widths[link]
        if done_us - now_us <= self._world.plan.slow_max_us:
            self._busy_until_us[link] = done_us
        return done_us - now_us

    def _stream(self, message: InstallSnapshot) -> None:
        """Simulates the transfer of the snapshot data for an `InstallSnapshot`. The transfer takes time and may
        fail. In both cases, the sender's core is notified of the result."""
        world, random = self._world, self._random
        sender = world.nodes[message.sender]
        delay_us = int(self.delay_max_us * (1 + 4 * random.random()))
        if self.is_cut(message.sender, message.to) or random.random() * 1000 < 3 * self.loss_permille:
            sender.later(delay_us, _report, sender, message.to, False)
            return
        if random.random() * 1000 < self.duplicate_permille:
            world.cover["fault: message doubled"] += 1
            world.after(delay_us * 3, self._arrive, message, None)
        world.after(delay_us, self._arrive, message, sender.driver)

    def _arrive(self, message: InstallSnapshot, waiting: SimDriver | None) -> None:
        world = self._world
        sender, receiver, index = world.nodes[message.sender], world.nodes[message.to], message.snapshot.index
        data = sender.disk.snapshots[index]
        reached = receiver.runs and not self.is_cut(message.sender, message.to)
        if reached:
            receiver.disk.snapshots[index] = data
            world.deliver(message)
        if waiting is not None and waiting is sender.driver:
            sender.later(self.delay_min_us, _report, sender, message.to, reached)


def _report(sender: SimNode, peer: str, delivered: bool) -> None:
    sender.core.snapshot_sent(peer, delivered=delivered, now_ms=sender.now_ms())


def _size_of(message: Message) -> int:
    entries = message.entries if isinstance(message, AppendEntries) else ()
    return 60 + sum([len(entry.data) + 20 for entry in entries])
