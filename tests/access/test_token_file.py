"""Changes the token file of a running node, and watches its clients on every protocol."""

import asyncio
import json
from dataclasses import replace

import aiohttp
import pytest
from structlog.testing import capture_logs

from mufakat_server.common.settings.config import SettingsError
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.token_file import FILE_BYTES_MAX
from mufakat_server.services.app import create_app, serve
from mufakat_server.services.base.node import token_watch
from mufakat_server.services.base.node.environment import SYSTEM
from mufakat_server.services.protocols.http.routes import CONTEXT
from tests.access.tools import ADMIN, CLIENT, LIMITED, OTHER, OWN, Site, User
from tests.cluster.tools import free_node_port
from tests.helpers import eventually
from tests.services.protocols.redis.tools import RedisClient

pytestmark = pytest.mark.long

READER = User("reader")
FIRST = f"client:{CLIENT.secret}\nreader:{READER.secret}\n"
REVOKED = f"reader:{READER.secret}\n"
CHANGES = {
    "revoked": REVOKED,
    "revoked in an invalid file": f"cleint:{LIMITED.secret}\n{REVOKED}",
    "lower role": f"{REVOKED}reader:{CLIENT.secret}\n",
    "new prefix": f"{REVOKED}client prefix={OWN} token={CLIENT.secret}\n",
}


class Node(Site):
    """One node in this process. `ADMIN` is in its settings, and the other tokens are in its token file."""

    def __init__(self, folder):
        self.file, self._port = folder / "tokens", free_node_port()
        super().__init__(self, "node1")
        self.file.write_text(FIRST)
        # This port belongs to the same free range. An outgoing connection could take an ephemeral one.
        redis_port = self._port - 8_001 + 6_380
        values = {"data_dir": str(folder / "data"), "client_port": self._port, "redis_port": redis_port}
        values |= {"heartbeat_ms": 10, "election_timeout_min_ms": 50, "election_timeout_max_ms": 100}
        tokens = {"auth_tokens": f"admin:{ADMIN.secret}", "auth_tokens_file": str(self.file)}
        self.settings = load_settings({}, values | tokens | {"audit_file": str(folder / "audit.log")})
        self.context = None

    def port(self, node):
        return self._port

    async def redis(self, user):
        self._redis.append(client := await RedisClient.connect(self.settings.redis_port))
        assert await client("AUTH", user.secret) == "OK"
        return client

    def replace_file(self, text):
        """The node reads the file very often here, so it could apply the empty file that `write_text` begins with."""
        new = self.file.with_suffix(".new")
        new.write_text(text)
        new.replace(self.file)

    async def write(self, text):
        before = list(self.context.tokens)
        self.replace_file(text)
        await eventually(lambda: list(self.context.tokens) != before)

    async def status_of(self, user, key="key"):
        return (await self.http(user, "cache.read", {"key": key}))[0]

    async def until(self, name, body, condition):
        async with asyncio.timeout(10):
            while not condition(await self.ask(ADMIN, name, **body)):
                pass


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(token_watch, "CHECK_SECONDS", 0.01)
    node, stop, serving = Node(tmp_path), asyncio.Event(), asyncio.Event()
    hooks = {"on_made": lambda context: setattr(node, "context", context), "on_serving": serving.set}
    running = asyncio.create_task(serve(node.settings, SYSTEM, stop, **hooks))
    await eventually(lambda: serving.is_set() or running.done())
    assert not running.done(), running.result()
    await node.until("node.status", {}, lambda status: not status["not_ready"])
    yield node
    await node.close()
    stop.set()
    assert await running is None


async def test_added_token_works_on_every_protocol_within_its_prefix(node):
    assert await node.status_of(LIMITED) == 401

    await node.write(f"{FIRST}client prefix={OWN} token={LIMITED.secret}\n")

    assert [await node.status_of(LIMITED, key) for key in (OWN, OTHER)] == [200, 403]
    assert [(await node.stream(LIMITED, "cache.read", {"key": key}))[0] for key in (OWN, OTHER)] == [200, 403]
    assert (await node.sqs(LIMITED, "ListQueues"))[0] is None
    assert (await (await node.redis(LIMITED))("GET", OTHER)).startswith("NOPERM")


