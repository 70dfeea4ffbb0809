"""Tests the resources that the Helm chart renders. tests/kubernetes runs them."""

import json
import shutil
import subprocess

import kubernetes_validate
import pytest
import yaml

from mufakat_server.common.settings.config import SETTINGS
from tests.cluster.tools import ROOT
from tests.deployment.manifests import KUBERNETES, VERSIONS, of_kind, rendered, settings_of

HELM = shutil.which("helm") or shutil.which("helm", path=ROOT / "build" / "helm" / "bin")

pytestmark = [pytest.mark.long, pytest.mark.skipif(not HELM, reason="helm is not installed")]

EVERYTHING = (
    "backup.enabled=true,restore.claim=old,restore.namespace=other,restore.ca=PEM,monitoring.enabled=true,"
    "ingress.enabled=true,ingress.host=mufakat.example.org,ingress.tlsSecretName=public,tls.enabled=true,"
    "tls.certManager.issuerRef.name=ca,nodeSelector.disk=fast,storage.className=fast,image.pullSecrets[0].name=pull"
)
topologies = pytest.mark.parametrize("topology", ["combined", "separated"])


def template(values, release="mufakat", *words):
    command = [HELM, "template", release, KUBERNETES, "--namespace", "apps", "--kube-version", "1.26", *words]
    return subprocess.run([*command, "--set", values], capture_output=True, text=True, check=False)


def chart(values, release="mufakat", *words):
    done = template(values, release, *words)
    assert done.returncode == 0, done.stderr
    return tuple(filter(None, yaml.safe_load_all(done.stdout)))


@topologies
@pytest.mark.nightly_except("combined")
def test_resources_are_valid_for_kubernetes(topology):
    for each in chart(f"topology={topology},{EVERYTHING}"):
        if each["kind"] not in ("Certificate", "PodMonitor", "PrometheusRule"):
            for version in VERSIONS:
                kubernetes_validate.validate(each, version, strict=True)


@topologies
@pytest.mark.nightly_except("combined")
def test_helm_can_take_over_the_resources_of_kustomize(topology):
    """Kubernetes rejects a change of these fields, and other differences would be a drift."""
    ours, theirs = chart(f"topology={topology}"), rendered(topology)

    for kind in ("Service", "PodDisruptionBudget", "NetworkPolicy"):
        for name, each in of_kind(theirs, kind).items():
            assert of_kind(ours, kind)[name]["spec"] | {"type": 0} == each["spec"] | {"type": 0}
    settings = {"MUFAKAT_BOOTSTRAP": "all", "MUFAKAT_REPLACE_EMPTY": "true"}
    for name, pods in of_kind(theirs, "StatefulSet").items():
        assert of_kind(ours, "StatefulSet")[name]["spec"] | {"template": 0} == pods["spec"] | {"template": 0}
        assert settings_of(ours, name, 4) == settings_of(theirs, name, 4, **settings)


@topologies
@pytest.mark.nightly_except("combined")
def test_second_release_in_a_namespace_shares_no_name_and_no_pod(topology):
    first, second = (chart(f"topology={topology},{EVERYTHING}", release) for release in ("mufakat", "shop"))

    def names(manifests):
        return {(each["kind"], each["metadata"]["name"]) for each in manifests}

    assert not names(first) & names(second)
    assert '"mufakat-' not in json.dumps([each for each in second if each["kind"] != "PrometheusRule"])
    for pods in of_kind(second, "StatefulSet").values():
        assert pods["spec"]["selector"]["matchLabels"]["app.kubernetes.io/name"] == "shop-mufakat"


def test_values_reach_the_nodes(tmp_path):
    own = tmp_path / "own.yaml"
    own.write_text("settings: {MUFAKAT_SNAPSHOT_BYTES: 100000000, MUFAKAT_ALLOWED_HOSTS: own}")
    manifests = chart(f"topology=separated,queue.replicas=5,{EVERYTHING}", "mufakat", "--values", own)

    settings = settings_of(manifests, "mufakat-queue", 4)
    assert (settings.snapshot_bytes, settings.bootstrap, settings.backup_age_hours_max) == (100_000_000, "backup", 26)
    assert {"own", "mufakat.example.org", "mufakat-queue"} <= {*settings.allowed_hosts}
    assert [each["spec"]["replicas"] for each in of_kind(manifests, "StatefulSet").values()].count(5) == 1
    certificate = of_kind(manifests, "Certificate")["mufakat"]["spec"]
    hosts = {host for host, _ in (*settings.cluster.values(), *settings.site_nodes.values())}
    assert {*hosts, *settings.cluster, "localhost"} <= {*certificate["dnsNames"]}


def test_only_a_changed_setting_or_image_restarts_the_pods():
    def pods(values):
        return of_kind(chart(values), "StatefulSet")["mufakat"]["spec"]["template"]

    assert pods("replicas=3") == pods("replicas=5,repair=true") != pods("settings.MUFAKAT_LOG_LEVEL=debug")


def test_numeric_tag_and_removed_mappings_are_accepted():
    nulls = "podAnnotations=null,podLabels=null,settings=null,service.annotations=null,monitoring.labels=null"

    pods = of_kind(chart(f"image.tag=1234567,{EVERYTHING},{nulls}"), "StatefulSet")["mufakat"]

    assert pods["spec"]["template"]["spec"]["containers"][0]["image"] == "mufakat:1234567"


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ("replicas=2", "replicas"),
        ("replica=5", "replica"),
        ("queue.replicas=5", "topology=separated"),
        ("settings.LOG_LEVEL=debug", "LOG_LEVEL"),
        ("settings.MUFAKAT_CLUSTER=a", "MUFAKAT_CLUSTER"),
        ("ingress.enabled=true", "ingress.host"),
        ("tls.certManager.issuerRef.name=", "issuerRef"),
        ("restore.claim=old,restore.namespace=other,tls.enabled=true", "restore.ca"),
    ],
)
def test_wrong_values_are_rejected(values, named):
    done = template(values)

    assert done.returncode == 1 and named in done.stderr


def test_schema_rejects_the_settings_that_the_pods_would_override():
    schema = json.loads((KUBERNETES / "values.schema.json").read_text())
    pods = of_kind(chart("topology=separated"), "StatefulSet")["mufakat-lock"]["spec"]["template"]
    fixed = {each["name"] for each in pods["spec"]["containers"][0]["env"]} & {each.variable for each in SETTINGS}

    assert fixed - schema["properties"]["settings"]["properties"].keys() == {
        "MUFAKAT_ALLOWED_HOSTS", "MUFAKAT_BOOTSTRAP", "MUFAKAT_REPLACE_EMPTY",
    }  # fmt: skip
