"""The tokens of the access tests, request templates, and clients for the four protocols.

In a template, `@` stands for the beginning of a name, and `#word` for an id. Each such place belongs to one team.
"""

import json
import re
from typing import NamedTuple

import aiohttp
from botocore.auth import SigV4Auth
from botocore.credentials import Credentials

from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.redis_clients.work import redis_ports
from tests.services.protocols.redis.tools import RedisClient
from tests.services.protocols.sqs.requests import parsed, serialized

ROLES = ("public", "reader", "client", "admin")
#: Names with `OWN` or `SECOND` belong to the limited tokens. `OTHER` sorts between the two.
OWN, OTHER, SECOND = "mine-", "other-", "shop:"
PLACE = re.compile(r"@|#\w+")


class User(NamedTuple):
    role: str
    is_limited: bool = False

    @property
    def name(self):
        return f"limited-{self.role}" if self.is_limited else self.role

    @property
    def secret(self):
        return None if self.role == "public" else f"secret-of-{self.name}"

    def may(self, role, prefixes=()):
        """Returns whether the user may send a request that needs this role and has names with these prefixes."""
        return ROLES.index(self.role) >= ROLES.index(role) and not (self.is_limited and OTHER in prefixes)


USERS = [User("public"), *(User(role, is_limited) for role in ROLES[1:] for is_limited in (False, True))]
ADMIN, CLIENT = User("admin"), User("client")
LIMITED, LIMITED_ADMIN = User("client", is_limited=True), User("admin", is_limited=True)

TOKENS_SETTING = ",".join(
    f"{user.role} name={user.name} prefix={SECOND}* prefix={OWN} token={user.secret}"
    if user.is_limited
    else f"{user.role}:{user.secret}"
    for user in USERS[1:]
)


def variants(template):
    """Returns the prefixes for the places of a template: `OWN` everywhere, and then `OTHER` at each place in turn."""
    places = range(len(PLACE.findall(template)))
    return [tuple(OTHER if place == foreign else OWN for place in places) for foreign in (None, *places)]


async def filled(template, prefixes, new_id=None):
    """Returns the template with a prefix for each `@`, and the result of `new_id(word, prefix)` for each `#word`."""
    text, *rest = PLACE.split(template)
    for place, prefix, following in zip(PLACE.findall(template), prefixes, rest, strict=True):
        text += (prefix if place == "@" else await new_id(place[1:], prefix)) + following
    return text


async def redis_client_of(user, port):
    client = await RedisClient.connect(port)
    if user.secret:
        assert await client("AUTH", user.secret) == "OK"
    return client


class Site:
    """Connects to one node. Close it after the test."""

    def __init__(self, cluster, node):
        self.url = f"http://127.0.0.1:{cluster.port(node)}"
        self._node = node
        self._cluster = cluster
        self._session = aiohttp.ClientSession(self.url)
        self._redis = []
        self._streams = {}
        self._last_id = 0

    async def close(self):
        for each in (*self._redis, *self._streams.values(), self._session):
            await each.close()

    async def http(self, user, name, body=None, headers=None):
        """Calls an operation. Returns the status, and the response if it is JSON."""
        at, body = OPERATIONS.by_name[name].at, body or {}
        fields = {"json": body} if at.method == "POST" else {"params": {k: str(v) for k, v in body.items()}}
        headers = _headers(user) | (headers or {})
        async with self._session.request(at.method, at.path, headers=headers, **fields) as response:
            if response.content_type != "text/event-stream":
                await response.read()
            return response.status, await response.json() if response.content_type == "application/json" else None

    async def ask(self, user, name, /, **body):
        status, answer = await self.http(user, name, body)
        assert status == 200, answer
        return answer

    async def socket(self, user):
        """Returns the user's stream, with its greeting in the attribute `greeting`."""
        if user not in self._streams:
            socket = self._streams[user] = await self._session.ws_connect("/stream", headers=_headers(user))
            ((_, _, socket.greeting),) = await socket.receive_json()
        return self._streams[user]

    async def stream(self, user, name, body=None):
        """Calls an operation over the stream. The first event counts as a success, and ends the operation."""
        try:
            socket = await self.socket(user)
        except aiohttp.WSServerHandshakeError as error:
            return error.status, None
        self._last_id = asked = self._last_id + 2
        await socket.send_json([[asked, name, body or {}, {"credit": 1}]])
        while True:
            for number, status, answer in await socket.receive_json(timeout=10):
                if number == asked:
                    await socket.send_json([[asked + 1, "$cancel", {"of": asked}]])
                    return 200 if status == 100 else status, answer

    async def redis(self, user):
        client = await redis_client_of(user, redis_ports(self._cluster)[self._node])
        self._redis.append(client)
        return client

    async def sqs(self, user, operation, **members):
        """Returns the error code or None, and the response."""
        request = serialized(operation, self.url, **members)
        if user.secret:
            SigV4Auth(Credentials(user.role, user.secret), "sqs", "us-east-1").add_auth(request)
        async with self._session.post("/", data=request.body, headers=dict(request.headers.items())) as response:
            answer = parsed(operation, await response.read(), response.status, dict(response.headers))
        return answer.get("Error", {}).get("Code"), answer

    async def metrics(self, queue):
        async with self._session.get("/metrics", params={"queue": queue}, headers=_headers(ADMIN)) as response:
            return await response.text()

    def queue_url(self, name):
        return f"{self.url}/000000000000/{name}"

    def audit_lines_of_all(self):
        """A script is recorded at the leader, which runs it."""
        lines = [line for node in ("node1", "node2", "node3") for line in self.audit_lines(node)]
        return sorted(lines, key=lambda line: line["timestamp"])

    def audit_lines(self, node=None):
        log = self._cluster.data_dir(node or self._node).with_name("node.log.audit")
        return [json.loads(line) for line in log.read_text().splitlines()]


def _headers(user):
    return {"Authorization": f"Bearer {user.secret}"} if user.secret else {}
