"""A DNS server (RFC 1035) for the IPv4 addresses of a few names."""

import socket
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from socketserver import UDPServer
from typing import Any, Literal

Outage = Literal["failing", "hanging"]

#: The id, the flags, and the numbers of questions, answers and two other kinds of records.
_HEADER = struct.Struct(">6H")
#: A pointer to the question's name, the type, the class, the time to live, and the address with its length.
_ANSWER = struct.Struct(">3HIH4s")
_RESPONSE, _SERVER_FAILURE, _NO_SUCH_NAME = 0x8180, 2, 3
_TYPE_A = _CLASS_INTERNET = 1


class NameServer(UDPServer):
    """An outage affects only the nodes. The clients have the server's own address."""

    def __init__(self, address: str) -> None:
        super().__init__((address, 53), None)
        self.records: dict[str, str] = {}
        self.outage: Outage | None = None
        #: The number of queries that each kind of outage has hit.
        self.hits: Counter[str] = Counter()

    @contextmanager
    def running(self) -> Iterator[NameServer]:
        threading.Thread(target=self.serve_forever, name="name server", daemon=True).start()
        with self:
            try:
                yield self
            finally:
                self.shutdown()

    def finish_request(self, request: Any, client_address: Any) -> None:
        outage = None if client_address[0] == self.server_address[0] else self.outage
        if outage:
            self.hits[outage] += 1
        if outage != "hanging":
            self.socket.sendto(self._response(request[0], fails=outage == "failing"), client_address)

    def _response(self, query: bytes, *, fails: bool) -> bytes:
        labels, at = [], _HEADER.size
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode().lower())
            at += 1 + length
        question, (kind,) = query[_HEADER.size : at + 5], struct.unpack_from(">H", query, at + 1)
        address, answer = self.records.get(".".join(labels)), b""
        error = _SERVER_FAILURE if fails else _NO_SUCH_NAME if address is None else 0
        if not error and kind == _TYPE_A:
            answer = _ANSWER.pack(0xC000 | _HEADER.size, kind, _CLASS_INTERNET, 0, 4, socket.inet_aton(address))
        return (
            _HEADER.pack(_HEADER.unpack_from(query)[0], _RESPONSE | error, 1, bool(answer), 0, 0) + question + answer
        )
