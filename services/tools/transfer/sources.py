"""Reads the keys of an RDB file or of a running Redis server. Each call of `records` reads the source again."""

import gzip
import os
import re
import ssl
import zlib
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import BinaryIO, NamedTuple, Protocol, cast
from urllib.parse import unquote_to_bytes, urlsplit

from mufakat_server.common.clock import wall_us
from mufakat_server.services.protocols.redis.rdb.errors import OtherFormat, RdbError
from mufakat_server.services.protocols.redis.rdb.files import Record, Skipped, read_file
from mufakat_server.services.tools.launcher.errors import ClusterError, UsageError, reason, unreadable

from .gaps import Gap
from .link import Endpoint, Link, Rejected
from .scanning import PAGE_KEYS_MAX, SKEW_SECONDS_MAX, Scan, info_of, time_ms_of
from .wording import BACKUP_ADVICE, counted

#: `redis-cli` reads its password from this variable, too. Unlike a URL, it does not appear in the process list.
PASSWORD_VARIABLE = "REDISCLI_AUTH"
#: Redis replies to `DUMP` only after it has serialized the whole value.
REPLY_SECONDS = 120.0
#: `mufakat export` writes this property of a file: the number of keys that have lost their JSON type or their tags.
CHANGED_KEYS_PROPERTY = b"mufakat-changed-keys"
_GZIP_START = b"\x1f\x8b"
#: By the code of an error reply.
_ADVICE = {
    "NOAUTH": f" Give the password in {PASSWORD_VARIABLE}, or in the URL.",
    "NOPERM": " The user needs these ACL rules: ~* +@read +@connection +select +info +time +cluster|info",
    "MASTERDOWN": " Import the primary. If it is lost, run `CONFIG SET replica-serve-stale-data yes` on the replica.",
}


class Source(Protocol):
    #: For messages. Contains no password.
    name: str
    #: The `maxmemory-policy` of the source, or "" if it is unknown.
    policy: str
    is_replica: bool
    #: Sentences for the report.
    notes: list[str]
    #: The reasons to believe that data is missing, as of the last complete call of `records`.
    gaps: list[Gap]
    #: The share of the source that `records` has read.
    fraction: float

    def records(self) -> Iterator[Record | Skipped]: ...


class Certificates(NamedTuple):
    """The PEM files for a `rediss://` source. `key` is None if `cert` contains the key."""

    ca: str | None = None
    cert: str | None = None
    key: str | None = None


def open_source(text: str, certificates: Certificates) -> Source:
    if re.match(r"[A-Za-z][\w+]+://", text):
        return ServerSource(text, certificates)
    if not os.path.isfile(text):
        problem = "This is not a regular file" if os.path.exists(text) else "There is no such file"
        raise UsageError(f"{problem}. SOURCE is an RDB file, or a URL such as redis://localhost:6379.")
    return FileSource(Path(text))


class FileSource:
    def __init__(self, path: Path) -> None:
        self._path = path
        self.name, self.policy, self.fraction = str(path), "", 0.0
        self.is_replica = False
        self.notes: list[str] = []
        self.gaps: list[Gap] = []

    def records(self) -> Iterator[Record | Skipped]:
        properties = {CHANGED_KEYS_PROPERTY: b""}
        try:
            with self._path.open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                is_compressed = file.peek().startswith(_GZIP_START)
                content = cast(BinaryIO, gzip.GzipFile(fileobj=file)) if is_compressed else file
                for count, record in enumerate(read_file(content, properties)):
                    if not count % PAGE_KEYS_MAX:
                        self.fraction = file.tell() / size
                    yield record
        except (gzip.BadGzipFile, zlib.error, EOFError) as error:
            raise ClusterError(f"{self.name} cannot be imported: its gzip data is damaged or incomplete.") from error
        except OSError as error:
            raise ClusterError(f"{unreadable(error, self._path)}.") from error
        except OtherFormat as error:
            raise ClusterError(
                f"{self.name} cannot be imported: {error.reason}. If it is an archive, or is compressed other than "
                "by gzip, unpack it. If it is an append-only file, start Redis with it, and import the URL of that "
                "server."
            ) from error
        except RdbError as error:
            raise ClusterError(f"{self.name} cannot be imported: {error}.") from error
        changed, self.gaps = properties[CHANGED_KEYS_PROPERTY], []
        if re.fullmatch(rb"\d{1,19}", changed):
            loss = f"The export of this file dropped the JSON type or the tags of {counted(int(changed))}."
            self.gaps.append(Gap("lost-types", f"{loss} {BACKUP_ADVICE}"))


