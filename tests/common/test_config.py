"""Tests the defaults, parsing and validation of settings (common/settings)."""

import pytest

from mufakat_server.common.settings.config import SETTINGS, Settings, SettingsError
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.variable_names import COMMAND_VARIABLES

SECRET = "a secret of many letters"
THREE = "node1=127.0.0.1:8000,node2=Host2:8001,node3=[::1]:8002"


def test_a_node_starts_without_any_setting():
    """The default is a single-node cluster, so `mufakat serve` needs no configuration."""
    settings = load_settings({})

    assert (settings.node_id, settings.client_port, settings.peer_port) == ("node1", 8000, 18000)
    assert settings.cluster == {"node1": ("127.0.0.1", 8000)}
    assert settings.groups == ("lock", "queue", "cache")
    assert settings.data_dir == ".mufakat/node1"
    assert settings.peers == ()


def test_ports_and_peers_are_derived_from_the_cluster_setting():
    """All nodes share one `MUFAKAT_CLUSTER` value and differ only in their node id."""
    settings = load_settings({"MUFAKAT_CLUSTER": THREE, "MUFAKAT_NODE_ID": "node2", "MUFAKAT_CLUSTER_SECRET": SECRET})

    assert settings.cluster == {"node1": ("127.0.0.1", 8000), "node2": ("host2", 8001), "node3": ("::1", 8002)}
    assert (settings.client_port, settings.peer_port) == (8001, 18001)
    assert settings.peers == ("node1", "node3")


def test_a_joining_node_need_not_be_in_the_cluster_setting():
    """All pods of a StatefulSet can then use the same cluster setting, for any number of pods."""
    environ = {"MUFAKAT_CLUSTER": THREE, "MUFAKAT_CLUSTER_SECRET": SECRET}

    founder = load_settings({**environ, "MUFAKAT_NODE_ID": "node1", "MUFAKAT_JOIN_AS": "127.0.0.1:8000"})
    later = load_settings({**environ, "MUFAKAT_NODE_ID": "node4", "MUFAKAT_JOIN_AS": "host4:8003"})

    assert not founder.join and list(founder.cluster) == ["node1", "node2", "node3"]
    assert later.join and later.cluster == {**founder.cluster, "node4": ("host4", 8003)}
    assert later.client_port == 8003


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ({"CLUSTER": THREE, "JOIN_AS": "host9:8000"}, "JOIN_AS:"),
        ({"JOIN_AS": "host9:8000"}, "CLUSTER:"),
        # A forgotten variable must not leave the peer port unauthenticated.
        ({"CLUSTER": THREE}, "CLUSTER_SECRET:"),
        # One late heartbeat would cause an election.
        ({"HEARTBEAT_MS": "350"}, "ELECTION_TIMEOUT_MIN_MS:"),
        # An operator could believe that unencrypted traffic is encrypted.
        ({"TLS_CERT": "/a"}, "TLS_KEY:"),
        ({"TLS_KEY": "/a"}, "TLS_CERT:"),
        ({"PEER_TLS_CERT": "/a"}, "PEER_TLS_KEY:"),
        ({"PEER_TLS_CA": "/a"}, "PEER_TLS_CERT:"),
        # A settings file that was copied from another host must not start a second node with the same id.
        (
            {"CLUSTER": THREE, "CLUSTER_SECRET": SECRET, "LISTEN_HOST": "host2", "CLIENT_PORT": "8001"},
            "NODE_ID: is node1, but .* host2:8001, the address of node2",
        ),
    ],
)
def test_settings_that_do_not_fit_together_name_the_variable_to_change(given, error):
    with pytest.raises(SettingsError, match=f"^MUFAKAT_{error}"):
        load_settings({f"MUFAKAT_{name}": text for name, text in given.items()})


def test_overrides_win_over_variables():
    """An override may be text or a parsed value. None means that the flag was not given."""
    environ = {"MUFAKAT_HEARTBEAT_MS": "60", "MUFAKAT_LOG_LEVEL": "error", "MUFAKAT_GROUPS": "lock"}

    settings = load_settings(environ, {"heartbeat_ms": 70, "log_level": "debug", "groups": None})

    assert (settings.heartbeat_ms, settings.log_level, settings.groups) == (70, "debug", ("lock",))


