"""Tests TLS: validation and reloading of certificate files, handshake limits and plaintext clients."""

import asyncio
import ssl
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from datetime import UTC, datetime, timedelta
from itertools import chain, repeat
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import uvloop
from aiohttp import web

from mufakat._connection.ca_file import CaFile
from mufakat_server.common.net import tls_site
from mufakat_server.common.net.tls import Tls, TlsError, TlsFiles
from tests.helpers import eventually
from tests.tls import Authority, serving_tls


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


def rewritten(path: str, text: str) -> str:
    Path(path).write_text(text)
    return path


# Files


def test_an_unusable_certificate_or_key_file_gives_a_clear_error(authority: Authority) -> None:
    """The node exits with this message instead of an OpenSSL traceback."""
    good, other = authority.issue("a"), authority.issue("a", file="other")
    empty = rewritten(f"{authority.folder}/empty", "")
    locked = rewritten(f"{authority.folder}/locked", "-----BEGIN ENCRYPTED PRIVATE KEY-----\n")
    wrong = {
        "no such file": TlsFiles("/no/such", good.key),
        "has no certificate in pem form": TlsFiles(empty, good.key),
        "does not match the certificate": TlsFiles(good.cert, other.key),
        "needs a password": TlsFiles(good.cert, locked),
        "has no private key in pem form": TlsFiles(good.cert, good.cert),
    }
    for problem, files in wrong.items():
        with pytest.raises(TlsError) as caught:
            Tls(files)
        assert problem in str(caught.value).lower()


def test_a_node_does_not_start_with_a_certificate_that_its_peers_reject(authority: Authority, tmp_path: Path) -> None:
    """The node would be isolated, and the cause would be hard to find. Peers accept only exact names."""
    mine, foreign = authority.issue("node1"), Authority(tmp_path / "foreign")

    Tls(mine, mutual_name="node1")
    with pytest.raises(TlsError, match="not valid for 'node2'"):
        Tls(mine, mutual_name="node2")
    with pytest.raises(TlsError, match="failed verification"):
        Tls(TlsFiles(mine.cert, mine.key, foreign.ca), mutual_name="node1")
    with pytest.raises(TlsError, match=r"must contain the exact name a\.example\.org"):
        Tls(authority.issue("*.example.org"), mutual_name="a.example.org")


def test_an_expired_certificate_loads_and_reports_its_expiry(authority: Authority) -> None:
    """The node still starts, and it loads a new certificate as soon as the files change."""
    end = datetime(2020, 5, 17, tzinfo=UTC)
    files = authority.issue("node1", not_before=datetime(2020, 5, 1, tzinfo=UTC), not_after=end)

    assert [end.timestamp()] * 2 == [Tls(files).expires_s, Tls(files, mutual_name="node1").expires_s]


@pytest.mark.parametrize("mutual_name", ["", "a"])
@pytest.mark.parametrize("days", [3, -3])
def test_the_expiry_includes_only_the_ca_that_signed(authority, tmp_path, mutual_name, days):
    end, unused = datetime.now(UTC).replace(microsecond=0) + timedelta(days), Authority(tmp_path / "unused")
    authority.expire_at(end)
    unused.expire_at(end - timedelta(1))
    rewritten(authority.ca, Path(unused.ca).read_text() + Path(authority.ca).read_text())

    tls = Tls(authority.issue("a"), mutual_name=mutual_name)

    assert end.timestamp() == tls.expires_s == tls.ca_expires_s
    assert tls.client.check_hostname


@pytest.mark.parametrize("mutual_name", ["", "a"])
@pytest.mark.parametrize("days", [3, -3])
def test_the_expiry_includes_the_root_behind_an_intermediate_ca(authority, tmp_path, mutual_name, days):
    end, middle = datetime.now(UTC).replace(microsecond=0) + timedelta(days), authority.intermediate(tmp_path / "mid")
    authority.expire_at(end)
    rewritten(middle.ca, Path(middle.ca).read_text() + Path(authority.ca).read_text())

    tls = Tls(middle.issue("a"), mutual_name=mutual_name)

    assert (end.timestamp(), "") == (tls.ca_expires_s, tls.distrust)


async def test_nodes_and_the_library_accept_a_ca_file_with_only_an_intermediate_ca(authority, tmp_path):
    middle, sibling = authority.intermediate(tmp_path / "middle"), authority.intermediate(tmp_path / "sibling")
    files = middle.issue("127.0.0.1")

    assert Tls(files, mutual_name="127.0.0.1").ca_expires_s
    async with served(Tls(files)) as port:
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=CaFile(middle.ca).context())
        writer.transport.abort()
        with pytest.raises(ssl.SSLCertVerificationError):
            await asyncio.open_connection("127.0.0.1", port, ssl=CaFile(sibling.ca).context())


