"""Sends the exact bytes that PowerShell sends for `Invoke-RestMethod` and `Invoke-WebRequest`.

    Windows PowerShell 5.1   .NET's HttpWebRequest: User-Agent first; sends the body after `100 Continue`
    PowerShell 7             .NET's HttpClient: Host first; accepts compression; sends the body at once

The body is encoded in the charset of its content type. The default is Latin-1 in 5.1, and UTF-8 from 7.4 on.
"""

import asyncio
import gzip
from collections.abc import Mapping
from dataclasses import dataclass, field
from email.message import Message
from http.client import parse_headers
from io import BytesIO

#: The default content type of a POST.
FORM = "application/x-www-form-urlencoded"

#: PowerShell 5.1 waits this long for `100 Continue` and then sends the body anyway. A user would notice the delay.
CONTINUE_SECONDS = 0.35


@dataclass(frozen=True, slots=True)
class Edition:
    """A PowerShell edition: 5.1 or 7."""

    name: str
    user_agent: str
    #: The default charset of request and response bodies.
    charset: str

    @property
    def is_windows(self) -> bool:
        """True for Windows PowerShell 5.1."""
        return self.name == "5.1"


EDITIONS = (
    Edition("5.1", "Mozilla/5.0 (Windows NT; Windows NT 10.0; id-ID) WindowsPowerShell/5.1.26100.4202", "latin-1"),
    Edition("7", "Mozilla/5.0 (Windows NT 10.0; Microsoft Windows 10.0.26100; id-ID) PowerShell/7.4.6", "utf-8"),
)


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request of a script."""

    method: str
    host: str
    target: str
    body: str | None = None
    content_type: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict)

    def written(self, edition: Edition) -> tuple[bytes, bytes]:
        """Returns the encoded request head and body."""
        content_type = self.content_type or (FORM if self.method == "POST" else None)
        body = (self.body or "").encode(charset_of(content_type) or edition.charset, errors="replace")
        about_body = [] if content_type is None else [("Content-Type", content_type)]
        length = [("Content-Length", str(len(body)))] if body or self.method == "POST" else []
        agent, host = ("User-Agent", edition.user_agent), ("Host", self.host)
        if edition.is_windows:
            expect = [("Expect", "100-continue")] if body else []
            lines = [*self.headers.items(), agent, *about_body, host, *length, *expect, ("Connection", "Keep-Alive")]
        else:
            accept = ("Accept-Encoding", "gzip, deflate, br")
            lines = [host, *self.headers.items(), agent, accept, *about_body, *length]
        head = "".join(f"{name}: {value}\r\n" for name, value in lines)
        return f"{self.method} {self.target} HTTP/1.1\r\n{head}\r\n".encode("ascii"), body


@dataclass(frozen=True, slots=True)
class Response:
    status: int
    text: str


class Connection:
    """A keep-alive HTTP connection, as both editions use."""

    def __init__(self, edition: Edition) -> None:
        self._edition = edition
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def ask(self, address: str, port: int, request: Request) -> Response:
        """Sends a request to a node and returns the response.

        Raises:
            TimeoutError: the node did not send `100 Continue` in time.
        """
        if self._streams is None:
            self._streams = await asyncio.open_connection(address, port)
        reader, writer = self._streams
        head, body = request.written(self._edition)
        writer.write(head)
        if b"Expect: 100-continue" in head:
            async with asyncio.timeout(CONTINUE_SECONDS):
                assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(body)
        status, _, headers = (await reader.readuntil(b"\r\n\r\n")).partition(b"\r\n")
        told = parse_headers(BytesIO(headers))
        answer = await reader.readexactly(int(told["Content-Length"]))
        return Response(int(status.split()[1]), self._text_of(told, answer))

    def _text_of(self, headers: Message, answer: bytes) -> str:
        if headers["Content-Encoding"] is not None:
            assert (headers["Content-Encoding"], self._edition.is_windows) == ("gzip", False)
            answer = gzip.decompress(answer)
        return answer.decode(charset_of(headers["Content-Type"]) or self._edition.charset)


def charset_of(content_type: str | None) -> str | None:
    """Returns the charset parameter of a content type, or None."""
    message = Message()
    message["Content-Type"] = content_type or ""
    return message.get_param("charset")  # type: ignore[return-value]  # The value is a string.
