"""Tests that the manifests in docker/kubernetes are valid and give the nodes the correct settings."""

import re

import kubernetes_validate
import pytest
import yaml

from docker.monitoring import kubernetes
from docker.monitoring.grafana import files
from docker.monitoring.server import FOLDER
from mufakat_cli.version import RELEASE
from mufakat_server.services.base.api.advertising import redis_address_for
from tests.cluster.tools import ROOT
from tests.deployment.manifests import (
    KUBERNETES,
    OWN,
    OWN_ASLEEP,
    OWN_WATCHING,
    VERSIONS,
    awaited_pods,
    of_kind,
    rendered,
    settings_of,
)

pytestmark = pytest.mark.long

OVERLAYS = {"combined": {"mufakat"}, "separated": {"mufakat-lock", "mufakat-queue", "mufakat-cache"}}

overlays = pytest.mark.parametrize("overlay", OVERLAYS)


@overlays
@pytest.mark.parametrize("version", VERSIONS)
def test_manifests_are_valid_for_kubernetes(overlay, version):
    for manifest in rendered(overlay):
        kubernetes_validate.validate(manifest, version, strict=True)


@overlays
def test_pod_knows_its_id_and_the_founding_members(overlay):
    """The first three pods create the cluster. All further pods join it."""
    manifests = rendered(overlay)

    assert of_kind(manifests, "StatefulSet").keys() == OVERLAYS[overlay]
    for name, pods in of_kind(manifests, "StatefulSet").items():
        for number in range(5):
            settings = settings_of(manifests, name, number)
            domain = f"{pods['spec']['serviceName']}.apps.svc"
            members = {0, 1, 2, number}
            assert settings.cluster == {
                f"{name}-{each}": (f"{name}-{each}.{domain}", 8000) for each in sorted(members)
            }
            assert settings.node_id == f"{name}-{number}"
            assert settings.join == (number > 2)


@pytest.mark.parametrize(
    ("overlay", "name", "count"), [("combined", "mufakat", 4), ("separated", "mufakat-queue", 5)]
)
def test_new_group_needs_every_pod_and_scaling_restarts_none(overlay, name, count):
    own = f"resources: [../{overlay}]\nnamePrefix: a-\n"
    three, more = rendered("three", own), rendered("more", f"{own}replicas: [{{name: {name}, count: {count}}}]")

    for each, pods in of_kind(more, "StatefulSet").items():
        assert pods["spec"]["template"] == of_kind(three, "StatefulSet")[each]["spec"]["template"]
        assert awaited_pods(three, each) == [0, 1, 2]
        assert awaited_pods(more, each) == [*range(count if each == f"a-{name}" else 3)]
    # Kubernetes rejects a number in a ConfigMap.
    assert of_kind(more, "ConfigMap")[f"a-{name}"]["data"] == {"replicas": str(count)}


def test_new_group_needs_five_pods_if_their_number_is_unknown():
    manifests = tuple(each for each in rendered("combined") if each["kind"] != "ConfigMap")

    assert awaited_pods(manifests, "mufakat") == [0, 1, 2, 3, 4]


@overlays
def test_name_prefix_and_suffix_of_kustomize_reach_the_settings(overlay):
    """Otherwise the nodes would look for each other under the old names and never form a cluster."""
    manifests = rendered("staging", f"resources: [../{overlay}]\nnamePrefix: staging-\nnameSuffix: -x\n")
    nodes = {}

    for name, pods in of_kind(manifests, "StatefulSet").items():
        settings = settings_of(manifests, name, 0)
        domain = f"{pods['spec']['serviceName']}.apps.svc"
        assert name.startswith("staging-") and pods["spec"]["serviceName"] in of_kind(manifests, "Service")
        assert settings.cluster == {f"{name}-{each}": (f"{name}-{each}.{domain}", 8000) for each in range(3)}
        assert name in settings.allowed_hosts
        nodes.update(settings.cluster)
    if overlay == "separated":
        assert settings.site_nodes == nodes


