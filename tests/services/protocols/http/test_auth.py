"""Tests access tokens, roles and the Host and Origin checks (services/protocols/http/guard.py) through a real
server."""

import pytest
from aiohttp import web

from mufakat_server.common.net.json_bodies import json_response
from mufakat_server.common.net.middleware import request_middleware
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.tokens import Tokens
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.api.errors import from_raft, refused
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.guard import Guard
from tests.helpers import serving

TOKENS = "reader:token-of-reader,client:token-of-client,admin:token-of-admin"
CLUSTER = "node1=10.0.0.1:8000,node2=db.internal:8001"
GET_VALUE, ACQUIRE = ("GET", "/cache/read"), ("POST", "/lock/acquire")


async def ok(request):
    return json_response({"ok": True})


def make_app(added=(), **overrides) -> web.Application:
    settings = load_settings({}, {"cluster": CLUSTER, "cluster_secret": "sixteen letters!", **overrides})
    middleware = request_middleware(
        Metrics(),
        guard=Guard(settings, Tokens(settings.auth_tokens), OPERATIONS, node_addresses=lambda: added),
        translate=from_raft,
        unknown_path=lambda _: refused("no_such_route"),
    )
    app = web.Application(middlewares=[middleware])
    app.router.add_get("/health", ok)
    app.router.add_get("/status", ok)
    app.router.add_get("/cache/read", ok)
    for path in ("/cache/get", "/lock/acquire", "/lock/force_release", "/admin/members"):
        app.router.add_post(path, ok)
    return app


@pytest.fixture
async def open_client():
    async with serving(make_app(allowed_hosts="LB.example.com")) as client:
        yield client


@pytest.fixture
async def closed_client():
    async with serving(make_app(auth_tokens=TOKENS)) as client:
        yield client


@pytest.mark.parametrize(
    ("method", "path", "least"),
    [
        ("GET", "/health", None),
        ("GET", "/status", "reader"),
        ("HEAD", "/status", "reader"),
        ("GET", "/cache/read", "reader"),
        ("POST", "/cache/get", "reader"),
        ("POST", "/lock/acquire", "client"),
        ("POST", "/lock/force_release", "admin"),
        ("POST", "/admin/members", "admin"),
    ],
)
async def test_each_route_requires_its_minimum_role(closed_client, method, path, least):
    """The status is 401 without a token, 403 with an insufficient role, and 200 otherwise."""
    roles = [None, "reader", "client", "admin"]

    statuses = []
    for role in roles:
        headers = {"Authorization": f"Bearer token-of-{role}"} if role else {}
        statuses.append((await closed_client.request(method, path, headers=headers)).status)

    enough = roles.index(least)
    assert statuses == [200 if at >= enough else 401 if at == 0 else 403 for at in range(len(roles))]


@pytest.mark.parametrize(
    "authorization",
    ["", "Bearer", "Bearer ", "Bearer token-of-nobody", "Basic token-of-admin", "token-of-admin", "Bearer tokén"],
)
async def test_a_missing_or_wrong_token_returns_401(closed_client, authorization):
    """The response names the required header, but does not reveal which part was wrong."""
    response = await closed_client.get("/status", headers={"Authorization": authorization})

    answer = await response.json()
    assert (response.status, answer["reason"]) == (401, "unauthenticated")
    assert response.headers["WWW-Authenticate"].startswith("Bearer")
    assert "Authorization: Bearer" in answer["detail"]


async def test_an_insufficient_role_returns_403_and_names_the_required_role(closed_client, open_client):
    """A node without configured tokens accepts the same request without authentication."""
    response = await closed_client.post("/lock/force_release", headers={"Authorization": "bearer token-of-client"})

    answer = await response.json()
    assert (response.status, answer["reason"]) == (403, "forbidden")
    assert "`admin`" in answer["detail"]
    assert (await open_client.post("/lock/force_release")).status == 200


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("GET", "/nowhere", 401), ("GET", "/lock/acquire", 401), ("OPTIONS", "/", 200), ("OPTIONS", "/health", 401)],
)
async def test_unknown_routes_also_require_a_token(closed_client, method, path, status):
    """Otherwise the hints for mistyped paths would reveal the routes. `OPTIONS /` is open for load balancers."""
    assert (await closed_client.request(method, path)).status == status


TRUSTED = [
    *({"Host": host} for host in (
        "localhost", "LOCALHOST:8000", "app.localhost:1", "127.0.0.1:8000", "[::1]:8000", "192.168.7.9:8000",
        "host.docker.internal:8001", "host.containers.internal",
        "node2:8001", "10.0.0.1", "db.internal", "db.internal.:8001", "lb.example.com:443",
    )),
    {"Origin": "https://node2", "Host": "node1:8000"},
    {"Origin": "http://10.0.0.1:8000", "Host": "db.internal:8001"},
    {"Origin": "http://host.docker.internal:8001", "Host": "host.docker.internal:8001"},
    {"Origin": "http://192.168.7.9:8000", "Host": "192.168.7.9:8001"},
    *({"Sec-Fetch-Site": site} for site in ("same-origin", "same-site", "none")),
]  # fmt: skip


