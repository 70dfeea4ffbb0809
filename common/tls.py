"""TLS of one port, and towards whom this node asks: contexts made of files that may be renewed at any time.

    TlsFiles    certificate, key and authorities, as the settings name them
    Tls         the contexts made of them; `keep_renewed` makes new ones when the files have changed

The rule of the file: a connection gets the contexts that are there when it begins, and these have shaken hands with
each other. Files that cannot be used, or are half written, change nothing: they are told of, and looked at again.
"""

import asyncio
import os
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from mufakat_server.common.logs import get_logger

#: How often the files are looked at.
LOOK_SECONDS = 5.0
#: Turns after which two sides that can talk to each other have done so.
HANDSHAKE_TURNS_MAX = 8
#: OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which Python has no name for.
_IGNORE_TIME = ssl.VerifyFlags(0x200000)
_NOTHING = ssl.VerifyFlags(0)

logger = get_logger("common.tls")


class TlsError(ValueError):
    """A file cannot be used. `file` says which, by the name of its field in `TlsFiles`."""

    def __init__(self, file: str, problem: str) -> None:
        super().__init__(problem)
        self.file = file


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of files in PEM form."""

    #: This node's certificate, and behind it those that lead to its authority.
    cert: str
    key: str
    #: The authorities that others' certificates must come from; empty: those that the system trusts.
    ca: str = ""

    def marks(self) -> tuple[tuple[int, ...], ...]:
        """What differs once a file, or what a symbolic link leads to, is another one. Raises OSError."""
        found = (os.stat(path) for path in (self.cert, self.key, self.ca) if path)
        return tuple((each.st_dev, each.st_ino, each.st_size, each.st_mtime_ns) for each in found)


@dataclass(frozen=True, slots=True)
class _Contexts:
    """What one state of the files makes."""

    server: ssl.SSLContext
    client: ssl.SSLContext
    #: When the certificate ends, seconds since 1970.
    expires_s: int


class Tls:
    """See the module.

    Args:
        mutual_name: where both sides show a certificate: the name that ours has to have. Empty: only who is asked
            shows one, under whatever names.

    Raises:
        TlsError: a file cannot be used.
    """

    def __init__(self, files: TlsFiles, *, mutual_name: str = "") -> None:
        self._files = files
        self._mutual_name = mutual_name
        self._marks = self._seen()
        #: Why the files as they are now are not in use; empty: they are.
        self._problem = ""
        # A node starts with a certificate that is over, too, and takes a new one as soon as that is there.
        self._contexts = _load(files, mutual_name, ignored=_IGNORE_TIME)

    @property
    def server(self) -> ssl.SSLContext:
        """For who connects to this node from now on."""
        return self._contexts.server

    @property
    def client(self) -> ssl.SSLContext:
        """For whom this node connects to from now on."""
        return self._contexts.client

    @property
    def expires_s(self) -> int:
        """When the certificate that is in use ends, seconds since 1970."""
        return self._contexts.expires_s

    def renew(self) -> bool:
        """Use the files as they are now, if they have changed. Whether they are in use from now on."""
        marks = self._seen()
        # What could not be used may do later without a change: its time may not have begun.
        if marks == self._marks and not self._problem:
            return False
        # What is written from now on is a change of its own.
        self._marks = marks
        try:
            self._contexts = _load(self._files, self._mutual_name)
        except TlsError as error:
            if str(error) != self._problem:
                logger.warning("new certificate cannot be used; the one before stays", problem=str(error))
            self._problem = str(error)
            return False
        self._problem = ""
        logger.info("certificate was renewed", file=self._files.cert)
        return True

    async def keep_renewed(self) -> None:
        """Look at the files as long as the node runs."""
        while True:
            await asyncio.sleep(LOOK_SECONDS)
            await asyncio.to_thread(self.renew)

    def _seen(self) -> tuple[tuple[int, ...], ...] | None:
        with suppress(OSError):
            return self._files.marks()
        return None


def names_of(certificate: Mapping[str, Any]) -> set[str]:
    """Whom a certificate names, as `ssl` shows it, in lower case. What looks like an address is one to `ssl`."""
    return {name.lower() for kind, name in certificate.get("subjectAltName", ()) if kind in ("DNS", "IP Address")}


def _load(files: TlsFiles, mutual_name: str, *, ignored: ssl.VerifyFlags = _NOTHING) -> _Contexts:
    """Contexts of files that do; `ignored` is what the proof that they do does not look at.

    Raises:
        TlsError: they do not. So it is for a file that could be read a moment ago: somebody may be writing it.
    """
    _check_text("cert", files.cert, "CERTIFICATE")
    _check_text("key", files.key, "PRIVATE KEY")
    if files.ca:
        _check_text("ca", files.ca, "CERTIFICATE")
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    with _told_of("ca", files.ca):
        client = ssl.create_default_context(cafile=files.ca or None)
    # Python of Debian leaves this to the system, and Debian 13's says nothing.
    server.minimum_version = client.minimum_version = ssl.TLSVersion.TLSv1_2
    if files.ca:
        # Since Python 3.13 an authority as `openssl req -x509` makes it would not do: it names no key usage.
        server.verify_flags &= ~ssl.VERIFY_X509_STRICT
        client.verify_flags &= ~ssl.VERIFY_X509_STRICT
    _load_chain(server, files)
    if not mutual_name:
        # Whoever asks trusts whom they like. This proof trusts the certificate itself, so that it finds its end.
        trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        trusting.check_hostname = False
        with _told_of("cert", files.cert):
            trusting.load_verify_locations(files.cert)
        trusting.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | ignored
        return _Contexts(server, client, _shake_hands(files, server, trusting, None))
    server.verify_mode = ssl.CERT_REQUIRED
    with _told_of("ca", files.ca):
        server.load_verify_locations(files.ca)
    _load_chain(client, files)
    flags = server.verify_flags, client.verify_flags
    server.verify_flags |= ignored
    client.verify_flags |= ignored
    expires_s = _shake_hands(files, server, client, mutual_name)
    server.verify_flags, client.verify_flags = flags
    return _Contexts(server, client, expires_s)


@contextmanager
def _told_of(file: str, path: str) -> Iterator[None]:
    """What OpenSSL or the system says of a file becomes a `TlsError`, without numbers."""
    try:
        yield
    except ssl.SSLError as error:
        raise TlsError(file, f"{path} cannot be used: {_words(error)}") from error
    except OSError as error:
        raise TlsError(file, f"{path}: {error.strerror}") from error


def _check_text(file: str, path: str, kind: str) -> None:
    """Raises: TlsError: nothing of that kind is in the file."""
    with _told_of(file, path):
        text = Path(path).read_bytes()
    if b"-----BEGIN ENCRYPTED" in text or b"Proc-Type: 4,ENCRYPTED" in text:
        raise TlsError(file, f"{path} needs a password, and a node has nobody to ask; write the key without one")
    if f"{kind}-----".encode() not in text:
        raise TlsError(file, f"{path} has no {kind.lower()} in PEM form")


def _load_chain(context: ssl.SSLContext, files: TlsFiles) -> None:
    """Raises: TlsError."""
    with _told_of("cert", f"{files.cert} with {files.key}"):
        try:
            context.load_cert_chain(files.cert, files.key, password="")
        except ssl.SSLError as error:
            if error.reason != "KEY_VALUES_MISMATCH":
                raise
            raise TlsError("key", f"{files.key} is the key of another certificate than {files.cert}") from error


def _shake_hands(files: TlsFiles, server: ssl.SSLContext, client: ssl.SSLContext, name: str | None) -> int:
    """Let the two sides meet in memory. When the certificate ends, seconds since 1970.

    Raises:
        TlsError: one of them does not take the other's certificate.
    """
    asked, answered = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        sides = (
            client.wrap_bio(answered, asked, server_hostname=name),
            server.wrap_bio(asked, answered, server_side=True),
        )
        for _ in range(HANDSHAKE_TURNS_MAX):
            for side in sides:
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        raise TlsError("cert", f"{files.cert} does not do: {error.verify_message.rstrip('.')}") from error
    except ssl.SSLError as error:
        raise TlsError("cert", f"{files.cert} cannot be used: {_words(error)}") from error
    except ValueError as error:
        raise TlsError("cert", f"no certificate can name {name}: {error}") from error
    shown = sides[0].getpeercert()
    assert shown is not None, "it was verified"
    if name and name.lower() not in names_of(shown):
        raise TlsError("cert", f"{files.cert} has to name {name} itself; a pattern does not do")
    return int(ssl.cert_time_to_seconds(str(shown["notAfter"])))


def _words(error: ssl.SSLError) -> str:
    return error.reason.lower().replace("_", " ") if error.reason else error.strerror or str(error)