@overlays
def test_selectors_match_only_the_pods_of_their_own_stateful_set(overlay):
    manifests = rendered(overlay)
    sets = of_kind(manifests, "StatefulSet")
    labels = {name: pods["spec"]["template"]["metadata"]["labels"] for name, pods in sets.items()}

    def selected(selector: dict[str, str]) -> set[str]:
        return {name for name, has in labels.items() if selector.items() <= has.items()}

    for name, pods in sets.items():
        spread = pods["spec"]["template"]["spec"]["topologySpreadConstraints"]
        policy = of_kind(manifests, "NetworkPolicy")[name]["spec"]
        (peers,) = policy["ingress"][1]["from"]
        for selector in (
            pods["spec"]["selector"]["matchLabels"],
            *(each["labelSelector"]["matchLabels"] for each in spread),
            of_kind(manifests, "PodDisruptionBudget")[name]["spec"]["selector"]["matchLabels"],
            of_kind(manifests, "Service")[name]["spec"]["selector"],
            of_kind(manifests, "Service")[pods["spec"]["serviceName"]]["spec"]["selector"],
            policy["podSelector"]["matchLabels"],
            peers["podSelector"]["matchLabels"],
        ):
            assert selected(selector) == {name}


@overlays
def test_only_nodes_can_reach_the_peer_port(overlay):
    manifests = rendered(overlay)

    for name, policy in of_kind(manifests, "NetworkPolicy").items():
        settings = settings_of(manifests, name, 0)
        clients, peers = policy["spec"]["ingress"]
        assert (clients["ports"], "from" in clients) == ([{"port": settings.client_port}, {"port": 6380}], False)
        assert (peers["ports"], "from" in peers) == ([{"port": settings.peer_port}], True)


@overlays
def test_redis_clients_can_reach_the_nodes_that_host_the_cache(overlay):
    manifests = rendered(overlay)

    for name, pods in of_kind(manifests, "StatefulSet").items():
        settings = settings_of(manifests, name, 4)
        (node,) = pods["spec"]["template"]["spec"]["containers"]
        port = next(each["containerPort"] for each in node["ports"] if each["name"] == "redis")
        assert (port if "cache" in settings.groups else 0) == settings.redis_port
        advertised = redis_address_for(settings, "")
        assert f"{name}-4.{pods['spec']['serviceName']}.apps.svc:{settings.redis_port}" == advertised
        for service in (name, pods["spec"]["serviceName"]):
            ports = of_kind(manifests, "Service")[service]["spec"]["ports"]
            assert {"name": "redis", "port": 6380, "targetPort": "redis"} in ports


@pytest.mark.parametrize(("overlay", "name"), [("combined", "mufakat"), ("separated", "mufakat-cache")])
def test_sentinels_know_the_first_three_pods_by_the_documented_names(overlay, name):
    manifests = rendered(overlay)
    founders = {node: (host, 6380) for node, (host, _) in settings_of(manifests, name, 0).cluster.items()}

    assert [settings_of(manifests, name, number).redis_site for number in (0, 4)] == [founders] * 2
    assert settings_of(manifests, name, 0, MUFAKAT_REDIS_SITE="a=b:1").redis_site == {"a": ("b", 1)}
    assert "`{}:{}`".format(*founders[f"{name}-0"]) in (ROOT / "docs/operate/kubernetes.md").read_text("utf-8")


def test_readiness_probe_outlasts_two_election_timeouts_and_finds_a_frozen_pod_in_four_seconds():
    manifests = rendered("combined")
    (node,) = of_kind(manifests, "StatefulSet")["mufakat"]["spec"]["template"]["spec"]["containers"]
    probe = node["readinessProbe"]
    period, timeout, failures = probe["periodSeconds"], probe["timeoutSeconds"], probe["failureThreshold"]

    assert 1000 * period * (failures - 1) > 2 * settings_of(manifests, "mufakat", 0).election_timeout_max_ms
    assert period + (failures - 1) * max(period, timeout) + timeout <= 4


def test_each_service_knows_the_addresses_of_the_other_services():
    manifests = rendered("separated")
    nodes = {}
    for name in OVERLAYS["separated"]:
        nodes.update(settings_of(manifests, name, 0).cluster)

    for name in OVERLAYS["separated"]:
        settings = settings_of(manifests, name, 0)
        assert settings.site_nodes == nodes
        for group, addresses in settings.site.items():
            assert addresses == tuple(f"{host}:{port}" for id, (host, port) in nodes.items() if group in id)