class ServerSource:
    """Uses `SCAN` and `DUMP`, because hosted servers do not permit `SYNC` or `BGSAVE`. It writes nothing."""

    def __init__(self, url: str, certificates: Certificates) -> None:
        self._endpoint = _endpoint_of(url, certificates)
        self.name, self.fraction = f"Redis at {self._endpoint}", 0.0
        self.notes: list[str] = []
        self.gaps: list[Gap] = []
        with self._connected() as link:
            info, time_ms = info_of(link), time_ms_of(link)
        skew_seconds = 0 if time_ms is None else abs(time_ms - wall_us() // 1000) // 1000
        self.policy = info.get("maxmemory_policy", "")
        self.is_replica = "master_link_status" in info
        if "mufakat_version" in info:
            raise UsageError(f"{self._endpoint} is a Mufakat node. {BACKUP_ADVICE}")
        if "sentinel_masters" in info:
            raise UsageError(f"{self._endpoint} is a Sentinel, which has no keys. Give the URL of its primary.")
        if urlsplit(url).path.strip("/"):
            self.notes.append("All databases are copied, not only the one in the URL.")
        if self.is_replica:
            self.notes.append("This server is a replica. It is not compared with its primary.")
        if skew_seconds > SKEW_SECONDS_MAX:
            self.notes.append(f"Its clock is {skew_seconds} s off this host's clock. Keys keep their expiry dates.")

    def records(self) -> Iterator[Record | Skipped]:
        with self._connected() as link:
            scan = Scan(link)
            for record in scan.records():
                self.fraction = scan.fraction
                yield record
        self.gaps = scan.gaps

    @contextmanager
    def _connected(self) -> Iterator[Link]:
        try:
            with closing(Link(self._endpoint, REPLY_SECONDS)) as link:
                yield link
        except ssl.SSLCertVerificationError as error:
            problem = error.verify_message.rstrip(".")
            raise ClusterError(f"{self.name} is not trusted: {problem}. See --source-ca.") from error
        except (OSError, UnicodeError) as error:
            # A server that wants a certificate may just close the connection.
            wants = " If the server requires a client certificate, add --source-cert." if self._endpoint.tls else ""
            problem = "it did not respond in time" if isinstance(error, TimeoutError) else reason(error)
            raise ClusterError(f"{self.name} cannot be read: {problem}. Check the URL.{wants}") from error
        except Rejected as error:
            advice = _ADVICE.get(error.code, "")
            raise ClusterError(f"{self.name} replied: {str(error).rstrip('. ')}.{advice}") from error


def _endpoint_of(url: str, certificates: Certificates) -> Endpoint:
    try:
        parts = urlsplit(url)
        port = parts.port or 6379
        is_valid = parts.scheme in ("redis", "rediss", "valkey", "valkeys") and "@" not in parts.path + parts.fragment
    except ValueError:
        is_valid = False
    if not is_valid or not parts.hostname:
        # The URL may contain a password, so it is not quoted.
        raise UsageError(
            "The URL must look like redis://HOST:PORT or rediss://USER:PASSWORD@HOST:PORT. Percent-encode special "
            f"characters of the password, or give it in {PASSWORD_VARIABLE}."
        )
    if parts.query:
        # Ignoring `?ssl=true` would send the password without TLS.
        raise UsageError("The URL takes no options after a `?`. For TLS, use rediss:// and --source-ca.")
    tls = _tls_of(certificates) if parts.scheme in ("rediss", "valkeys") else None
    user = [unquote_to_bytes(parts.username)] if parts.username else []
    password = unquote_to_bytes(parts.password or "") or os.fsencode(os.environ.get(PASSWORD_VARIABLE, ""))
    # As in `redis-cli`, a single word before the @ is the password.
    has_password = password or (user and parts.password is not None)
    return Endpoint(parts.hostname, port, tls, (*user, password) if has_password else tuple(user))


def _tls_of(files: Certificates) -> ssl.SSLContext:
    try:
        tls = ssl.create_default_context(cafile=files.ca)
    except OSError as error:
        raise UsageError(f"--source-ca: {files.ca} cannot be read, or has no certificate in PEM form.") from error
    # Strict verification would reject a CA made with `openssl req -x509`.
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if files.cert:
        try:
            tls.load_cert_chain(files.cert, files.key)
        except OSError as error:
            raise UsageError("--source-cert and --source-key need a certificate and its key, in PEM form.") from error
    return tls
