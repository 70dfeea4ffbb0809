"""Tests that nodes and clients accept the certificates of `mufakat certs`, and that nodes warn about expiry."""

import ssl
import stat
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from mufakat._connection.ca_file import ca_file_of
from mufakat_server.common.net.tls import Tls, TlsFiles
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.services.base.node import tls_setup
from mufakat_server.services.base.node.tls_setup import DAY_SECONDS, encryption
from mufakat_server.services.cli.main import main
from mufakat_server.services.tools.launcher.access import _tls_context
from mufakat_server.services.tools.launcher.commands import certificates
from mufakat_server.services.tools.launcher.commands.certificates import make_certificates
from mufakat_server.services.tools.launcher.errors import UsageError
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


def test_generated_certificates_pass_strict_verification_and_keys_have_mode_600(tmp_path):
    """Python (by default) and browsers verify certificates strictly, according to RFC 5280."""
    make_certificates(tmp_path, {"node1": ["10.0.0.1", "db1.example.org"], "node_2": []}, days=30)
    client = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    client.verify_flags |= ssl.VERIFY_X509_STRICT

    for node in ("node1", "node_2"):
        Tls(files_of(tmp_path, node), mutual_name=node)
    shake_hands(client, Tls(files_of(tmp_path, "node1")).server, "10.0.0.1")

    assert {0o600} == {stat.S_IMODE(key.stat().st_mode) for key in tmp_path.glob("*.key")}


def test_a_ca_without_key_usage_is_accepted(tmp_path, monkeypatch):
    """`openssl req -x509` sets no key usage, but Python requires the extension by default."""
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
    command, library = _tls_context(files.ca, is_name_checked=True), ca_file_of(files.ca)
    assert library is not None
    for client in (command, library.context()):
        shake_hands(client, Tls(files).server, "node1")
    with pytest.raises(ssl.SSLCertVerificationError, match="key usage"):
        shake_hands(create_strict(cafile=files.ca), Tls(files).server, "node1")


def test_the_ca_is_never_overwritten(tmp_path):
    """A new CA would invalidate all certificates that the old CA has signed, and clients would need the new one."""
    make_certificates(tmp_path, {"node1": []}, days=30)
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}

    make_certificates(tmp_path, {"node1": []}, days=30)
    for name in ("ca", "CA"):
        with pytest.raises(UsageError, match="reserved for the CA"):
            make_certificates(tmp_path, {name: []}, days=30)

    assert {path.name for path, text in before.items() if text == path.read_bytes()} == {"ca.pem", "ca.key"}
    (tmp_path / "ca.key").unlink()
    with pytest.raises(UsageError, match="but not the other CA file"):
        make_certificates(tmp_path, {}, days=30)


@pytest.mark.parametrize(
    ("home_mode", "arguments", "modes"),
    [
        (None, [], [0o700, 0o755, 0o644, 0o600]),
        (0o755, [], [0o755, 0o700, 0o600, 0o600]),
        (0o710, [], [0o710, 0o700, 0o600, 0o600]),
        (0o700, ["--folder", "home/certs"], [0o700, 0o700, 0o600, 0o600]),
    ],
)
def test_containers_can_read_keys_only_within_a_private_home(tmp_path, monkeypatch, home_mode, arguments, modes):
    monkeypatch.chdir(tmp_path)
    home = tmp_path / "home"
    if home_mode:
        home.mkdir()
        home.chmod(home_mode)

    result = CliRunner().invoke(main, ["certs", "node1", *arguments], env={"MUFAKAT_HOME": str(home)})

    assert result.exit_code == 0, result.output
    names = ("", "certs", "certs/node1.key", "certs/ca.key")
    assert [stat.S_IMODE((home / name).stat().st_mode) for name in names] == modes


@pytest.mark.parametrize(("has_pip", "hint"), [(True, "{} -m pip install"), (False, "uv pip install --python {}")])
def test_a_missing_package_gives_an_install_hint(tmp_path, monkeypatch, has_pip, hint):
    """Nodes do not need the package, so `make up` does not install it."""
    monkeypatch.setitem(sys.modules, "pip", sys if has_pip else None)
    monkeypatch.setattr(sys, "executable", "/tools/python")
    monkeypatch.setitem(sys.modules, "mufakat_server.services.tools.launcher.commands.certificates", None)

    told = CliRunner().invoke(main, ["certs", "--folder", str(tmp_path)])

    assert 1 == told.exit_code and f"{hint.format(sys.executable)} cryptography" in told.output


def test_a_node_warns_about_an_expiring_certificate_and_while_tls_is_optional(tmp_path):
    """`MUFAKAT_TLS_OPTIONAL` is meant to be temporary, and it is easy to forget."""
    files = Authority(tmp_path).issue("node1")
    used = encryption(load_settings({**environ_of(files), **environ_of(files, "MUFAKAT_PEER_TLS_")}))
    assert used.clients is not None
    end_s = used.clients.expires_s

    told = {days: used.warnings(end_s - days * DAY_SECONDS, is_optional=False) for days in (15, 3, -1)}

    assert [0, 2, 2] == [len(each) for each in told.values()]
    assert "the certificate for clients expires in 3 days" in told[3][0]
    assert "the certificate for peers has expired" in told[-1][1]
    assert "MUFAKAT_TLS_OPTIONAL" in used.warnings(0, is_optional=True)[0]


async def test_a_running_node_logs_an_expiring_ca_once_a_day(tmp_path, monkeypatch):
    authority, end = Authority(tmp_path), datetime.now(UTC) + timedelta(days=30)
    authority.expire_at(end)
    times_us = [(end - timedelta(days)).timestamp() * 1e6 for days in (20, 3.1, 3, 2, -1, -2)]
    monkeypatch.setattr(tls_setup, "CHECK_SECONDS", 0)
    monkeypatch.setattr(tls_setup, "logger", logger := Mock())

    with pytest.raises(EOFError):
        await tls_setup.keep_renewed("peers", Tls(authority.issue("a")), Mock(side_effect=[*times_us, EOFError]))

    assert [each.kwargs["problem"] for each in logger.warning.call_args_list] == [
        f"the CA of the certificate for peers {when}; replace it"
        for when in ("expires in 3 days", "expires in 2 days", "has expired")
    ]


@pytest.mark.parametrize(("days_left", "code", "text"), [(30, 0, "valid only until"), (-1, 1, "expired on")])
def test_certs_promises_no_time_after_the_expiry_of_the_ca(tmp_path, monkeypatch, days_left, code, text):
    make_certificates(tmp_path, {}, days=30)
    later_s = int(time.time()) + (certificates.AUTHORITY_DAYS - days_left) * DAY_SECONDS
    monkeypatch.setattr(certificates, "wall_us", lambda: later_s * 1_000_000)

    result = CliRunner().invoke(main, ["certs", "a", "--folder", str(tmp_path)], env={"MUFAKAT_HOME": str(tmp_path)})

    assert result.exit_code == code and text in result.output and "Replace the CA" in result.output
    assert (tmp_path / "a.pem").exists() == (code == 0)


def test_certs_finds_its_ca_among_several(tmp_path):
    make_certificates(tmp_path, {}, days=30)
    ca = tmp_path / "ca.pem"
    ca.write_text(Path(Authority(tmp_path / "other").ca).read_text() + ca.read_text())

    make_certificates(tmp_path, {"a": []}, days=30)

    assert not Tls(files_of(tmp_path, "a"), mutual_name="a").distrust