def test_neither_the_repr_of_the_settings_nor_an_error_shows_a_secret():
    """Both may appear in logs and tracebacks."""
    settings = load_settings({}, {"cluster_secret": SECRET, "auth_tokens": "admin:token-of-admin"})
    with pytest.raises(SettingsError) as caught:
        load_settings({"MUFAKAT_AUTH_TOKENS": "admin:hush"})

    assert SECRET not in repr(settings)
    assert "token-of-admin" not in repr(settings)
    assert "hush" not in str(caught.value)


INVALID_VALUES = {
    "NODE_ID": ["node 1", "ñode"],
    "GROUPS": ["lock,locks", "lock,lock", ","],
    "CLUSTER": [
        "node1", "node1=127.0.0.1", "node1=127.0.0.1:http", "node1=http://a:80", "node1=a:80,node1=b:80",
        "node1=a:80,node2=a:80", "node2=127.0.0.1:8000", "node1=127.0.0.1:60000",
    ],
    "JOIN_AS": ["host"],
    "CLIENT_PORT": ["70000"],
    "REDIS_PORT": ["70000", "8000", "18000"],
    "REDIS_SITE": ["127.0.0.1:6380"],
    "SITE": ["queue", "queue=8100", "quque=127.0.0.1:8100", "queue=a:1;queue=b:2"],
    "HEARTBEAT_MS": ["fifty", "0", "1.5"],
    "LOG_LEVEL": ["loud"],
    "LOG_FORMAT": ["xml"],
    "AUTH_TOKENS": [
        "token-without-role", "root:long-enough-token", "admin:short", "admin:the-same-token,reader:the-same-token",
        "admin:change-this-too;client:and-this-as-well", "admin:change-this-too;Client:and-this-as-well",
    ],
    "ALLOWED_HOSTS": ["https://example.com"],
    "CLUSTER_SECRET": ["short"],
    "CLUSTER_SECRET_ACCEPTED": ["short"],
    "CLUSTER_ID": ["a b", "é", "x" * 61],
    "ELECTION_TIMEOUT_MAX_MS": ["400"],
    "LEADER_WAIT_MS": ["9000"],
    "VALUE_BYTES_MAX": ["2000000"],
    "HERTBEAT_MS": ["50"],
    "TLS_CERT": ["certs/node1.pem"],
    "TLS_OPTIONAL": ["true"],
}  # fmt: skip


@pytest.mark.parametrize(
    ("variable", "text"), [(f"MUFAKAT_{name}", text) for name, texts in INVALID_VALUES.items() for text in texts]
)
def test_an_invalid_value_is_rejected_with_the_variable_name(variable, text):
    with pytest.raises(SettingsError, match=variable) as caught:
        load_settings({variable: text})

    assert variable == caught.value.variable


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("mufakat_auth_tokens", "MUFAKAT_AUTH_TOKENS"),
        ("MUFAKAT-AUTH-TOKENS", "MUFAKAT_AUTH_TOKENS"),
        ("MUFKAT_AUTH_TOKENS", "MUFAKAT_AUTH_TOKENS"),
        ("MUFAKAT_NODEID", "MUFAKAT_NODE_ID"),
        ("MUFAKAT_NODE", "MUFAKAT_NODE_ID"),
        ("MUFAKAT_TOKENS", "MUFAKAT_AUTH_TOKENS"),
        ("MUFAKAT_TOPOLGY", "MUFAKAT_TOPOLOGY"),
    ],
)
def test_a_misspelt_setting_is_rejected_with_a_suggestion(written, meant):
    """A typo must not silently disable authentication."""
    with pytest.raises(SettingsError, match=f"^{written}: there is no such setting; perhaps you mean {meant}$"):
        load_settings({written: "admin:change-this-too"})


