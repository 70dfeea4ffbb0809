"""Builds the TLS contexts of one port from certificate files, and reloads them when the files change.

New contexts are used only after a test handshake in memory succeeds, and only for new connections. If the files are
invalid or partly written, the node logs the problem, keeps the old contexts and tries again later.
"""

import os
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from ..telemetry.logs import get_logger

#: The test handshake runs this many rounds, which is enough for any handshake to complete.
HANDSHAKE_ROUNDS_MAX = 8
#: OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which the `ssl` module does not define.
_IGNORE_TIME = ssl.VerifyFlags(0x200000)
_NOTHING = ssl.VerifyFlags(0)
#: With this flag, a chain may end at an intermediate CA of the CA file. It is set by default.
_PARTIAL = ssl.VERIFY_X509_PARTIAL_CHAIN
#: The fix for each of OpenSSL's X509_V_ERR codes that another CA file would not solve.
_ADVICE = {
    9: "check the clocks of the nodes",
    10: "renew it, or replace its CA if that has expired",
    **dict.fromkeys((62, 64), "check the node's address, and the names in its certificate"),
}

logger = get_logger("common.tls")


class TlsError(ValueError):
    """A TLS file is unusable. `file` is the name of its field in `TlsFiles`."""

    def __init__(self, file: str, problem: str) -> None:
        super().__init__(problem)
        self.file = file


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of the PEM files."""

    #: This node's certificate, followed by any intermediate certificates.
    cert: str
    key: str
    #: The CA certificates for verifying the other side. If empty, the system's trust store is used.
    ca: str = ""

    def marks(self) -> tuple[tuple[int, ...], ...]:
        """Returns values that change when a file or a symlink target is modified or replaced. Raises OSError."""
        found = (os.stat(path) for path in (self.cert, self.key, self.ca) if path)
        return tuple((each.st_dev, each.st_ino, each.st_size, each.st_mtime_ns) for each in found)


@dataclass(frozen=True, slots=True)
class _Contexts:
    server: ssl.SSLContext
    client: ssl.SSLContext
    #: Expiry of the certificate, in Unix seconds.
    expires_s: int
    #: The same for the first of its issuers that expires, or None if no issuer is known.
    ca_expires_s: int | None
    #: Why the certificate failed verification with the CA file when it was loaded, or an empty string.
    distrust: str


class Tls:
    """Holds the current server and client contexts.

    Args:
        mutual_name: for mutual TLS, the name that this node's certificate must contain. If empty, only the server
            presents a certificate, and a certificate with any name can be loaded.

    Raises:
        TlsError: a file is unusable.
    """

    def __init__(self, files: TlsFiles, *, mutual_name: str = "") -> None:
        self._files = files
        self._mutual_name = mutual_name
        self._marks = self._read_marks()
        #: The error of the last reload, or an empty string if the current files are in use.
        self._problem = ""
        # Start even with an expired certificate. The node loads a new certificate as soon as it appears.
        self._contexts = _load(files, mutual_name, ignored=_IGNORE_TIME)

    @property
    def server(self) -> ssl.SSLContext:
        """The context for new incoming connections."""
        return self._contexts.server

    @property
    def client(self) -> ssl.SSLContext:
        """The context for new outgoing connections."""
        return self._contexts.client

    @property
    def expires_s(self) -> int:
        """The time at which the current certificate or one of its issuers expires, in Unix seconds."""
        return min(self._contexts.expires_s, self.ca_expires_s or self._contexts.expires_s)

    @property
    def ca_expires_s(self) -> int | None:
        """The first expiry of the root CA and the intermediate CAs. Other CAs in the file do not count."""
        return self._contexts.ca_expires_s

    @property
    def distrust(self) -> str:
        """Why a client with this port's CA file would have rejected the certificate at loading, otherwise empty."""
        return self._contexts.distrust

    def renew(self) -> bool:
        """Reloads the files if they have changed. Returns whether new contexts were installed."""
        marks = self._read_marks()
        # After a failure, retry even if nothing changed. The certificate may not have been valid yet.
        if marks == self._marks and not self._problem:
            return False
        # Record the file state before loading, so that a concurrent write is detected as another change.
        self._marks = marks
        try:
            self._contexts = _load(self._files, self._mutual_name)
        except TlsError as error:
            if str(error) != self._problem:
                logger.warning("new certificate cannot be used; keeping the previous one", problem=str(error))
            self._problem = str(error)
            return False
        self._problem = ""
        logger.info("certificate was renewed", file=self._files.cert)
        return True

    def _read_marks(self) -> tuple[tuple[int, ...], ...] | None:
        with suppress(OSError):
            return self._files.marks()
        return None


def names_of(certificate: Mapping[str, Any]) -> set[str]:
    """Returns the DNS names and IP addresses in a certificate from `getpeercert`, in lower case."""
    return {name.lower() for kind, name in certificate.get("subjectAltName", ()) if kind in ("DNS", "IP Address")}


def certificate_problem(error: Exception, ca_variable: str) -> str:
    """Returns why another node's certificate failed verification, and the fix."""
    assert isinstance(error, ssl.SSLCertVerificationError)
    return f"{error.verify_message.rstrip('.')}; {_ADVICE.get(error.verify_code, f'add its CA to {ca_variable}')}"


