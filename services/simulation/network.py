"""The simulated network: hosts, and the links between them.

    Host      a computer, with its address, its listeners and its limit of file descriptors
    Link      one direction between two hosts, with its latency, bandwidth and loss rate

`services.simulation.sockets` implements the ends of a connection. As in TCP, lost data is retransmitted, and later
data waits for it. A link that is cut delivers nothing and reports no error. Its connections resume when the link is
repaired, unless a timeout has closed them (TCP_USER_TIMEOUT, keepalive, or the application).

When a process dies, its connections are closed. A computer without power sends nothing, and after a restart it
resets its old connections.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable
from functools import partial
from random import Random

from .loop import Process, WorldLoop
from .sockets import RESEND_US_MAX, RESEND_US_MIN, Socket, os_error

#: Default limit of open sockets per process.
DESCRIPTORS_MAX = 1 << 20
#: Delays between the retries of an unanswered connection attempt.
CONNECT_RESEND_US = (1_000_000, 2_000_000, 4_000_000, 8_000_000)


class Link:
    """One direction between two hosts."""

    __slots__ = ("bytes_per_s", "delay_us", "free_us", "is_cut", "loss_permille", "split_permille")

    def __init__(self) -> None:
        #: Minimum and maximum latency.
        self.delay_us = (100, 500)
        #: Bandwidth, shared by all connections; 0 means unlimited.
        self.bytes_per_s = 0
        #: The time at which the link has finished transmitting all earlier data.
        self.free_us = 0
        self.loss_permille = 0
        #: Probability that a segment is split in two.
        self.split_permille = 0
        self.is_cut = False


class Listening:
    """A port on which a process listens."""

    def __init__(self, process: Process, on_connection: Callable[[Socket], None]) -> None:
        self.process = process
        self.on_connection = on_connection


class Host:
    def __init__(self, network: Network, name: str, address: str) -> None:
        self.network = network
        self.name = name
        self.address = address
        #: True if the host has power.
        self.is_up = True
        self.listening: dict[int, Listening] = {}
        self.sockets: dict[Socket, None] = {}
        #: Limit of open sockets per process.
        self.descriptors_max = DESCRIPTORS_MAX
        self._next_port = 30_000

    def new_port(self) -> int:
        self._next_port += 1
        return self._next_port

    def has_descriptor(self, process: Process) -> bool:
        return sum([each.process is process for each in self.sockets]) < self.descriptors_max

    def process_died(self, process: Process) -> None:
        """Closes the listeners and sockets of a dead process, as the kernel would."""
        for port, listening in tuple(self.listening.items()):
            if listening.process is process:
                del self.listening[port]
        for each in tuple(self.sockets):
            if each.process is process:
                each.owner = None
                each.close(reset=bool(each.unread_bytes) or self.network.random.random() < 0.3)

    def power_off(self) -> None:
        """Drops all listeners and sockets without notifying the peers."""
        self.is_up = False
        self.listening.clear()
        for each in tuple(self.sockets):
            each.owner = None
            each.forget()
            if each.peer is not None:
                each.peer.on_silence()

    def power_on(self) -> None:
        self.is_up = True
        self.network.on_link_restored(self)


class Network:
    def __init__(self, loop: WorldLoop, random: Random) -> None:
        self.loop = loop
        self.random = random
        self.hosts: dict[str, Host] = {}
        self._by_name: dict[str, Host] = {}
        self._host_of: dict[Process, Host] = {}
        self._links: dict[tuple[str, str], Link] = {}
        #: Counts an injected fault, such as packet loss. Called with the name of the fault whenever it happens.
        self.count: Callable[[str], None] = lambda name: None

    def new_host(self, name: str, address: str) -> Host:
        host = self.hosts[address] = self._by_name[name] = Host(self, name, address)
        return host

    def place(self, process: Process, host: Host) -> None:
        self._host_of[process] = host
        process.on_death.append(lambda: host.process_died(process))

    def host_of(self, process: Process) -> Host:
        return self._host_of[process]

    def host(self, name_or_address: str) -> Host:
        """Returns the host with this name or address. Raises `socket.gaierror` if it does not exist."""
        host = self.hosts.get(name_or_address) or self._by_name.get(name_or_address)
        if host is None:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return host

    def link(self, sender: Host, to: Host) -> Link:
        key = sender.address, to.address
        link = self._links.get(key)
        if link is None:
            link = self._links[key] = Link()
        return link

    def links(self) -> list[Link]:
        """Returns the links between all pairs of hosts."""
        hosts = tuple(self.hosts.values())
        return [self.link(one, other) for one in hosts for other in hosts]

    def cut(self, sender: Host, to: Host) -> None:
        """Blocks all traffic from `sender` to `to`."""
        self.link(sender, to).is_cut = True
        for each in (*sender.sockets, *to.sockets):
            if each.peer_host in (sender, to):
                each.on_silence()

    def mend(self, sender: Host, to: Host) -> None:
        """Repairs the link from `sender` to `to`. Stalled data arrives with its next retransmission."""
        self.link(sender, to).is_cut = False
        self.on_link_restored(sender)
        self.on_link_restored(to)

    def on_link_restored(self, host: Host) -> None:
        """Notifies the sockets to and from this host that their link may work again."""
        for other in self.hosts.values():
            for each in other.sockets:
                if each.peer_host is host or other is host:
                    each.link_is_mended()

    def mend_all(self) -> None:
        hosts = tuple(self.hosts.values())
        for one in hosts:
            for other in hosts:
                if self.link(one, other).is_cut:
                    self.mend(one, other)

    def carries(self, sender: Host, to: Host) -> bool:
        return sender.is_up and to.is_up and not self.link(sender, to).is_cut

    def delay_us(self, sender: Host, to: Host, size: int = 0) -> int:
        """Returns the delay of the next segment, including retransmissions."""
        link, random = self.link(sender, to), self.random
        if sender is to:
            return random.randint(10, 60)
        delay_us = random.randint(*link.delay_us)
        if link.bytes_per_s:
            now_us = self.loop.now_us
            link.free_us = max(link.free_us, now_us) + size * 1_000_000 // link.bytes_per_s
            delay_us += link.free_us - now_us
        resend_us = RESEND_US_MIN
        while link.loss_permille and random.random() * 1000 < link.loss_permille:
            self.count("fault: bytes lost and sent again")
            delay_us += resend_us
            resend_us = min(2 * resend_us, RESEND_US_MAX)
        return delay_us

    def splits(self, sender: Host, to: Host) -> bool:
        """Decides at random whether the next segment is split in two."""
        permille = self.link(sender, to).split_permille
        if not permille or self.random.random() * 1000 >= permille:
            return False
        self.count("fault: a piece arrived in two")
        return True

    # Connections

    def connect(
        self, process: Process, to: Host, port: int, on_done: Callable[[Socket | OSError], None]
    ) -> Callable[[], None]:
        """Starts a connection attempt and returns a function that cancels it. `on_done` gets the socket or the
        error. `on_done` bypasses the event loop of `process`, so it runs even if that process is paused."""
        host = self._host_of[process]
        if not host.has_descriptor(process):
            on_done(os_error(errno.EMFILE))
            return lambda: None
        ours = Socket(host, process, port=host.new_port())
        given_up = False

        def ask(tries: int) -> None:
            if given_up or not ours.is_open:
                return
            if not self.carries(host, to) or not self.carries(to, host):
                if tries >= len(CONNECT_RESEND_US):
                    ours.forget()
                    on_done(os_error(errno.ETIMEDOUT))
                else:
                    self.loop.after(CONNECT_RESEND_US[tries], ask, tries + 1)
                return
            self.loop.after(self.delay_us(host, to), arrive)

        def arrive() -> None:
            if given_up or not ours.is_open or not to.is_up:
                return
            listening = to.listening.get(port)
            back_us = self.delay_us(to, host)
            if listening is None:
                self.loop.after(back_us, refuse)
                return
            theirs = Socket(to, listening.process, port=port)
            ours.join(theirs)
            # Notify the server now, or when it resumes if it is frozen. Notify the client when the reply arrives.
            listening.process.when_running(partial(listening.process.call_soon, listening.on_connection, theirs))
            self.loop.after(back_us, done)

        def refuse() -> None:
            if ours.is_open:
                ours.forget()
                on_done(os_error(errno.ECONNREFUSED))

        def done() -> None:
            if not given_up and ours.is_open:
                on_done(ours)

        def give_up() -> None:
            nonlocal given_up
            given_up = True
            ours.close(reset=True)

        ask(0)
        return give_up
