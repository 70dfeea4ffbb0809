"""Tests listening ports for protocols other than HTTP (services/protocols/http/listeners.py)."""

import asyncio
import errno
import ssl
from pathlib import Path

import pytest
import uvloop

from mufakat_server.common.net.listening import OpenPort, listen_to
from mufakat_server.common.net.ports import CannotListen
from mufakat_server.common.net.tls import Tls
from tests.helpers import eventually
from tests.services.protocols.http.greeters import Greeters
from tests.tls import Authority

#: uvloop has its own server and TLS code.
each_loop = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])


def port_of(opened: OpenPort) -> int:
    (listening,) = opened.sockets
    return int(listening.getsockname()[1])


async def say_hello(port: int, context: ssl.SSLContext | None = None) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    writer.write(b"hello")
    answer = await reader.read()
    writer.close()
    return answer


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Tls:
    folder: Path = tmp_path_factory.mktemp("tls")
    return Tls(Authority(folder).issue("127.0.0.1"))


@each_loop
def test_a_port_serves_any_protocol_until_it_is_closed(run):
    async def work() -> None:
        opened = await listen_to(Greeters(), "127.0.0.1", 0, backlog=2)
        port = port_of(opened)
        assert b"served hello" == await say_hello(port)

        opened.close()
        await asyncio.sleep(0)  # uvloop closes the socket in the next loop iteration

        with pytest.raises(ConnectionRefusedError):
            await say_hello(port)

    run(work())


@each_loop
@pytest.mark.parametrize(("is_optional", "plain"), [(False, b"use TLS hello"), (True, b"served hello")])
def test_a_tls_port_sends_an_error_to_a_plaintext_client_unless_tls_is_optional(run, tls, is_optional, plain):
    """The protocol writes the error itself, in a format that its clients understand."""

    async def work() -> None:
        opened = await listen_to(Greeters(), "127.0.0.1", 0, backlog=2, tls=tls, is_plain_served=is_optional)
        port = port_of(opened)

        assert [b"served hello", plain] == [await say_hello(port, tls.client), await say_hello(port)]

        opened.close()

    run(work())


async def test_a_failed_handshake_is_counted(tls):
    listener = Greeters()
    opened = await listen_to(listener, "127.0.0.1", 0, backlog=2, tls=tls)

    with pytest.raises(ssl.SSLCertVerificationError):
        await say_hello(port_of(opened), ssl.create_default_context())

    await eventually(lambda: listener.refused == ["handshake"])
    opened.close()


@pytest.mark.parametrize("has_tls", [False, True])
async def test_the_error_names_an_address_that_is_in_use(tls, has_tls):
    """The node continues without this port, so its log must name the port."""
    taken = await listen_to(Greeters(), "127.0.0.1", 0, backlog=2)
    port = port_of(taken)

    with pytest.raises(CannotListen, match=f"cannot listen on 127.0.0.1:{port}: Address already in use$") as caught:
        await listen_to(Greeters(), "127.0.0.1", port, backlog=2, tls=tls if has_tls else None)

    taken.close()
    assert errno.EADDRINUSE == caught.value.errno
