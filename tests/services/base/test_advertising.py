"""Tests which addresses and which cluster id a node reports to clients in different places."""

import sys
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from mufakat_server.common import hosts
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.raft.admission.shared_cluster_id import share_cluster_id
from mufakat_server.services.base.api.advertising import internal_site, redis_address_for, site_for
from mufakat_server.services.protocols.http.client_addresses import AUTHORITY_HEADER, authority_of
from tests.services.protocols.http.stream.toys import toy_node

INTERNAL = "cache=cache1:8200;queue=queue1:8100"


def compose_node(publish="127.0.0.1"):
    """Returns the settings of the container cache1, whose ports are published with an offset of 1000."""
    return load_settings(
        {
            "MUFAKAT_NODE_ID": "cache1",
            "MUFAKAT_GROUPS": "cache",
            "MUFAKAT_CLUSTER": "cache1=cache1:8200",
            "MUFAKAT_SITE": f"cache={publish}:9200;queue={publish}:9100",
            "_MUFAKAT_SITE_INTERNAL": INTERNAL,
            "MUFAKAT_REDIS_PORT": "6380",
            "MUFAKAT_REDIS_SITE": f"cache1={publish}:7380",
        }
    )


@pytest.fixture
def routes(tmp_path, monkeypatch):
    """Gives this process the routing table of a container in 172.18.0.0/16."""

    def row(*addresses):
        network, gateway, mask = (int.from_bytes(IPv4Address(each).packed, sys.byteorder) for each in addresses)
        return f"eth0\t{network:08X}\t{gateway:08X}\t0001\t0\t0\t0\t{mask:08X}\t0\t0\t0\n"

    table = row("0.0.0.0", "172.18.0.1", "0.0.0.0") + row("172.18.0.0", "0.0.0.0", "255.255.0.0")
    (tmp_path / "route").write_text(f"Iface\tDestination\tGateway\n{table}")
    monkeypatch.setattr(hosts, "ROUTES", tmp_path / "route")


@pytest.mark.parametrize(
    ("publish", "used", "host"),
    [
        ("127.0.0.1", "127.0.0.1:9200", "127.0.0.1"),
        ("127.0.0.1", "localhost:9200", "127.0.0.1"),
        ("127.0.0.1", "host.docker.internal:9200", "host.docker.internal"),
        ("127.0.0.1", "proxy.example.org", "127.0.0.1"),
        ("127.0.0.1", "proxy.example.org:8080", "127.0.0.1"),
        ("0.0.0.0", "", "127.0.0.1"),
        ("0.0.0.0", "localhost:9200", "127.0.0.1"),
        ("0.0.0.0", "192.0.2.5:9200", "192.0.2.5"),
        ("0.0.0.0", "Desk.example.org:9203", "desk.example.org"),
        ("[::]", "[2001:db8::5]:9200", "[2001:db8::5]"),
        ("0.0.0.0", "a; script-src *:9200", "127.0.0.1"),
        ("0.0.0.0", "[fe80::1%a b]:9200", "127.0.0.1"),
        ("192.0.2.5", "desk.example.org:9200", "192.0.2.5"),
    ],
)
def test_client_outside_gets_the_published_ports_on_the_host_that_it_has_used(publish, used, host):
    settings = compose_node(publish)

    assert site_for(settings, used) == {"cache": (f"{host}:9200",), "queue": (f"{host}:9100",)}
    assert redis_address_for(settings, used) == f"{host}:7380"


@pytest.mark.parametrize("publish", ["127.0.0.1", "0.0.0.0", "192.0.2.5"])
def test_client_in_the_container_network_gets_the_names_of_the_containers(publish):
    settings = compose_node(publish)

    internal = {"cache": ("cache1:8200",), "queue": ("queue1:8100",)}
    assert site_for(settings, "cache1:8200") == internal_site(settings) == internal
    assert redis_address_for(settings, "cache1:8200") == "cache1:6380"