@pytest.mark.parametrize("mutual_name", ["", "a"])
def test_an_expired_version_of_a_renewed_ca_is_ignored(authority, mutual_name):
    renewed = Path(authority.ca).read_text()
    authority.expire_at(datetime(2020, 5, 17, tzinfo=UTC))
    rewritten(authority.ca, Path(authority.ca).read_text() + renewed)

    assert Tls(authority.issue("a"), mutual_name=mutual_name).expires_s > time.time()


def test_a_new_certificate_is_loaded_once_both_files_are_complete(authority: Authority) -> None:
    """The certificate and the key are never written at the same instant."""
    files = authority.issue("a")
    tls = Tls(files)
    before = tls.server
    assert not tls.renew()

    new = authority.issue("a", file="new")
    half = Path(new.cert).read_text()[:300]
    states = [(half, files.key), (Path(new.cert).read_text(), files.key), (None, new.key)]
    taken = []
    for cert, key in states:
        if cert is not None:
            rewritten(files.cert, cert)
        rewritten(files.key, Path(key).read_text())
        taken.append((tls.renew(), tls.server is before))

    assert taken == [(False, True), (False, True), (True, False)]


@pytest.mark.long
def test_an_expired_or_future_certificate_is_not_reloaded(authority: Authority) -> None:
    """An old file or a fast clock can cause this. With such a certificate, every new connection would fail."""
    now, some = datetime.now(UTC), timedelta(seconds=2)
    files = authority.issue("a")
    both = Tls(files), Tls(files, mutual_name="a")

    authority.issue("a", not_before=now - 2 * some, not_after=now - some)
    assert [False, False] == [each.renew() for each in both]
    authority.issue("a", not_before=now + timedelta(hours=1), not_after=now + timedelta(days=1))
    assert [False, False] == [each.renew() for each in both]

    # A busy host may reach this time at any point, so only the moment of the reload is checked.
    valid = datetime.now(UTC).replace(microsecond=0) + some
    authority.issue("a", not_before=valid, not_after=now + timedelta(days=1))
    until = time.monotonic() + 30
    for each in both:
        while not each.renew():
            assert time.monotonic() < until, "the certificate was not loaded after it became valid"
            time.sleep(0.05)
        assert datetime.now(UTC) >= valid


@pytest.mark.parametrize(("mutual_name", "file"), [("", "cert"), ("a", "ca")])
def test_a_file_that_changes_during_a_reload_keeps_the_old_certificate(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, mutual_name: str, file: str
) -> None:
    """A reload reads each file several times. An unexpected error would stop the node, or even all nodes if they
    receive new files at the same time."""
    files = authority.issue("a")
    tls = Tls(files, mutual_name=mutual_name)
    before, load_chain = tls.server, ssl.SSLContext.load_cert_chain

    def load_and_truncate(context: ssl.SSLContext, *of: Any, **options: Any) -> None:
        load_chain(context, *of, **options)
        rewritten(getattr(files, file), "")

    authority.issue("a")
    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", load_and_truncate)

    assert not tls.renew()
    assert tls.server is before


def test_a_changed_symlink_triggers_a_reload(authority: Authority) -> None:
    """Kubernetes updates a secret by pointing a symlink to a new folder."""
    versions = [Authority(authority.folder / name) for name in ("one", "two")]
    for each in versions:
        each.issue("a")
    link = authority.folder / "data"
    link.symlink_to("one")
    tls = Tls(TlsFiles(str(link / "node.pem"), str(link / "node.key")))

    (authority.folder / "swap").symlink_to("two")
    (authority.folder / "swap").rename(link)

    assert tls.renew()


# Connections


def served(tls: Tls, refused: list[str] | None = None, **options: Any) -> AbstractAsyncContextManager[int]:
    """Serves an application that responds with the request's scheme. The context manager yields the port."""

    async def tell(request: web.Request) -> web.Response:
        return web.Response(text=request.scheme)

    app = web.Application()
    app.router.add_get("/{path}", tell)
    return serving_tls(app, tls, refused=refused, **options)


def in_both_loops(work: Callable[[], object]) -> None:
    """Runs `work` on asyncio and on uvloop, which has its own TLS code."""
    for make in (asyncio.new_event_loop, uvloop.new_event_loop):
        with asyncio.Runner(loop_factory=make) as runner:
            runner.run(work())


