"""Tests of the simulated network (services/simulation/network.py): the effects of faults on TCP connections."""

import asyncio
import socket
import struct
from random import Random

import pytest

from mufakat_server.services.simulation.loop import Process, WorldLoop
from mufakat_server.services.simulation.network import PACKET_BYTES, Network
from mufakat_server.services.simulation.sockets import PROBING
from mufakat_server.services.simulation.threads import SimulatedThreads
from mufakat_server.services.simulation.transports import Sockets
from tests.simulation.fixtures.socket_recorder import Recorder
from tests.tiers import needs_user_timeout

PORT = 7000


class Pair:
    """Two hosts with one connection between them. Both ends record their events."""

    def __init__(self, seed: int) -> None:
        self.loop = WorldLoop(Random(seed))
        self.network = Network(self.loop, Random(seed + 1))
        self.loop.network = Sockets(self.network)
        SimulatedThreads(self.loop)
        self.processes: list[Process] = []
        for number in (1, 2):
            process = self.loop.new_process(f"p{number}")
            self.network.place(process, self.network.new_host(f"h{number}", f"10.0.0.{number}"))
            self.processes.append(process)
        self.context, self.there = (self.network.host_of(process) for process in self.processes)
        #: The "client" and "server" ends, once they are connected.
        self._ends: dict[str, Recorder] = {}

    def connect(self) -> None:
        serving = self.processes[1].start(self.serve(), "serve")
        self.loop.run_while(lambda: not serving.done())
        asking = self.processes[0].start(self.ask(), "ask")
        self.loop.run_while(lambda: not asking.done() or len(self._ends) < 2)
        self.loop.run_for(10_000)

    async def serve(self) -> None:
        await asyncio.get_running_loop().create_server(lambda: self._end("server"), "10.0.0.2", PORT)

    async def ask(self) -> None:
        await asyncio.get_running_loop().create_connection(lambda: self._end("client"), "10.0.0.2", PORT)

    def _end(self, name: str) -> Recorder:
        return self._ends.setdefault(name, Recorder())

    @property
    def ends(self) -> tuple[Recorder, Recorder]:
        return self._ends["client"], self._ends["server"]

    def reconnect(self) -> None:
        self._ends.clear()
        self.processes[0].start(self.ask(), "ask")
        self.loop.run_for(10_000)

    def set_option(self, option: int, value: int | bytes, level: int = socket.IPPROTO_TCP) -> None:
        for end in self.ends:
            end.transport.get_extra_info("socket").setsockopt(level, option, value)


@pytest.fixture(params=range(5))
def pair(request: pytest.FixtureRequest) -> Pair:
    made = Pair(request.param)
    made.connect()
    return made


def test_data_sent_over_a_cut_link_arrives_in_order_after_repair(pair: Pair) -> None:
    client, server = pair.ends
    pair.network.cut(pair.context, pair.there)
    client.transport.write(b"one ")
    pair.loop.run_for(5_000_000)
    client.transport.write(b"two")
    pair.loop.run_for(1_000_000)
    assert server.received == b"" and not server.lost.done()
    pair.network.mend(pair.context, pair.there)
    pair.loop.run_for(6_000_000)
    assert server.received == b"one two"


@needs_user_timeout
def test_data_after_a_lost_segment_never_arrives(pair: Pair) -> None:
    client, server = pair.ends
    pair.set_option(socket.TCP_USER_TIMEOUT, 500)
    pair.network.link(pair.context, pair.there).delay_us = (100_000, 100_000)
    pair.network.cut(pair.context, pair.there)
    client.transport.write(b"lost")
    pair.loop.run_for(599_000)
    client.transport.write(b"behind it")
    pair.loop.run_for(50_000)
    assert isinstance(client.lost.result(), OSError)
    pair.network.mend(pair.context, pair.there)
    pair.loop.run_for(5_000_000)
    assert server.received == b""