@pytest.mark.parametrize("site", ["lock=127.0.0.1:8000,127.0.0.2:8000", "lock=10.0.0.1:8000,10.0.0.1:8001", "lock="])
def test_addresses_of_other_deployments_are_not_changed(site):
    settings = load_settings({"MUFAKAT_GROUPS": "lock", "MUFAKAT_SITE": site})

    assert site_for(settings, "127.0.0.2:8000") == settings.site


@pytest.mark.parametrize(
    ("peer", "own", "used", "found"),
    [
        pytest.param("127.0.0.1", "127.0.0.1", "localhost:8200", "cache1:8200", id="compose exec"),
        pytest.param("172.18.0.9", "172.18.0.5", "172.18.0.5:8200", "cache1:8200", id="container, by IP address"),
        pytest.param("172.18.0.9", "172.18.0.5", "alias:8200", "cache1:8200", id="container, by an alias"),
        pytest.param("192.0.2.9", "172.18.0.5", "192.0.2.5:8200", "192.0.2.5:8200", id="another machine"),
        pytest.param("172.18.0.1", "172.18.0.5", "172.18.0.5:8200", "", id="host, by the container's address"),
        pytest.param("172.18.0.1", "172.18.0.5", "127.0.0.1:9200", "127.0.0.1:9200", id="host"),
        pytest.param("172.18.0.9", "172.18.0.5", "127.0.0.1:80", "127.0.0.1:80", id="proxy in a container"),
    ],
)
def test_ip_address_of_the_container_is_not_taken_for_the_host(routes, peer, own, used, found):
    transport = SimpleNamespace(get_extra_info={"peername": (peer, 1), "sockname": (own, 8200)}.get)

    assert authority_of({"Host": used}, transport, compose_node()) == found
    assert authority_of({"Host": used, AUTHORITY_HEADER: "a:1"}, transport, compose_node()) == "a:1"


@pytest.mark.parametrize(
    ("peer", "expected"),
    [("172.18.0.9", True), ("172.18.0.1", False), ("172.18.0.5", False), ("192.168.65.1", False), ("::1", False)],
)
def test_forwarded_connections_do_not_count_as_neighbours(routes, peer, expected):
    assert hosts.is_neighbour(peer, "172.18.0.5") is expected


async def test_greeting_error_and_page_policy_name_the_same_host():
    async with toy_node(site="lock=0.0.0.0:8000;queue=0.0.0.0:8100") as node:
        headers = {"Host": "192.0.2.5:8000"}
        socket = await node.client.ws_connect("/stream", headers=headers)
        ((_, _, greeting),) = await socket.receive_json()
        page = await node.client.get("/", headers=headers)
        sqs = await node.client.post("/", json={}, headers={**headers, "X-Amz-Target": "AmazonSQS.ListQueues"})

        assert greeting["site"] == {"lock": ["192.0.2.5:8000"], "queue": ["192.0.2.5:8100"]}
        assert "'self' ws://192.0.2.5:8000 ws://192.0.2.5:8100;" in page.headers["Content-Security-Policy"]
        assert "use 192.0.2.5:8100." in await sqs.text()


def test_nodes_that_start_together_share_one_new_id(tmp_path):
    with ThreadPoolExecutor(9) as pool:
        (id,) = {*pool.map(share_cluster_id, [tmp_path / "id"] * 9, [""] * 9)}

    assert id == share_cluster_id(tmp_path / "id", "") != share_cluster_id(tmp_path / "other", "")
    assert sorted(each.name for each in tmp_path.iterdir()) == ["id", "other"]


def test_id_of_existing_data_replaces_the_shared_id(tmp_path):
    share_cluster_id(tmp_path / "id", "")

    assert share_cluster_id(tmp_path / "id", "stored") == share_cluster_id(tmp_path / "id", "") == "stored"


@pytest.mark.parametrize("content", [None, b"", b"no id!", b"\xff"])
def test_unusable_file_gives_no_id(tmp_path, content):
    path = tmp_path / "missing" / "id" if content is None else tmp_path / "id"
    if content is not None:
        path.write_bytes(content)

    assert share_cluster_id(path, "") == ""