def test_plaintext_gets_an_error_except_for_health_checks(authority: Authority) -> None:
    """The health check of a container engine has no certificates."""
    tls = Tls(authority.issue("127.0.0.1"))

    async def ask() -> None:
        async with served(tls, plain_paths=frozenset({"/livez"})) as port, aiohttp.ClientSession() as session:
            answers = []
            for url in (
                f"https://127.0.0.1:{port}/a",
                f"http://127.0.0.1:{port}/a",
                f"http://127.0.0.1:{port}/livez",
            ):
                async with session.get(url, ssl=tls.client) as response:
                    answers.append((response.status, await response.text()))
        assert [(200, "https"), (400, answers[1][1]), (200, "http")] == answers
        assert "This port speaks HTTPS" in answers[1][1]

    in_both_loops(ask)


async def test_optional_tls_serves_both_http_and_https(authority: Authority) -> None:
    tls = Tls(authority.issue("127.0.0.1"))
    async with served(tls, [], is_plain_served=True) as port, aiohttp.ClientSession() as session:
        for scheme in ("http", "https"):
            async with session.get(f"{scheme}://127.0.0.1:{port}/a", ssl=tls.client) as response:
                assert scheme == await response.text()


@pytest.mark.long
def test_a_stalled_handshake_times_out(authority: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    """The listener tracks a connection only after the handshake, so its own timeouts would never close it."""
    monkeypatch.setattr(tls_site, "HANDSHAKE_SECONDS_MAX", 0.05)
    tls = Tls(authority.issue("127.0.0.1"))

    async def stay_silent() -> None:
        refused: list[str] = []
        async with served(tls, refused) as port:
            for sent in (b"", tls_site.HANDSHAKE_RECORD):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write(sent)
                # If the server has not read the data, its close arrives as a reset.
                with suppress(ConnectionResetError):
                    assert await reader.read() == b""
                writer.close()
            await eventually(lambda: refused == ["handshake"] * 2)

    in_both_loops(stay_silent)


async def test_too_many_pending_handshakes_evict_the_oldest(authority: Authority) -> None:
    """Silent clients must not lock out working clients."""
    tls = Tls(authority.issue("127.0.0.1"))
    async with served(tls) as port, aiohttp.ClientSession() as session:
        silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(3)]

        async with session.get(f"https://127.0.0.1:{port}/a", ssl=tls.client) as response:
            assert await response.text() == "https"

        assert await silent[0][0].read() == b""
        for _, writer in silent:
            writer.close()


async def test_a_connection_flood_evicts_only_handshakes_from_its_own_address(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client on a slow link must finish its handshake while another client opens thousands of connections."""
    tls, addresses = Tls(authority.issue("127.0.0.1")), chain(["slow"], repeat("flood"))
    monkeypatch.setattr(tls_site, "counted_address", lambda _: next(addresses))
    async with served(tls) as port:
        slow, writer = await asyncio.open_connection("127.0.0.1", port)
        flood = [await asyncio.open_connection("127.0.0.1", port) for _ in range(5)]
        assert await flood[3][0].read() == b""

        await writer.start_tls(tls.client, server_hostname="127.0.0.1")
        writer.write(b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n")
        assert b"200" in await slow.readline()

        for _, each in (*flood, (slow, writer)):
            each.close()


@pytest.mark.long
def test_a_slow_reader_receives_the_complete_last_response(authority: Authority) -> None:
    """The server closes the connection while the end of the response is still in its buffer."""
    tls, body = Tls(authority.issue("127.0.0.1")), bytes(12_000_000)

    async def tell(_: web.Request) -> web.Response:
        return web.Response(body=body)

    async def take() -> None:
        app = web.Application()
        app.router.add_get("/", tell)
        async with serving_tls(app, tls) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls.client)
            writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            await reader.readuntil(b"\r\n\r\n")
            await asyncio.sleep(1.2)
            assert len(await reader.read()) == len(body)
            writer.close()

    in_both_loops(take)


async def test_tls_connections_count_towards_the_connection_limit(authority: Authority) -> None:
    tls, refused = Tls(authority.issue("127.0.0.1")), list[str]()
    async with served(tls, refused, connections_max=2) as port:
        opened = [await asyncio.open_connection("127.0.0.1", port, ssl=tls.client) for _ in range(3)]

        assert await opened[2][0].read() == b""

        assert refused == ["too_many_connections"]
        for _, writer in opened:
            writer.close()


def test_the_minimum_version_is_tls_1_2(authority: Authority) -> None:
    tls = Tls(authority.issue("a"))

    assert min(tls.server.minimum_version, tls.client.minimum_version) >= ssl.TLSVersion.TLSv1_2
