"""Adapter for a three-server etcd cluster. It uses JSON over HTTP/1.1, like the adapter for Mufakat.

etcd's gateway translates each request to gRPC, so a native gRPC client would cost etcd less. Bytes are
base64-encoded in the JSON. A lock needs a lease; all users share one lease, as the threads of one program would.
"""

import json
import tempfile
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

from bench import http
from bench.scenarios import ETCD
from bench.systems import KEYS, LOCK_CYCLE, READ, WRITE
from bench.systems.programs import FIRST_PORT, from_wheels, running, wait_until
from bench.users import Address, Refused, Work, do

#: Longer than any measurement.
LEASE_SECONDS = 3600


def _text(value: bytes) -> str:
    return b64encode(value).decode()


def _ask(address: Address, path: str, body: dict[str, object]) -> Any:
    def work() -> Work:
        answer = yield from http.ask(http.post(address, path, json.dumps(body).encode()))
        return json.loads(answer.partition(b"\r\n\r\n")[2])

    return do(work(), address, http.answer_length)


def _leads(address: Address) -> bool:
    status = _ask(address, "/v3/maintenance/status", {})
    return bool(status.get("leader") == status["header"]["member_id"])


class Etcd:
    """Implements `System`."""

    name = ETCD
    greet = None
    answer_length = staticmethod(http.answer_length)

    def __init__(self) -> None:
        self.works = {WRITE: self._write, READ: self._read, LOCK_CYCLE: self._lock_cycle}
        self._numbers = count()
        self._lease = ""

    @contextmanager
    def running(self, nodes: int) -> Iterator[Sequence[Address]]:
        program = from_wheels("etcd")
        ports = range(FIRST_PORT, FIRST_PORT + 2 * nodes, 2)
        members = ",".join(f"s{port}=http://127.0.0.1:{port + 1}" for port in ports)
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="etcd-")))
            for port in ports:
                client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
                options = {
                    "name": f"s{port}", "data-dir": folder / str(port), "initial-cluster": members,
                    "listen-client-urls": client, "advertise-client-urls": client,
                    "listen-peer-urls": peer, "initial-advertise-peer-urls": peer, "log-level": "error",
                }  # fmt: skip
                command = (str(program), *(f"--{option}={value}" for option, value in options.items()))
                stack.enter_context(running(command, folder / f"{port}.log"))
            addresses = [("127.0.0.1", port) for port in ports]
            wait_until(lambda: any([_leads(address) for address in addresses]), "etcd")
            self._lease = _ask(addresses[0], "/v3/lease/grant", {"TTL": LEASE_SECONDS})["ID"]
            yield sorted(addresses, key=lambda address: not _leads(address))

    def _write(self, value: bytes, address: Address) -> Work:
        body = f'{{"key":"{self._any_key()}","value":"{_text(value)}"}}'
        yield from http.ask(http.post(address, "/v3/kv/put", body.encode()))

    def _read(self, value: bytes, address: Address) -> Work:
        answer = yield from http.ask(http.post(address, "/v3/kv/range", f'{{"key":"{self._any_key()}"}}'.encode()))
        if b'"kvs"' not in answer:
            raise Refused("the key is not there")

    def _lock_cycle(self, value: bytes, address: Address) -> Work:
        name = _text(b"lock-%d" % next(self._numbers))
        body = f'{{"name":"{name}","lease":"{self._lease}"}}'
        answer = yield from http.ask(http.post(address, "/v3/lock/lock", body.encode()))
        # The response ends with `"key":"..."}`, which the unlock request needs.
        yield from http.ask(http.post(address, "/v3/lock/unlock", b"{" + answer[answer.rindex(b'"key":') :]))

    def _any_key(self) -> str:
        return _text(b"key-%d" % (next(self._numbers) % KEYS))