def test_keepalive_breaks_a_connection_over_a_cut_link(pair: Pair) -> None:
    client, server = pair.ends
    pair.set_option(socket.SO_KEEPALIVE, 1, socket.SOL_SOCKET)
    for option, seconds in zip(PROBING, (1, 1, 2), strict=True):
        pair.set_option(option, seconds)
    pair.network.cut(pair.there, pair.context)
    pair.loop.run_for(2_900_000)
    assert not client.lost.done() and not server.lost.done()
    pair.loop.run_for(200_000)
    assert isinstance(client.lost.result(), TimeoutError) and isinstance(server.lost.result(), TimeoutError)


def test_idle_connection_without_keepalive_survives_a_cut_link(pair: Pair) -> None:
    client, server = pair.ends
    pair.network.cut(pair.there, pair.context)
    pair.loop.run_for(3_000_000_000)
    assert not client.lost.done() and not server.lost.done()


def test_process_death_closes_its_connections(pair: Pair) -> None:
    client, server = pair.ends
    pair.processes[1].kill()
    pair.loop.run_for(1_000_000)
    assert client.told[-1] == "lost"
    assert server.told == ["made"]
    refused = pair.processes[0].start(pair.ask(), "ask")
    pair.loop.run_for(1_000_000)
    assert isinstance(refused.exception(), ConnectionRefusedError)


def test_powered_off_host_is_silent_and_resets_connections_after_boot(pair: Pair) -> None:
    client, _ = pair.ends
    pair.there.power_off()
    pair.processes[1].kill()
    client.transport.write(b"to nobody")
    pair.loop.run_for(2_000_000)
    assert not client.lost.done()
    pair.there.power_on()
    client.transport.write(b"to its next life")
    pair.loop.run_for(5_000_000)
    assert isinstance(client.lost.result(), ConnectionResetError)


def test_frozen_process_receives_its_data_after_the_thaw(pair: Pair) -> None:
    client, server = pair.ends
    pair.processes[1].freeze()
    client.transport.write(b"later")
    pair.loop.run_for(60_000_000)
    assert server.received == b""
    pair.processes[1].thaw()
    pair.loop.run_for(1_000)
    assert server.received == b"later"


def test_connect_is_retried_until_the_link_is_repaired() -> None:
    pair = Pair(1)
    serving = pair.processes[1].start(pair.serve(), "serve")
    pair.loop.run_while(lambda: not serving.done())
    pair.network.cut(pair.context, pair.there)
    asking = pair.processes[0].start(pair.ask(), "ask")
    pair.loop.run_for(2_000_000)
    pair.network.mend(pair.context, pair.there)
    assert not asking.done()
    pair.loop.run_for(4_000_000)
    assert asking.done() and asking.exception() is None


def test_lost_bytes_are_retransmitted(pair: Pair) -> None:
    client, server = pair.ends
    pair.network.link(pair.context, pair.there).loss_permille = 200
    sent = bytes(range(250)) * 40
    for start in range(0, len(sent), 100):
        client.transport.write(sent[start : start + 100])
        pair.loop.run_for(1_000)
    pair.loop.run_for(60_000_000)
    assert server.received == sent


def test_connections_share_the_bandwidth_of_a_link(pair: Pair) -> None:
    client, server = pair.ends
    pair.network.link(pair.context, pair.there).bytes_per_s = 10_000
    began_us = pair.loop.now_us

    pair.network.delay_us(pair.context, pair.there, 10_000)  # traffic of another connection
    client.transport.write(bytes(20_000))
    pair.loop.run_while(lambda: len(server.received) < 20_000)

    assert 3_000_000 <= pair.loop.now_us - began_us < 3_100_000


def test_lost_large_segment_blocks_only_its_connection_and_direction(pair: Pair) -> None:
    client, server = pair.ends
    pair.network.link(pair.context, pair.there).split_permille = 1000
    pair.network.limit_packets(pair.context, pair.there, PACKET_BYTES)
    parts = [b"a" * PACKET_BYTES, b"b" * (PACKET_BYTES + 1), b"c"]

    for part in parts:
        client.transport.write(part)
    server.transport.write(bytes(50_000))
    pair.reconnect()
    pair.ends[0].transport.write(b"small")
    pair.loop.run_for(5_000_000)

    assert (parts[0], bytes(50_000), b"small") == (server.received, client.received, pair.ends[1].received)
    pair.network.mend_all()
    pair.loop.run_for(6_000_000)
    assert b"".join(parts) == server.received


