"""Reads the keys of an RDB file or of a running Redis server. Each call of `records` reads the source again."""

import os
import re
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple, Protocol
from urllib.parse import unquote_to_bytes, urlsplit

from mufakat_server.common.clock import wall_us
from mufakat_server.services.protocols.redis.rdb.errors import OtherFormat, RdbError, Unsupported
from mufakat_server.services.protocols.redis.rdb.files import Record, Skipped, read_file
from mufakat_server.services.protocols.redis.rdb.payloads import decode
from mufakat_server.services.tools.launcher.errors import ClusterError, UsageError, reason, unreadable

from .link import Endpoint, Link, Rejected

#: `redis-cli` reads its password from this variable, too. Unlike a URL, it does not appear in the process list.
PASSWORD_VARIABLE = "REDISCLI_AUTH"
#: Redis replies to `DUMP` only after it has serialized the whole value.
REPLY_SECONDS = 120.0
#: The number of keys per pipeline adapts, so that the server buffers about `PAGE_BYTES` of replies.
PAGE_KEYS_MIN, PAGE_KEYS_MAX, PAGE_BYTES = 4, 1_000, 4 << 20
#: A larger difference between the clocks of the source and of this host is reported.
SKEW_SECONDS_MAX = 5
#: By the code of an error reply.
_ADVICE = {
    "NOAUTH": f" Give the password in {PASSWORD_VARIABLE}, or in the URL.",
    "NOPERM": " The user needs these ACL rules: ~* +@read +@connection +info +time",
}


class Source(Protocol):
    #: For messages. Contains no password.
    name: str
    #: The `maxmemory-policy` of the source, or "" if it is unknown.
    policy: str
    #: Sentences for the report.
    notes: list[str]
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
        self.notes: list[str] = []

    def records(self) -> Iterator[Record | Skipped]:
        try:
            with self._path.open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                for count, record in enumerate(read_file(file)):
                    if not count % PAGE_KEYS_MAX:
                        self.fraction = file.tell() / size
                    yield record
        except OSError as error:
            raise ClusterError(f"{unreadable(error, self._path)}.") from error
        except OtherFormat as error:
            raise ClusterError(
                f"{self.name} cannot be imported: {error.reason}. If the file is compressed, unpack it. If it is an "
                "append-only file, start Redis with it, and import the URL of that server."
            ) from error
        except RdbError as error:
            raise ClusterError(f"{self.name} cannot be imported: {error}.") from error


class ServerSource:
    """Uses `SCAN` and `DUMP`, because hosted servers do not permit `SYNC` or `BGSAVE`. It writes nothing."""

    def __init__(self, url: str, certificates: Certificates) -> None:
        self._endpoint = _endpoint_of(url, certificates)
        self.name, self.fraction = f"Redis at {self._endpoint}", 0.0
        self.notes: list[str] = []
        with self._connected() as link:
            info = _info(link)
            skew_seconds = abs(int(link.ask(b"TIME")[0]) - wall_us() // 1_000_000)
        self.policy = info.get("maxmemory_policy", "")
        if "mufakat_version" in info:
            raise UsageError(f"{self._endpoint} is a Mufakat node. Use `mufakat export` there, and import the file.")
        if urlsplit(url).path.strip("/"):
            self.notes.append("All databases are copied, not only the one in the URL.")
        if info.get("cluster_enabled") == "1":
            self.notes.append("This server has only a part of a Redis Cluster. Import each of its primaries.")
        if skew_seconds > SKEW_SECONDS_MAX:
            self.notes.append(f"Its clock is {skew_seconds} s off this host's clock. Keys keep their expiry dates.")

    def records(self) -> Iterator[Record | Skipped]:
        with self._connected() as link:
            # Servers before 7.0 have no functions.
            with suppress(Rejected):
                if link.ask(b"FUNCTION", b"LIST"):
                    yield Skipped(0, None, "a library of functions")
            sizes = {
                int(name[2:]): int(re.findall(r"\d+", text)[0])
                for name, text in _info(link).items()
                if re.fullmatch(r"db\d+", name)
            }
            count, total = 0, max(1, sum(sizes.values()))
            for database in sizes:
                link.ask(b"SELECT", b"%d" % database)
                for record in _database(link, database):
                    count += 1
                    self.fraction = min(1.0, count / total)
                    yield record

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


def _info(link: Link) -> dict[str, str]:
    lines = link.ask(b"INFO").decode("utf-8", "replace").splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def _database(link: Link, database: int) -> Iterator[Record | Skipped]:
    try:
        link.ask(b"PEXPIRETIME", b"")
        expiry_command = b"PEXPIRETIME"
    except Rejected:
        expiry_command = b"PTTL"
    # `PTTL` is relative. Each key needs its own time, because a large `DUMP` delays the rest of a pipeline.
    clock = [(b"TIME",)] if expiry_command == b"PTTL" else []
    # `SCAN` may return a key twice.
    seen: set[bytes] = set()
    cursor, count = b"", PAGE_KEYS_MIN
    while cursor != b"0":
        cursor, keys = link.ask(b"SCAN", cursor or b"0", b"COUNT", b"%d" % count)
        keys = [key for key in dict.fromkeys(keys) if key not in seen]
        seen.update(keys)
        link.send([words for key in keys for words in ((b"DUMP", key), (expiry_command, key), *clock)])
        replies = [[_accepted(link.receive()) for _ in range(2 + len(clock))] for _ in keys]
        size = 0
        for key, (payload, expiry_ms, *times) in zip(keys, replies, strict=True):
            # The key may have been removed since the scan.
            if payload is not None and expiry_ms != -2:
                size += len(payload)
                since_ms = int(times[0][0]) * 1000 + int(times[0][1]) // 1000 if times else 0
                yield _record(database, key, payload, None if expiry_ms == -1 else since_ms + expiry_ms)
        count = max(PAGE_KEYS_MIN, min(PAGE_KEYS_MAX, 2 * count, count * PAGE_BYTES // (size or 1)))


def _accepted(reply: Any) -> Any:
    if isinstance(reply, Rejected):
        raise reply
    return reply


def _record(database: int, key: bytes, payload: bytes, expires_at_ms: int | None) -> Record | Skipped:
    try:
        return Record(database, key, decode(payload), expires_at_ms)
    except Unsupported as error:
        return Skipped(database, key, error.reason)
    except RdbError as error:
        return Skipped(database, key, f"a value that cannot be read ({error.reason})")
