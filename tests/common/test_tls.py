"""TLS of a port: which files are taken, when new ones are, and who is served."""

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

from mufakat_server.common import tls_site
from mufakat_server.common.tls import Tls, TlsError, TlsFiles
from tests.helpers import eventually
from tests.tls import Authority, serving_tls


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


def rewritten(path: str, text: str) -> str:
    Path(path).write_text(text)
    return path


# Files


def test_a_certificate_without_its_files_is_refused_by_the_name_of_the_file(authority: Authority) -> None:
    """The node ends with this sentence, and nobody reads a traceback of OpenSSL."""
    good, other = authority.issue("a"), authority.issue("a", file="other")
    empty = rewritten(f"{authority.folder}/empty", "")
    locked = rewritten(f"{authority.folder}/locked", "-----BEGIN ENCRYPTED PRIVATE KEY-----\n")
    wrong = {
        "no such file": TlsFiles("/no/such", good.key),
        "has no certificate in pem form": TlsFiles(empty, good.key),
        "is the key of another certificate": TlsFiles(good.cert, other.key),
        "needs a password": TlsFiles(good.cert, locked),
        "has no private key in pem form": TlsFiles(good.cert, good.cert),
    }
    for problem, files in wrong.items():
        with pytest.raises(TlsError) as caught:
            Tls(files)
        assert problem in str(caught.value).lower()


def test_a_node_does_not_start_with_the_certificate_of_another_node(authority: Authority, tmp_path: Path) -> None:
    """The others would not hear it, and it would not know why."""
    mine, foreign = authority.issue("node1"), Authority(tmp_path / "foreign")

    Tls(mine, mutual_name="node1")

    with pytest.raises(TlsError, match="not valid for 'node2'"):
        Tls(mine, mutual_name="node2")
    with pytest.raises(TlsError, match="does not do"):
        Tls(TlsFiles(mine.cert, mine.key, foreign.ca), mutual_name="node1")


def test_a_node_does_not_start_with_a_pattern_that_only_fits_its_name(authority: Authority) -> None:
    """The others hear it under the names that its certificate has, and it would be alone."""
    with pytest.raises(TlsError, match=r"has to name a\.example\.org itself"):
        Tls(authority.issue("*.example.org"), mutual_name="a.example.org")


def test_the_end_of_a_certificate_is_known_also_where_it_is_over(authority: Authority) -> None:
    """A node starts with it all the same: it takes a new one as soon as that is there."""
    end = datetime(2020, 5, 17, tzinfo=UTC)
    files = authority.issue("node1", not_before=datetime(2020, 5, 1, tzinfo=UTC), not_after=end)

    assert [end.timestamp()] * 2 == [Tls(files).expires_s, Tls(files, mutual_name="node1").expires_s]


def test_a_new_certificate_is_taken_once_it_is_whole(authority: Authority) -> None:
    """Whoever writes two files writes one of them first."""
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


def test_a_certificate_whose_time_is_not_now_replaces_none_that_does(authority: Authority) -> None:
    """Somebody puts back an old one, or has a clock that is ahead: every new connection would fail."""
    now, some = datetime.now(UTC), timedelta(seconds=2)
    files = authority.issue("a")
    both = Tls(files), Tls(files, mutual_name="a")

    authority.issue("a", not_before=now - 2 * some, not_after=now - some)
    assert [False, False] == [each.renew() for each in both]
    authority.issue("a", not_before=now + some, not_after=now + timedelta(days=1))
    assert [False, False] == [each.renew() for each in both]

    until = time.monotonic() + 10
    for each in both:
        while not each.renew():
            assert time.monotonic() < until, "it is taken once its time has come"
            time.sleep(0.05)


@pytest.mark.parametrize(("mutual_name", "file"), [("", "cert"), ("a", "ca")])
def test_a_file_that_is_written_while_it_is_read_changes_nothing(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, mutual_name: str, file: str
) -> None:
    """It is read several times. An error that nobody expects would end the node, and all nodes at once where they get
    their files at one moment."""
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


