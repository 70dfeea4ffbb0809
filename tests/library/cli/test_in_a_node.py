"""Tests which cluster, token and advice a command uses if it has the settings of a node."""

import pytest

from mufakat_cli.advice import advice
from mufakat_cli.connection import Cluster, ConnectionInfo

LISTED = ("http://a.peers:8000", "http://b.peers:8000")


@pytest.fixture(autouse=True)
def settings(monkeypatch, tmp_path):
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path))
    monkeypatch.setenv("MUFAKAT_CLUSTER", "a=a.peers:8000,b=b.peers:8000")
    monkeypatch.setenv("MUFAKAT_ALLOWED_HOSTS", "service")
    monkeypatch.setenv("MUFAKAT_AUTH_TOKENS", "reader:token-of-a-reader,admin:token-of-the-admin")


@pytest.mark.parametrize(
    ("given", "addresses", "token"),
    [
        ((), LISTED, "token-of-the-admin"),
        (("localhost:8000,service:8000",), ("http://localhost:8000", "http://service:8000"), "token-of-the-admin"),
        (("http://elsewhere:8000/",), ("http://elsewhere:8000",), None),
        (("localhost:8000", "elsewhere:8000"), ("http://localhost:8000", "http://elsewhere:8000"), None),
    ],
)
def test_admin_token_goes_only_to_the_nodes_own_cluster(given, addresses, token):
    assert Cluster(given, None).connection_info == ConnectionInfo(addresses, token)


def test_given_token_has_priority_and_tls_follows_the_settings(monkeypatch):
    monkeypatch.setenv("MUFAKAT_TLS_CERT", "/certs/a.pem")

    assert Cluster(("localhost:8000",), "mine").connection_info == ConnectionInfo(("https://localhost:8000",), "mine")


@pytest.mark.parametrize(("node", "pod"), [("b", "b"), ("", "a")])
def test_advice_in_a_pod_and_in_a_job_uses_kubectl(monkeypatch, node, pod):
    monkeypatch.setenv("_MUFAKAT_CALLER", "kubectl -n apps")
    monkeypatch.setenv("MUFAKAT_NODE_ID", node)

    assert advice("`mufakat logs c`, `mufakat member remove c`") == (
        f"`kubectl -n apps logs c`, `kubectl -n apps exec {pod} -- mufakat member remove c`"
    )


def test_added_node_asks_itself(monkeypatch):
    monkeypatch.setenv("MUFAKAT_JOIN_AS", "c.peers:8000")

    assert Cluster((), None).connection_info == ConnectionInfo(("http://c.peers:8000",), "token-of-the-admin")