def test_empty_unrelated_and_command_line_variables_are_ignored():
    """Compose files pass unset variables as empty strings. `mufakat up` passes its own variables to its nodes."""
    others = ("RAFT_ELECTION_TIMEOUT_MAX_MS", "mufakat_version", "NODE_ID", "MUFAKAT_PORT_NODE1", *COMMAND_VARIABLES)

    assert load_settings({"MUFAKAT_HEARTBEAT_MS": "", **dict.fromkeys(others, "x")}) == load_settings({})


def test_certificate_paths_expand_the_node_placeholder():
    """All nodes can then share their settings and still use their own certificates."""
    files = {"MUFAKAT_TLS_CERT": "/c/{node}.pem", "MUFAKAT_TLS_KEY": "/c/{node}.key", "MUFAKAT_TLS_CA": "/c/ca.pem"}

    settings = load_settings({"MUFAKAT_NODE_ID": "node7", **files})

    assert ("/c/node7.pem", "/c/node7.key", "/c/ca.pem") == (settings.tls_cert, settings.tls_key, settings.tls_ca)


def test_the_settings_table_documents_every_field():
    """The docs and the command line flags are generated from this table."""
    derived = ["is_added", "exposed_host", "given"]
    assert list(Settings.__dataclass_fields__) == [*(setting.field for setting in SETTINGS), *derived]
    assert all(setting.doc.endswith(".") for setting in SETTINGS)
    assert all(setting.variable == f"MUFAKAT_{setting.field.upper()}" for setting in SETTINGS)


def test_the_site_setting_maps_groups_to_addresses():
    """`mufakat up` and the compose files pass this setting to every node."""
    settings = load_settings({"MUFAKAT_SITE": "queue=127.0.0.1:8100, queue2:8101; cache=[::1]:8200;"})

    assert settings.site == {"queue": ("127.0.0.1:8100", "queue2:8101"), "cache": ("[::1]:8200",)}


def test_a_node_without_the_cache_opens_no_redis_port():
    """All nodes can then share their settings, and no node opens a port that it cannot serve."""
    environ = {"MUFAKAT_REDIS_PORT": "6380", "MUFAKAT_REDIS_SITE": "cache1=127.0.0.1:6380,cache2=[::1]:6381"}

    cache, lock = (load_settings({**environ, "MUFAKAT_GROUPS": group}) for group in ("lock,cache", "lock"))

    assert (6380, 0) == (cache.redis_port, lock.redis_port)
    assert {"cache1": ("127.0.0.1", 6380), "cache2": ("::1", 6381)} == cache.redis_site


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, (600, 800, 5_000)),
        ({"MIN": 600}, (600, 800, 0)),
        ({"MAX": 500}, (400, 500, 0)),
        ({"MAX": 2_000, "LIMIT": 9_000}, (400, 2_000, 9_000)),
    ],
)
def test_explicit_election_timeouts_are_fixed_unless_a_limit_is_given(given, expected):
    settings = load_settings({f"MUFAKAT_ELECTION_TIMEOUT_{name}_MS": str(value) for name, value in given.items()})

    assert tuple(getattr(settings, f"election_timeout_{name}_ms") for name in ("min", "max", "limit")) == expected


@pytest.mark.parametrize(
    ("variables", "short_ms"),
    [
        ({}, 220),
        ({"MUFAKAT_HEARTBEAT_MS": "5"}, 100),
        ({"MUFAKAT_HEARTBEAT_MS": "100"}, 420),
        ({"MUFAKAT_HEARTBEAT_MS": "250"}, 0),
        ({"MUFAKAT_CACHE_LEASE_MS": "600"}, 0),
        ({"MUFAKAT_CACHE_LEASE_MS": ""}, 220),
    ],
    ids=str,
)
def test_short_leases_follow_the_heartbeat_unless_the_duration_is_set(variables, short_ms):
    settings = load_settings(variables)

    assert (settings.cache_short_lease_ms, settings.cache_lease_ms) == (short_ms, 600)


def test_second_cluster_secret_is_read_under_its_compose_name_and_is_not_shown():
    settings = load_settings({"_MUFAKAT_CLUSTER_SECRET_ACCEPTED": SECRET})

    assert settings.cluster_secret_accepted == SECRET and SECRET not in repr(settings)