@needs_user_timeout
def test_black_hole_ends_both_sides_of_a_connection_with_timeouts(pair: Pair) -> None:
    client, server = pair.ends
    pair.set_option(socket.SO_KEEPALIVE, 1, socket.SOL_SOCKET)
    for option, value in (*zip(PROBING, (1, 1, 2), strict=True), (socket.TCP_USER_TIMEOUT, 1_000)):
        pair.set_option(option, value)
    pair.network.limit_packets(pair.context, pair.there, PACKET_BYTES)

    client.transport.write(bytes(5_000))
    pair.loop.run_for(500_000)
    # The retransmission after the repair of another fault is lost too, and must not restart the timeout.
    pair.network.on_link_restored(pair.there)
    pair.loop.run_for(510_000)

    assert isinstance(client.lost.result(), TimeoutError) and not server.lost.done()
    pair.loop.run_for(1_000_000)
    assert isinstance(server.lost.result(), ConnectionResetError)


@pytest.mark.parametrize("lingers", [True, False])
def test_data_of_a_closed_socket_arrives_after_the_repair_unless_it_was_aborted(pair: Pair, lingers: bool) -> None:
    client, server = pair.ends
    pair.set_option(socket.SO_LINGER, struct.pack("ii", not lingers, 0), socket.SOL_SOCKET)
    pair.network.limit_packets(pair.context, pair.there, PACKET_BYTES)

    client.transport.write(bytes(5_000))
    pair.loop.run_for(1_000_000)
    client.transport.abort()
    pair.loop.run_for(1_000_000)
    assert lingers != server.lost.done()
    pair.network.mend_all()
    pair.loop.run_for(5_000_000)

    assert (5_000 if lingers else 0) == len(server.received)


def test_old_address_is_silent_until_its_new_owner_resets_the_connection(pair: Pair) -> None:
    client, _ = pair.ends
    third = pair.network.new_host("h3", "10.0.0.3")

    pair.network.move({pair.there: "10.0.0.9"})
    client.transport.write(b"to nobody")
    asking = pair.processes[0].start(pair.ask(), "ask")
    pair.loop.run_for(2_000_000)
    assert not client.lost.done() and not asking.done()
    pair.network.move({third: "10.0.0.2"})
    pair.loop.run_for(3_000_000)

    assert isinstance(client.lost.result(), ConnectionResetError)
    assert isinstance(asking.exception(), ConnectionRefusedError)


def test_name_keeps_its_address_until_the_record_is_updated(pair: Pair) -> None:
    def look_up() -> list[str]:
        looking = pair.processes[0].start(pair.loop.getaddrinfo("h2", PORT), "look up")
        pair.loop.run_for(1_000)
        return [each[4][0] for each in looking.result()]

    pair.network.move({pair.there: "10.0.0.9"})
    assert look_up() == ["10.0.0.2"]
    pair.network.update_record(pair.there)
    assert look_up() == ["10.0.0.9"]


@pytest.mark.parametrize("do_fail", [True, False])
def test_broken_resolver_delays_only_the_names_at_its_host(pair: Pair, do_fail: bool) -> None:
    pair.context.lookup_s, pair.context.do_lookups_fail = 10.0, do_fail

    name, address, elsewhere = (
        pair.processes[number].start(pair.loop.getaddrinfo(host, PORT), "look up")
        for number, host in ((0, "h2"), (0, "10.0.0.2"), (1, "h2"))
    )
    pair.loop.run_for(9_900_000)

    assert not name.done() and address.result() == elsewhere.result()
    pair.loop.run_for(200_000)
    assert do_fail == isinstance(name.exception(), socket.gaierror)
