"""Tests that nodes and clients accept the certificates of `mufakat certs`, and that nodes warn about expiry."""

import ssl
import stat
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from mufakat._arguments import ssl_context_for
from mufakat_server.common.net.tls import Tls, TlsFiles
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.services.base.node.tls_setup import DAY_SECONDS, encryption
from mufakat_server.services.cli.main import main
from mufakat_server.services.tools.launcher.access import _tls_context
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
    """Python 3.13 (by default) and browsers verify certificates strictly, according to RFC 5280."""
    make_certificates(tmp_path, {"node1": ["10.0.0.1", "db1.example.org"], "node_2": []}, days=30)
    client = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    client.verify_flags |= ssl.VERIFY_X509_STRICT

    for node in ("node1", "node_2"):
        Tls(files_of(tmp_path, node), mutual_name=node)
    shake_hands(client, Tls(files_of(tmp_path, "node1")).server, "10.0.0.1")

    assert {0o600} == {stat.S_IMODE(key.stat().st_mode) for key in tmp_path.glob("*.key")}


def test_a_ca_without_key_usage_is_accepted(tmp_path, monkeypatch):
    """`openssl req -x509` sets no key usage, but Python 3.13 requires the extension by default."""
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
    command, library = _tls_context(files.ca, is_name_checked=True), ssl_context_for(files.ca)
    assert library is not None
    for client in (command, library):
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


def test_a_missing_package_gives_an_install_hint(tmp_path, monkeypatch):
    """Nodes do not need the package, so `make up` does not install it."""
    monkeypatch.setitem(sys.modules, "mufakat_server.services.tools.launcher.commands.certificates", None)

    told = CliRunner().invoke(main, ["certs", "--folder", str(tmp_path)])

    assert 1 == told.exit_code and "pip install cryptography" in told.output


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