def test_a_link_that_leads_elsewhere_is_a_new_certificate(authority: Authority) -> None:
    """So Kubernetes changes a secret: the files stay links, and the folder behind them is another one."""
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
    """The port of an application that says how it was asked."""

    async def tell(request: web.Request) -> web.Response:
        return web.Response(text=request.scheme)

    app = web.Application()
    app.router.add_get("/{path}", tell)
    return serving_tls(app, tls, refused=refused, **options)


def in_both_loops(work: Callable[[], object]) -> None:
    """uvloop has TLS of its own."""
    for make in (asyncio.new_event_loop, uvloop.new_event_loop):
        with asyncio.Runner(loop_factory=make) as runner:
            runner.run(work())


def test_who_speaks_no_tls_is_told_so_and_may_ask_how_the_node_is(authority: Authority) -> None:
    """A container engine asks whether a node is well, and knows no certificates."""
    tls = Tls(authority.issue("127.0.0.1"))

    async def ask() -> None:
        async with served(tls, plain_paths=frozenset({"/livez"})) as port, aiohttp.ClientSession() as session:
            answers = []
            for url in (f"https://127.0.0.1:{port}/a", f"http://127.0.0.1:{port}/a", f"http://127.0.0.1:{port}/livez"):
                async with session.get(url, ssl=tls.client) as response:
                    answers.append((response.status, await response.text()))
        assert [(200, "https"), (400, answers[1][1]), (200, "http")] == answers
        assert "This port speaks HTTPS" in answers[1][1]

    in_both_loops(ask)


async def test_a_port_may_serve_both_while_a_cluster_goes_over(authority: Authority) -> None:
    tls = Tls(authority.issue("127.0.0.1"))
    async with served(tls, [], is_plain_served=True) as port, aiohttp.ClientSession() as session:
        for scheme in ("http", "https"):
            async with session.get(f"{scheme}://127.0.0.1:{port}/a", ssl=tls.client) as response:
                assert scheme == await response.text()


def test_who_does_not_shake_hands_is_closed(authority: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    """Before that a client is in no list of the listener, and would hold its descriptor for ever."""
    monkeypatch.setattr(tls_site, "HANDSHAKE_SECONDS_MAX", 0.05)
    tls = Tls(authority.issue("127.0.0.1"))

    async def stay_silent() -> None:
        refused: list[str] = []
        async with served(tls, refused) as port:
            for sent in (b"", tls_site.HANDSHAKE_RECORD):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write(sent)
                # What was sent may lie there unread: then the end is a reset.
                with suppress(ConnectionResetError):
                    assert await reader.read() == b""
                writer.close()
            await eventually(lambda: refused == ["handshake"] * 2)

    in_both_loops(stay_silent)


async def test_of_too_many_that_shake_hands_the_oldest_makes_room(authority: Authority) -> None:
    """Who says nothing must not keep out who does."""
    tls = Tls(authority.issue("127.0.0.1"))
    async with served(tls) as port, aiohttp.ClientSession() as session:
        silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(3)]

        async with session.get(f"https://127.0.0.1:{port}/a", ssl=tls.client) as response:
            assert await response.text() == "https"

        assert await silent[0][0].read() == b""
        for _, writer in silent:
            writer.close()


async def test_who_opens_many_connections_drives_out_their_own(
    authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Somebody on a slow line needs a moment to shake hands, and another one opens thousands in it."""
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
def test_the_last_answer_is_whole_for_who_takes_it_slowly(authority: Authority) -> None:
    """The connection is closed at once, and the end of the answer waits in the node still."""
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


async def test_who_has_shaken_hands_counts_among_the_connections(authority: Authority) -> None:
    tls, refused = Tls(authority.issue("127.0.0.1")), list[str]()
    async with served(tls, refused, connections_max=2) as port:
        opened = [await asyncio.open_connection("127.0.0.1", port, ssl=tls.client) for _ in range(3)]

        assert await opened[2][0].read() == b""

        assert refused == ["too_many_connections"]
        for _, writer in opened:
            writer.close()


def test_tls_is_of_a_version_that_nobody_has_broken(authority: Authority) -> None:
    tls = Tls(authority.issue("a"))

    assert min(tls.server.minimum_version, tls.client.minimum_version) >= ssl.TLSVersion.TLSv1_2
