"""Certificates: what `mufakat certs` makes is what nodes and clients ask for, and an operator hears of their end."""

import ssl
import stat
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from mufakat._arguments import trusting
from mufakat_server.common.config import load_settings
from mufakat_server.common.tls import Tls, TlsFiles
from mufakat_server.services.cli.main import main
from mufakat_server.services.launcher.access import _trusting
from mufakat_server.services.launcher.certificates import make_certificates
from mufakat_server.services.launcher.errors import UsageError
from mufakat_server.services.node.encryption import DAY_SECONDS, encryption
from tests.tls import Authority, environ_of


def files_of(folder: Path, node: str) -> TlsFiles:
    return TlsFiles(str(folder / f"{node}.pem"), str(folder / f"{node}.key"), str(folder / "ca.pem"))


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext, name: str) -> None:
    asked, answered = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking = client.wrap_bio(answered, asked, server_hostname=name)
    with pytest.raises(ssl.SSLWantReadError):
        asking.do_handshake()
    with pytest.raises(ssl.SSLWantReadError):
        server.wrap_bio(asked, answered, server_side=True).do_handshake()
    asking.do_handshake()


def test_a_node_starts_with_its_certificate_and_keeps_its_key_to_itself(tmp_path: Path) -> None:
    make_certificates(tmp_path, {"node1": ["10.0.0.1", "db1.example.org"], "node_2": []}, days=30)

    for node in ("node1", "node_2"):
        Tls(files_of(tmp_path, node), mutual_name=node)

    assert {0o600} == {stat.S_IMODE(key.stat().st_mode) for key in tmp_path.glob("*.key")}


def test_certificates_bear_a_strict_look(tmp_path: Path) -> None:
    """Python 3.13 has one by default (RFC 5280), and browsers do."""
    make_certificates(tmp_path, {"node1": ["10.0.0.1"]}, days=30)
    files = files_of(tmp_path, "node1")
    client = ssl.create_default_context(cafile=files.ca)
    client.verify_flags |= ssl.VERIFY_X509_STRICT

    shake_hands(client, Tls(files).server, "10.0.0.1")


def test_an_authority_that_openssl_makes_by_itself_does(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`openssl req -x509` names no key usage, and Python 3.13 asks for one by default."""
    authority = Authority(tmp_path)
    files = authority.issue("node1")
    authority.forget_key_usage()
    create = ssl.create_default_context

    def create_strict(*purpose: ssl.Purpose, **options: Any) -> ssl.SSLContext:
        context = create(*purpose, **options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_strict)

    Tls(files, mutual_name="node1")
    command, library = _trusting(files.ca, is_name_checked=True), trusting(files.ca)
    assert library is not None
    for client in (command, library):
        shake_hands(client, Tls(files).server, "node1")
    with pytest.raises(ssl.SSLCertVerificationError, match="key usage"):
        shake_hands(create_strict(cafile=files.ca), Tls(files).server, "node1")


def test_the_next_call_keeps_the_authority(tmp_path: Path) -> None:
    """Who trusts it need not be told anything when certificates are made anew."""
    make_certificates(tmp_path, {"node1": []}, days=30)
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}

    make_certificates(tmp_path, {"node1": []}, days=30)

    kept = {name for name, text in before.items() if text == (tmp_path / name).read_bytes()}
    assert kept == {"ca.pem", "ca.key"}


def test_half_an_authority_is_not_written_over(tmp_path: Path) -> None:
    """All certificates that it has signed would be worth nothing."""
    make_certificates(tmp_path, {}, days=30)
    (tmp_path / "ca.key").unlink()

    with pytest.raises(UsageError, match="without its other half"):
        make_certificates(tmp_path, {}, days=30)


def test_no_node_takes_the_place_of_the_authority(tmp_path: Path) -> None:
    """Who asks for a certificate of `ca` means the authority, and would lose it."""
    make_certificates(tmp_path, {}, days=30)
    before = (tmp_path / "ca.pem").read_text()

    for name in ("ca", "CA"):
        with pytest.raises(UsageError, match="made without being named"):
            make_certificates(tmp_path, {name: []}, days=30)

    assert before == (tmp_path / "ca.pem").read_text()


def test_without_the_package_there_is_a_sentence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes do not need it, so `make up` does not install it."""
    monkeypatch.setitem(sys.modules, "mufakat_server.services.launcher.certificates", None)

    told = CliRunner().invoke(main, ["certs", "--folder", str(tmp_path)])

    assert 1 == told.exit_code and "pip install cryptography" in told.output


# What a node tells


def test_a_certificate_that_ends_soon_is_told_of(tmp_path: Path) -> None:
    """It ends on a day on which nobody has changed anything."""
    files = Authority(tmp_path).issue("node1")
    used = encryption(load_settings({**environ_of(files), **environ_of(files, "MUFAKAT_PEER_TLS_")}))
    assert used.clients is not None
    end_s = used.clients.expires_s

    told = {days: used.warnings(end_s - days * DAY_SECONDS, is_optional=False) for days in (15, 3, -1)}

    assert [0, 2, 2] == [len(each) for each in told.values()]
    assert "the certificate for clients ends in 3 days" in told[3][0]
    assert "the certificate for peers has ended" in told[-1][1]


def test_optional_tls_is_told_of(tmp_path: Path) -> None:
    """It is for a while, and easily forgotten."""
    files = Authority(tmp_path).issue("node1")
    used = encryption(load_settings({**environ_of(files), "MUFAKAT_TLS_OPTIONAL": "true"}))

    assert "MUFAKAT_TLS_OPTIONAL" in used.warnings(0, is_optional=True)[0]