async def test_trusted_hosts_and_origins_are_accepted(open_client):
    """Trusted hosts are loopback names, IP literals, the cluster's node ids and hosts, and `allowed_hosts`. A page
    that was served by a cluster node may call any node."""
    for headers in TRUSTED:
        statuses = [(await open_client.request(*each, headers=headers)).status for each in (GET_VALUE, ACQUIRE)]

        assert statuses == [200, 200], headers


@pytest.mark.parametrize(
    ("asked", "header", "values", "named"),
    [
        (
            ("GET", "/health"),
            "Host",
            (
                "evil.example",
                "evil.example:8000",
                "localhost.evil.example",
                "node3:8000",
                "xlocalhost",
                "[bad",
                "127.1.x",
            ),
            "MUFAKAT_ALLOWED_HOSTS",
        ),
        (
            ACQUIRE,
            "Origin",
            (
                "http://evil.example",
                "https://localhost.evil.example",
                "null",
                "http://203.0.113.9",
                "http://[bad",
                "",
                "file://",
            ),
            "",
        ),
        *(
            (("GET", path), "Sec-Fetch-Site", ("cross-site",), "Sec-Fetch-Site")
            for path in ("/cache/read", "/status", "/health", "/nowhere")
        ),
    ],
)
async def test_untrusted_hosts_and_origins_are_rejected(open_client, asked, header, values, named):
    """Another website must not reach the node through a visitor's browser. The cases include DNS rebinding and
    `<img src="http://localhost:8001/cache/read?...">`, which sends no Origin."""
    for value in values:
        response = await open_client.request(*asked, headers={"Host": "localhost", header: value})

        answer = await response.json()
        assert (response.status, answer["reason"]) == (403, "forbidden"), value
        assert named in answer["detail"]


#: As with Docker's published ports, the advertised addresses differ from those in `CLUSTER`.
PUBLISHED = {"site": "lock=127.0.0.1:9000,127.0.0.1:9001;queue=[::1]:9100", "added": ["127.0.0.1:9003"]}
#: The `Origin`, the `Host`, and whether a node without tokens accepts them.
LOCAL_PAGES = [
    # A forwarded port or a proxy.
    ("http://localhost:3000", "localhost:3000", True),
    ("http://[::1]:3000", "[::1]:3000", True),
    ("http://localhost", "LOCALHOST", True),
    ("https://localhost", "localhost", True),
    ("https://localhost", "localhost:443", True),
    # The page of another node.
    ("http://127.0.0.1:9000", "127.0.0.1:9001", True),
    ("http://localhost:9000", "127.0.0.1:9001", True),
    ("http://host.docker.internal:9000", "host.docker.internal:9001", True),
    ("http://[::1]:9100", "127.0.0.1:9001", True),
    ("http://localhost:9003", "127.0.0.1:9001", True),
    # A listed name.
    ("http://listed.localhost:3000", "127.0.0.1:9000", True),
    # The page of another program.
    *((f"http://{name}:3000", f"{name}:9000", False) for name in (
        "localhost", "127.0.0.1", "127.0.0.2", "[::1]", "app.localhost", "0.0.0.0", "host.docker.internal",
    )),
    ("http://localhost", "localhost:9000", False),
    ("http://localhost:3000", "localhost", False),
    ("http://127.0.0.2:9000", "127.0.0.1:9000", False),
    ("http://[::1]:9000", "127.0.0.1:9000", False),
    ("http://localhost:8000", "localhost:9000", False),
]  # fmt: skip


@pytest.mark.parametrize("tokens", [{}, {"auth_tokens": TOKENS}], ids=["without tokens", "with tokens"])
async def test_page_on_another_local_port_needs_tokens_or_a_listed_name(tokens):
    app = make_app(allowed_hosts="Listed.localhost", listen_host="0.0.0.0", **PUBLISHED, **tokens)
    async with serving(app) as client:
        for origin, host, is_accepted in LOCAL_PAGES:
            headers = {"Origin": origin, "Host": host, "Authorization": "Bearer token-of-client"}
            asked = (GET_VALUE, ACQUIRE, ("OPTIONS", "/lock/acquire"), ("OPTIONS", "/"))

            statuses = {(await client.request(*each, headers=headers)).status for each in asked}

            assert statuses == {200 if is_accepted or tokens else 403}, (origin, host)


async def test_page_on_port_80_cannot_use_a_proxy_on_port_443(open_client):
    """Neither header has a port then."""
    for origin, status in (("https://localhost", 200), ("http://localhost", 403)):
        headers = {"Origin": origin, "Host": "localhost", "X-Forwarded-Proto": "https"}

        assert (await open_client.request(*ACQUIRE, headers=headers)).status == status


def test_operations_with_a_non_default_role_are_listed_here():
    """This list makes every role change visible, so that no operation becomes public by accident."""
    of_queues = {f"/queue/{each}" for each in ("redrive", "purge", "delete", "move", "cancel_move")}
    forced = {"/lock/force_release", "/cache/set_eviction", *of_queues}
    reading = {each.name for each in OPERATIONS if each.at.method == "POST" and each.right == "reader"}

    assert OPERATIONS.paths("public") == {"/health", "/livez", "/readyz"}
    assert {path for path in OPERATIONS.paths("admin") if not path.startswith("/admin/")} == forced
    assert {each.right for each in OPERATIONS if each.at.path.startswith("/admin/")} == {"admin"}
    assert reading == {"lock.validate", "cache.get", "cache.mget", "lock.history", "queue.history", "cache.history"}
