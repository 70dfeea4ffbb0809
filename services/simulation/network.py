"""The simulated network: hosts, the links between them, and their names.

    Host      a computer, with its address, its listeners, its resolver and its limit of file descriptors
    Link      one direction between two hosts, with its latency, bandwidth, loss rate and largest packet

`services.simulation.sockets` implements the ends of a connection. As in TCP, lost data is retransmitted, and later
data waits for it. A link that is cut delivers nothing and reports no error. Its connections resume when the link is
repaired, unless a timeout has closed them (TCP_USER_TIMEOUT, keepalive, or the application).

A link can also lose only large packets (an MTU black hole). A connection then stalls at its first large segment, in
that direction. A new connection carries small segments again.

An address can move to another host, which resets the connections to it. A name keeps the old address until its
record is updated.

When a process dies, its connections are closed. A computer without power sends nothing, and after a restart it
resets its old connections.
"""

import asyncio
import errno
import socket
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from random import Random

from mufakat_server.common.hosts import ip_address

from .loop import Process, WorldLoop
from .sockets import RESEND_US_MAX, RESEND_US_MIN, Socket, os_error

#: Default limit of open sockets per process.
DESCRIPTORS_MAX = 1 << 20
#: Delays between the retries of an unanswered connection attempt.
CONNECT_RESEND_US = (1_000_000, 2_000_000, 4_000_000, 8_000_000)
#: The default for the largest segment that passes an MTU black hole.
PACKET_BYTES = 1_400


class Link:
    """One direction between two hosts."""

    __slots__ = (
        "bytes_per_s",
        "delay_us",
        "free_us",
        "is_cut",
        "loss_permille",
        "packet_bytes_max",
        "split_permille",
    )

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
        #: Larger segments are lost; 0 means unlimited. Set it with `Network.limit_packets`.
        self.packet_bytes_max = 0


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
        #: The links from this host, by receiver.
        self.links: defaultdict[Host, Link] = defaultdict(Link)
        #: Limit of open sockets per process.
        self.descriptors_max = DESCRIPTORS_MAX
        #: The duration of this host's name lookups, and whether they then fail.
        self.lookup_s = 0.0
        self.do_lookups_fail = False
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
        self.drop_sockets()

    def drop_sockets(self) -> None:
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
        #: The hosts by name.
        self.hosts: dict[str, Host] = {}
        #: The records of the name server: the addresses of each name.
        self.records: dict[str, list[str]] = {}
        self._by_address: dict[str, Host] = {}
        #: Stands for the owner of each address that its host has given up. It never replies.
        self._nobody = Host(self, "nobody", "")
        self._nobody.is_up = False
        self._host_of: dict[Process, Host] = {}
        #: Counts an injected fault, such as packet loss. Called with the name of the fault whenever it happens.
        self.count: Callable[[str], None] = lambda name: None

    def new_host(self, name: str, address: str) -> Host:
        host = self.hosts[name] = self._by_address[address] = Host(self, name, address)
        self.update_record(host)
        return host

    def place(self, process: Process, host: Host) -> None:
        self._host_of[process] = host
        process.on_death.append(lambda: host.process_died(process))

    def host_of(self, process: Process) -> Host:
        return self._host_of[process]

    # Names and addresses

    async def look_up(self, process: Process, name: str) -> list[str]:
        """Returns the addresses of a name. An address stands for itself, and needs no name server.

        Raises:
            socket.gaierror: the lookup failed, or the network has never had this name or address.
        """
        if name in self._by_address:
            return [name]
        host = self._host_of.get(process)
        if host is not None and ip_address(name) is None:
            do_fail = host.do_lookups_fail
            if host.lookup_s:
                self.count("fault: a lookup waited")
                await asyncio.sleep(host.lookup_s)
            if do_fail:
                self.count("fault: a lookup failed")
                raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if not self.records.get(name):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return list(self.records[name])

    def update_record(self, host: Host) -> None:
        """Makes the host's name lead to its current address."""
        self.records[host.name] = [host.address]

    def move(self, addresses: dict[Host, str]) -> None:
        """Gives each host another address. The hosts lose their listeners and connections, and keep their records."""
        changed = dict.fromkeys((*(host.address for host in addresses), *addresses.values()))
        assert all(self._owner(address) in (self._nobody, *addresses) for address in changed), "an address is in use"
        for host in addresses:
            host.drop_sockets()
            self._by_address[host.address] = self._nobody
        for host, address in addresses.items():
            host.address, self._by_address[address] = address, host
        for host in self.hosts.values():
            for each in host.sockets:
                if each.peer is not None and each.peer.address in changed:
                    # The segments of this connection now reach the new owner, which does not know the connection.
                    each.peer.host = each.peer_host = self._owner(each.peer.address)
                    each.link_is_mended()

    def _owner(self, address: str) -> Host:
        return self._by_address.get(address, self._nobody)

    # Links

    def link(self, sender: Host, to: Host) -> Link:
        return sender.links[to]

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

    def limit_packets(self, sender: Host, to: Host, bytes_max: int) -> None:
        """Makes the link from `sender` to `to` lose all segments of more than `bytes_max` bytes. 0 repairs it."""
        link = self.link(sender, to)
        before, link.packet_bytes_max = link.packet_bytes_max, bytes_max
        if before:
            for each in sender.sockets:
                if each.peer_host is to:
                    each.link_is_mended()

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
                self.limit_packets(one, other, 0)

    def carries(self, sender: Host, to: Host, size: int = 0) -> bool:
        """Returns True if a segment of `size` bytes would arrive now."""
        link = sender.links[to]
        return sender.is_up and to.is_up and not link.is_cut and not 0 < link.packet_bytes_max < size

    def delay_us(self, sender: Host, to: Host, size: int = 0) -> int:
        """Returns the delay of the next segment, including retransmissions."""
        link, random = sender.links[to], self.random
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
        link = sender.links[to]
        # TCP fills its packets, so the start of a large write must not slip through a black hole.
        permille = 0 if link.packet_bytes_max else link.split_permille
        if not permille or self.random.random() * 1000 >= permille:
            return False
        self.count("fault: a piece arrived in two")
        return True

    # Connections

    def connect(
        self, process: Process, address: str, port: int, on_done: Callable[[Socket | OSError], None]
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
            to = self._owner(address)
            if not self.carries(host, to) or not self.carries(to, host):
                if tries >= len(CONNECT_RESEND_US):
                    ours.forget()
                    on_done(os_error(errno.ETIMEDOUT))
                else:
                    self.loop.after(CONNECT_RESEND_US[tries], ask, tries + 1)
                return
            self.loop.after(self.delay_us(host, to), arrive, to, tries)

        def arrive(to: Host, tries: int) -> None:
            if given_up or not ours.is_open or not to.is_up:
                return
            if to.address != address:
                ask(tries)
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