def _load(files: TlsFiles, mutual_name: str, *, ignored: ssl.VerifyFlags = _NOTHING) -> _Contexts:
    """Builds and tests the contexts. `ignored` holds flags that disable checks in the test handshake.

    Raises:
        TlsError: a file is unusable. A concurrent write can cause this at any step.
    """
    _check_text("cert", files.cert, "CERTIFICATE")
    _check_text("key", files.key, "PRIVATE KEY")
    if files.ca:
        _check_text("ca", files.ca, "CERTIFICATE")
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    with _as_tls_error("ca", files.ca):
        client = ssl.create_default_context(cafile=files.ca or None)
    # Debian's Python leaves the minimum version to the system configuration, and Debian 13 sets none.
    server.minimum_version = client.minimum_version = ssl.TLSVersion.TLSv1_2
    if files.ca:
        # The default strict mode rejects a CA from `openssl req -x509`, which lacks a key usage.
        server.verify_flags &= ~ssl.VERIFY_X509_STRICT
        client.verify_flags &= ~ssl.VERIFY_X509_STRICT
    _load_chain(server, files)
    if mutual_name:
        server.verify_mode = ssl.CERT_REQUIRED
        with _as_tls_error("ca", files.ca):
            server.load_verify_locations(files.ca)
        _load_chain(client, files)
        test_client = client
    else:
        # Clients may trust a CA that this node does not know. So the test trusts the certificate file itself.
        test_client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        with _as_tls_error("cert", files.cert):
            test_client.load_verify_locations(files.cert)
        test_client.verify_flags |= _PARTIAL
    expiries, distrust = _test_handshake(files, server, test_client, mutual_name, ignored), ""
    try:
        _test_handshake(files, server, client, mutual_name, _NOTHING)
    except TlsError as error:
        distrust = str(error)
    # Try the whole chain first, because other clients may need its root. Check the time first too. If the file has an
    # expired and a renewed version of a CA, OpenSSL then takes the latter.
    for toggled in (_PARTIAL, _PARTIAL | _IGNORE_TIME, _NOTHING, _IGNORE_TIME):
        with suppress(TlsError):
            expiries = _test_handshake(files, server, client, mutual_name, toggled)
            break
    return _Contexts(server, client, expiries[0], min(expiries[1:], default=None), distrust)


@contextmanager
def _as_tls_error(file: str, path: str) -> Iterator[None]:
    """Converts OpenSSL and OS errors about a file to a `TlsError` with a readable message."""
    try:
        yield
    except ssl.SSLError as error:
        raise TlsError(file, f"{path} cannot be used: {_describe(error)}") from error
    except OSError as error:
        raise TlsError(file, f"{path}: {error.strerror}") from error


def _check_text(file: str, path: str, kind: str) -> None:
    """Raises TlsError if the file is unreadable, is encrypted, or has no PEM block of this kind."""
    with _as_tls_error(file, path):
        text = Path(path).read_bytes()
    if b"-----BEGIN ENCRYPTED" in text or b"Proc-Type: 4,ENCRYPTED" in text:
        raise TlsError(file, f"{path} needs a password, which a node cannot prompt for; use an unencrypted key")
    if f"{kind}-----".encode() not in text:
        raise TlsError(file, f"{path} has no {kind.lower()} in PEM form")


def _load_chain(context: ssl.SSLContext, files: TlsFiles) -> None:
    """Loads the certificate and the key into `context`. Raises TlsError."""
    with _as_tls_error("cert", f"{files.cert} with {files.key}"):
        try:
            context.load_cert_chain(files.cert, files.key, password="")
        except ssl.SSLError as error:
            if error.reason != "KEY_VALUES_MISMATCH":
                raise
            raise TlsError("key", f"{files.key} does not match the certificate {files.cert}") from error


def _test_handshake(
    files: TlsFiles, server: ssl.SSLContext, client: ssl.SSLContext, name: str, toggled: ssl.VerifyFlags
) -> list[int]:
    """Performs a handshake in memory. Returns the expiry of the certificate and of each issuer, in Unix seconds.

    `toggled` holds the verification flags that both sides invert for this handshake.

    Raises:
        TlsError: one side rejects the certificate of the other side.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    before = server.verify_flags, client.verify_flags, client.check_hostname
    server.verify_flags ^= toggled
    client.verify_flags ^= toggled
    client.check_hostname = bool(name)
    try:
        sides = (
            client.wrap_bio(to_client, to_server, server_hostname=name or None),
            server.wrap_bio(to_server, to_client, server_side=True),
        )
        for _ in range(HANDSHAKE_ROUNDS_MAX):
            for side in sides:
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        raise TlsError("cert", f"{files.cert} failed verification: {error.verify_message.rstrip('.')}") from error
    except ssl.SSLError as error:
        raise TlsError("cert", f"{files.cert} cannot be used: {_describe(error)}") from error
    except ValueError as error:
        raise TlsError("cert", f"{name} is not a valid name for a certificate: {error}") from error
    finally:
        server.verify_flags, client.verify_flags, client.check_hostname = before
    # The public method of this name does not decode the certificates.
    chain = [each.get_info() for each in cast(Any, sides[0])._sslobj.get_verified_chain()]
    if name and name.lower() not in names_of(chain[0]):
        raise TlsError("cert", f"{files.cert} must contain the exact name {name}; a wildcard is not enough")
    return [int(ssl.cert_time_to_seconds(each["notAfter"])) for each in chain]


def _describe(error: ssl.SSLError) -> str:
    return error.reason.lower().replace("_", " ") if error.reason else error.strerror or str(error)