@pytest.mark.parametrize("change", CHANGES)
async def test_revoking_or_narrowing_ends_waiting_requests_on_every_protocol(node, change):
    await node.ask(ADMIN, "lock.acquire", key="lock", client_id="holder")
    await node.sqs(ADMIN, "CreateQueue", QueueName="jobs")
    blocked, subscribed, bystander = await node.redis(CLIENT), await node.redis(CLIENT), await node.redis(READER)
    await subscribed("SUBSCRIBE", "news")
    stream, other_stream = await node.socket(CLIENT), await node.socket(READER)
    await stream.send_json([[1, "lock.acquire", {"key": "lock", "client_id": "stream", "wait": 60}, {}]])
    events = await node._session.get("/cache/watch?prefix=", headers={"Authorization": f"Bearer {CLIENT.secret}"})
    waiting = asyncio.gather(
        blocked.together(("BLPOP", "list", 0), ("SET", "late", 1)),
        subscribed.heard(),
        events.read(),
        node.http(CLIENT, "lock.acquire", {"key": "lock", "client_id": "http", "wait": 60}),
        node.sqs(CLIENT, "ReceiveMessage", QueueUrl=node.queue_url("jobs"), WaitTimeSeconds=20),
        return_exceptions=True,
    )
    await node.until("lock.status", {"key": "lock"}, lambda lock: lock["queue_length"] == 2)
    await node.until("admin.connections", {"contains": "sqs client"}, lambda found: found["count"] == 1)

    await node.write(CHANGES[change])

    for result in await asyncio.wait_for(waiting, 10):
        assert isinstance(result, asyncio.IncompleteReadError | ConnectionError | aiohttp.ClientError), result
    assert (await stream.receive(10)).type in (aiohttp.WSMsgType.CLOSED, aiohttp.WSMsgType.ERROR)
    await node.until("lock.status", {"key": "lock"}, lambda lock: lock["queue_length"] == 0)
    await (await node.redis(ADMIN))("RPUSH", "list", "kept")
    assert await bystander.together(("LLEN", "list"), ("GET", "late")) == [1, None]
    assert (await node.stream(READER, "cache.read", {"key": "key"}))[0] == 200 and not other_stream.closed
    assert (await node.http(CLIENT, "cache.put", {"key": "k", "val": 1}))[0] == (401 if "revoked" in change else 403)


async def test_token_that_is_revoked_while_its_body_arrives_gets_no_access(node):
    """The connection is not closed here, so only the check after the body protects the node."""
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port("node1"))
    body = json.dumps({"key": "key", "val": 1}).encode()
    head = f"POST /cache/put HTTP/1.0\r\nAuthorization: Bearer {CLIENT.secret}\r\nContent-Length: {len(body)}\r\n"
    writer.write(f"{head}Content-Type: application/json\r\n\r\n".encode())
    await node.until("admin.connections", {"contains": "http client"}, lambda found: found["count"] == 1)

    node.context.tokens.replace(())
    writer.write(body)

    assert (await reader.readline()).split()[1] == b"401"
    writer.close()


async def test_renamed_token_keeps_its_connections(node):
    client = await node.redis(CLIENT)

    await node.write(f"client name=shop token={CLIENT.secret}\n")

    assert await client("PING") == "PONG"


async def test_revoking_a_token_without_a_name_renames_the_connections_of_the_next_one(node):
    line = f"admin prefix={OWN} token={LIMITED.secret}\n"
    await node.write(f"admin:{CLIENT.secret}\n{line}")
    older = await node.redis(LIMITED)
    await node.socket(LIMITED)
    assert await older("ACL", "WHOAMI") == b"admin-3"

    with capture_logs() as logs:
        await node.write(line)
        await eventually(lambda: any("renamed" in each for each in logs))

    assert [(each["revoked"], each["renamed"]) for each in logs if "renamed" in each] == [
        (["admin-2"], ["admin-3 -> admin-2"])
    ]
    assert (await node.ask(ADMIN, "admin.connections", contains="admin-2"))["count"] == 2
    newer = await node.redis(LIMITED)
    assert await newer("CLIENT", "TRACKING", "ON", "REDIRECT", await older("CLIENT", "ID")) == "OK"
    assert await newer("CLIENT", "KILL", "USER", "admin-2") == 1