def test_custom_overlay_from_the_docs_reaches_the_pods():
    manifests = rendered("own", OWN)

    (pods,) = of_kind(manifests, "StatefulSet").values()
    assert (pods["metadata"]["namespace"], pods["spec"]["replicas"]) == ("apps", 5)
    assert pods["spec"]["template"]["spec"]["containers"][0]["image"] == f"registry.example.org/mufakat:{RELEASE}"
    settings = settings_of(manifests, "mufakat", 0)
    assert (settings.bootstrap, settings.tls_key) == ("all", "/certs/mufakat-0.key")


def test_allowed_hosts_of_the_settings_are_added_to_those_of_the_pod():
    generated = "configMapGenerator: [{name: mufakat-settings, literals: ['MUFAKAT_ALLOWED_HOSTS=a.example.org,b']}]"

    settings = settings_of(rendered("hosts", f"resources: [../combined]\n{generated}"), "mufakat", 0)

    assert {"a.example.org", "b", "mufakat.apps.svc"} <= {*settings.allowed_hosts}


def test_sleeping_pods_differ_only_in_their_command_and_have_no_probes():
    (awake,) = of_kind(rendered("own", OWN), "StatefulSet").values()
    (asleep,) = of_kind(rendered("asleep_own", OWN_ASLEEP), "StatefulSet").values()

    (node,) = awake["spec"]["template"]["spec"]["containers"]
    (sleeper,) = asleep["spec"]["template"]["spec"]["containers"]
    probes = {"startupProbe", "livenessProbe", "readinessProbe"}
    assert sleeper == {name: said for name, said in node.items() if name not in probes} | {
        "command": ["sleep", "infinity"]
    }


def test_pod_monitor_selects_the_pods_with_the_job_name_that_the_rules_use():
    watching, watched = rendered("monitoring"), rendered("combined")
    (monitor,) = of_kind(watching, "PodMonitor").values()
    pods = of_kind(watched, "StatefulSet")["mufakat"]["spec"]["template"]
    labels = pods["metadata"]["labels"]

    assert monitor["spec"]["selector"]["matchLabels"].items() <= labels.items()
    assert labels[monitor["spec"]["jobLabel"]] == "mufakat"
    (asked,) = monitor["spec"]["podMetricsEndpoints"]
    assert asked["port"] in {port["name"] for port in pods["spec"]["containers"][0]["ports"]}


def test_each_cluster_gets_its_own_label_in_prometheus():
    (monitor,) = of_kind(rendered("monitoring"), "PodMonitor").values()
    rule = monitor["spec"]["podMetricsEndpoints"][0]["relabelings"][0]

    labels = [re.fullmatch(rule["regex"], rule["separator"].join(("apps", own)))[1] for own in ("", "a")]

    assert (rule["targetLabel"], labels) == ("cluster", ["apps", "apps/a"])


def test_prometheus_scrapes_pods_over_tls_as_documented():
    """Prometheus connects to pod IPs, which are in no certificate. So it verifies a name that all certificates
    have."""
    manifests = rendered("watching", OWN_WATCHING)

    (monitor,) = of_kind(manifests, "PodMonitor").values()
    (asked,) = monitor["spec"]["podMetricsEndpoints"]
    assert (asked["scheme"], asked["tlsConfig"]["serverName"], asked["port"]) == ("https", "mufakat", "http")
    assert {each["metadata"]["labels"]["release"] for each in manifests} == {"kube-prometheus-stack"}


def test_alerts_and_dashboards_for_kubernetes_match_the_originals():
    """Run `make dashboards` to regenerate the alerts."""
    watching = rendered("monitoring")

    assert kubernetes.MANIFEST.read_text("utf-8") == kubernetes.manifest()
    (rules,) = of_kind(watching, "PrometheusRule").values()
    assert rules["spec"] == yaml.safe_load((FOLDER / "alerts.yml").read_text("utf-8"))
    found = {name: text for each in of_kind(watching, "ConfigMap").values() for name, text in each["data"].items()}
    assert found == files()


def test_job_that_removes_a_member_is_valid_for_kubernetes():
    job = yaml.safe_load((KUBERNETES / "remove-member.yaml").read_text())

    for version in VERSIONS:
        kubernetes_validate.validate(job, version, strict=True)
