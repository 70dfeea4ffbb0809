"""Tests that the HTTP fast path (services/protocols/http/routes.py) sends the same responses as the aiohttp
routes."""

import asyncio
import re
from collections.abc import Mapping
from typing import Any

import pytest

from bench.calls import Client
from mufakat_server.common.loop_budget import SHORT_BODY_BYTES_MAX, LoopBudget
from mufakat_server.services.protocols.http import routes
from mufakat_server.services.simulation.world import CLIENT_PORT, mufakat_world

JSON = b"Content-Type: application/json\r\n"
TOKEN = "token-of-an-admin"
#: An empty `Expect` header sends a request through aiohttp's handler and has no other effect.
ORDINARY = b"Expect:\r\n"

#: Valid and invalid requests with different outcomes.
ASKED = {
    "granted": (b"POST /lock/acquire", JSON, b'{"key":"a","client_id":"me"}'),
    "held by another": (b"POST /lock/acquire", JSON, b'{"key":"a","client_id":"you"}'),
    "under a key": (b"POST /queue/enq", JSON + b"Idempotency-Key: k\r\n", b'{"queue":"q","value":1}'),
    "again under the key": (b"POST /queue/enq", JSON + b"Idempotency-Key: k\r\n", b'{"queue":"q","value":1}'),
    "the key for another": (b"POST /queue/enq", JSON + b"Idempotency-Key: k\r\n", b'{"queue":"q","value":2}'),
    "no key": (b"POST /queue/enq", JSON + b"Idempotency-Key: \xc3\xa9\r\n", b'{"queue":"q","value":2}'),
    "a message": (b"POST /queue/pop", JSON, b'{"queue":"q","consumer":"c"}'),
    "put": (b"POST /cache/put", JSON, b'{"key":"k","val":{"a":[1,2]}}'),
    "an alias": (b"POST /cache/write", JSON, b'{"key":"k","value":1}'),
    "a hit": (b"POST /cache/get", JSON, b'{"key":"k"}'),
    "a hit by GET": (b"GET /cache/read?key=k", b"", b""),
    "a miss by GET": (b"GET /cache/read?key=%C3%A9+1", b"", b""),
    "a lease to fill": (b"POST /cache/get", JSON, b'{"key":"new","lease_ttl":5}'),
    "a query of a POST": (b"POST /cache/get?key=other", JSON, b'{"key":"k"}'),
    "a fragment": (b"GET /cache/read?key=k#more", b"", b""),
    "unknown parameter": (b"GET /cache/read?kay=k", b"", b""),
    "no body": (b"POST /lock/acquire", JSON, b""),
    "no JSON": (b"POST /lock/acquire", JSON, b"key=a"),
    "no type": (b"POST /lock/acquire", b"", b'{"key":"a","client_id":"me"}'),
    "another type": (b"POST /lock/acquire", b"Content-Type: text/plain\r\n", b'{"key":"a","client_id":"me"}'),
    "a byte order mark": (b"POST /cache/get", JSON, b'\xef\xbb\xbf{"key":"k"}'),
    "no UTF-8": (b"POST /cache/get", JSON, b'{"key":"\xff"}'),
    "a foreign host": (b"POST /cache/get", JSON + b"Origin: http://evil.example\r\n", b'{"key":"k"}'),
    "a foreign page": (b"GET /cache/read?key=k", b"Sec-Fetch-Site: cross-site\r\n", b""),
    "another method": (b"GET /cache/get", b"", b""),
    "no route": (b"POST /cache/gett", JSON, b'{"key":"k"}'),
    "the last one": (b"GET /cache/read?key=k", b"Connection: close\r\n", b""),
}


class Asked:
    """Sends all requests to a new simulated node. Records the responses, metrics and uses of the fast path."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, further: bytes, settings: Mapping[str, str]) -> None:
        self.directly: list[str] = []
        answer = routes._Operation.answer

        def noted(operation: Any, *arguments: Any) -> Any:
            self.directly.append(operation._path)
            return answer(operation, *arguments)

        with monkeypatch.context() as patched, mufakat_world(seed=1, nodes=1, settings=settings) as world:
            patched.setattr(routes._Operation, "answer", noted)
            self.answers = world.run(self._ask(world.nodes["n1"].host.address, further))
            here = world.nodes["n1"].context
            assert here is not None
            self.counted = {
                labels: sum(histogram.counts) for labels, histogram in here.metrics.http_request_seconds.children()
            }
            self.declined = dict(here.metrics.declined)

    async def _ask(self, address: str, further: bytes) -> dict[str, tuple[list[str], str]]:
        reader, writer = await asyncio.open_connection(address, CLIENT_PORT)
        found = {}
        for name, (line, headers, body) in ASKED.items():
            length = b"Content-Length: %d\r\n" % len(body) if line.startswith(b"POST") else b""
            writer.write(b"%b HTTP/1.1\r\nHost: localhost\r\n%b\r\n" % (line, headers + further + length) + body)
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            size = next(int(each.partition(": ")[2]) for each in lines if each.startswith("Content-Length: "))
            said = (await reader.readexactly(size)).decode()
            # Mask the times and the body length, which depends on them.
            shown = [re.sub(r"^(Date|Content-Length): .*", r"\1", each) for each in lines]
            found[name] = ([first, *shown], re.sub(r"(?<=_s\":)[0-9.]+", "TIME", said))
        assert await reader.read() == b""
        return found


@pytest.mark.parametrize("token", [None, TOKEN], ids=["open", "with tokens"])
def test_fast_path_and_aiohttp_give_the_same_responses_and_metrics(monkeypatch, token):
    settings = {} if token is None else {"MUFAKAT_AUTH_TOKENS": f"admin:{token}"}
    header = b"" if token is None else b"Authorization: Bearer %b\r\n" % token.encode()
    directly, ordinary = Asked(monkeypatch, header, settings), Asked(monkeypatch, header + ORDINARY, settings)

    assert directly.answers == ordinary.answers
    assert all(said.endswith("}\n") for _, said in directly.answers.values())
    assert (directly.counted, directly.declined) == (ordinary.counted, ordinary.declined)
    assert (len(directly.directly), ordinary.directly) == (len(ASKED) - 7, [])


def test_large_bodies_are_decoded_one_at_a_time(monkeypatch):
    """A thousand clients that each enqueue a hundred messages at once must not cause a leader change."""
    sizes = []

    async def wait(self, size):
        sizes.append(size)

    monkeypatch.setattr(LoopBudget, "wait", wait)
    body = '{"queue":"q","messages":[%s]}'
    with mufakat_world(seed=1, nodes=1) as world:
        client = Client(world, world.nodes["n1"].host.address)
        for messages in (1, 300):
            world.run(client.ask("/queue/enq_batch", body % ",".join(['{"payload":"aaaa"}'] * messages)))

    assert len(sizes) == 1 and sizes[0] > SHORT_BODY_BYTES_MAX