#: The text of a file, and the statuses of `CLIENT` and `READER` with it. None of these files adds `LIMITED`.
UNUSABLE = {
    "missing": (None, [200, 200]),
    "typo in a new line": (f"{FIRST}client:{LIMITED.secret}\n{OTHER}\n", [200, 200]),
    "typo and a deleted line": (f"{REVOKED}client:{LIMITED.secret}\n{OTHER}\n", [401, 200]),
    "typo and a changed role": (f"{REVOKED}admin:{CLIENT.secret}\n{OTHER}\n", [401, 200]),
    "cut": (FIRST[:-3], [200, 401]),
    "too large": (f"{REVOKED}client:{LIMITED.secret}\n{'#' * FILE_BYTES_MAX}\n", [401, 200]),
}


@pytest.mark.parametrize(("text", "statuses"), UNUSABLE.values(), ids=list(UNUSABLE))
async def test_unusable_file_only_revokes_and_is_reported_until_it_is_repaired(node, text, statuses):
    with capture_logs() as logs:
        node.file.unlink() if text is None else node.replace_file(text)
        await eventually(lambda: any("problem" in each for each in logs))

    users = CLIENT, READER, ADMIN, LIMITED, User("public")
    assert [await node.status_of(user) for user in users] == [*statuses, 200, 401, 401]
    assert "\nmufakat_token_file_valid 0" in await node.metrics("jobs")
    status = await node.ask(ADMIN, "node.status")
    (logged,) = [each for each in logs if "problem" in each]
    assert (logged["log_level"], len(logged.get("revoked", ()))) == ("error", statuses.count(401))
    problem = status["token_file_problem"]
    assert logged["problem"] in problem and problem in status["warnings"][0] and "secret-of" not in problem

    node.replace_file(FIRST)
    await eventually(lambda: not node.context.token_file_problem)
    assert "\nmufakat_token_file_valid 1" in await node.metrics("jobs")
    assert [await node.status_of(user) for user in (CLIENT, READER)] == [200, 200]


async def test_cut_file_after_an_empty_one_adds_no_token(node):
    """The cut leaves a valid entry without its prefix."""
    entry = f"client token={LIMITED.secret}"
    await node.write(f"{entry} prefix={OWN}\n")
    await node.write("")

    node.replace_file(entry)
    await eventually(lambda: node.context.token_file_problem)

    assert await node.status_of(LIMITED) == 401


@pytest.mark.parametrize("text", ["", "# nobody\n", "typo\n"], ids=repr)
async def test_node_without_any_token_left_stays_closed(node, text):
    node.context.settings = replace(node.settings, auth_tokens=())

    await node.write(text)

    assert [await node.status_of(user) for user in (ADMIN, CLIENT, User("public"))] == [401, 401, 401]
    assert (await node.sqs(User("public"), "ListQueues"))[0] is not None
    client = await RedisClient.connect(node.settings.redis_port)
    assert (await client("GET", "key")).startswith("NOAUTH")
    await client.close()


async def test_switch_of_a_symbolic_link_as_in_a_kubernetes_secret_is_noticed(node, tmp_path):
    for version, text, status in (("..1", REVOKED, 401), ("..2", FIRST, 200)):
        (tmp_path / version).mkdir()
        (tmp_path / version / "tokens").write_text(text.rstrip())
        (tmp_path / "..new").symlink_to(version)
        (tmp_path / "..new").replace(tmp_path / "..data")
        if not node.file.is_symlink():
            node.file.unlink()
            node.file.symlink_to("..data/tokens")

        await eventually(lambda status=status: bool(node.context.tokens.find(CLIENT.secret)) == (status == 200))
        assert await node.status_of(CLIENT) == status


@pytest.mark.parametrize("text", [None, "client:short\n"])
def test_node_does_not_start_with_an_unusable_file(tmp_path, text):
    if text is not None:
        (tmp_path / "tokens").write_text(text)

    with pytest.raises(SettingsError, match="MUFAKAT_AUTH_TOKENS_FILE"):
        create_app(load_settings({"MUFAKAT_AUTH_TOKENS_FILE": str(tmp_path / "tokens")}))


async def test_node_that_starts_with_an_empty_file_is_closed(tmp_path):
    (tmp_path / "tokens").touch()

    tokens = create_app(load_settings({"MUFAKAT_AUTH_TOKENS_FILE": str(tmp_path / "tokens")}))[CONTEXT].tokens

    assert (tokens.are_required, list(tokens)) == (True, [])
