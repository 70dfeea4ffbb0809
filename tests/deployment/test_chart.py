"""Tests the resources that the Helm chart renders. tests/kubernetes runs them."""

import json
import os
import shutil
import subprocess
from base64 import b64decode
from functools import cache
from pathlib import Path
from unittest.mock import patch

import kubernetes_validate
import pytest
from click.testing import CliRunner

from mufakat_server.common.settings.config import SETTINGS
from mufakat_server.services.cli.main import main
from tests.cluster.tools import ROOT
from tests.deployment.manifests import (
    KUBERNETES,
    VERSIONS,
    awaited_pods,
    documents_in,
    environment,
    of_kind,
    rendered,
    settings_of,
)
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out, command_of

HELM = shutil.which("helm") or shutil.which("helm", path=ROOT / "build" / "helm" / "bin")

pytestmark = [pytest.mark.long, pytest.mark.skipif(not HELM, reason="helm is not installed")]

EVERYTHING = (
    "backup.enabled=true,restore.claim=old,restore.namespace=other,restore.ca=PEM,monitoring.enabled=true,"
    "ingress.enabled=true,ingress.host=mufakat.example.org,ingress.tlsSecretName=public,tls.enabled=true,"
    "tls.certManager.issuerRef.name=ca,nodeSelector.disk=fast,storage.className=fast,image.pullSecrets[0].name=pull"
)
CHECK = ("serve", "--check", "--node-id", "mufakat-0")
topologies = pytest.mark.parametrize("topology", ["combined", "separated"])


@cache
def template(values, release="mufakat", *words, folder=KUBERNETES):
    command = [HELM, "template", release, folder, "--namespace", "apps", "--kube-version", "1.26", *words]
    return subprocess.run([*command, "--set", values], capture_output=True, text=True, check=False)


def chart(values, release="mufakat", *words, folder=KUBERNETES):
    done = template(values, release, *words, folder=folder)
    assert done.returncode == 0, done.stderr
    return documents_in(done.stdout)


def node_pod(manifests):
    return of_kind(manifests, "StatefulSet")["mufakat"]["spec"]["template"]


def backup_job(manifests):
    return of_kind(manifests, "CronJob")["mufakat-backup"]["spec"]["jobTemplate"]


def job_pods(manifests):
    jobs = [*of_kind(manifests, "Job").values(), backup_job(manifests)]
    return [*(each["spec"]["template"] for each in jobs), *of_kind(manifests, "Pod").values()]


def containers(*pods):
    return [each for pod in pods for each in (*pod["spec"].get("initContainers", ()), *pod["spec"]["containers"])]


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

    for name, each in of_kind(theirs, "ConfigMap").items():
        assert of_kind(ours, "ConfigMap")[name]["data"] == each["data"]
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
        return node_pod(chart(values))

    assert pods("replicas=3") == pods("replicas=5,repair=true") != pods("settings.MUFAKAT_LOG_LEVEL=debug")


@pytest.mark.parametrize(
    ("values", "counts"),
    [
        ("", {"shop-mufakat": 3}),
        ("replicas=4", {"shop-mufakat": 4}),
        ("topology=separated,queue.replicas=5", {"shop-mufakat-lock": 3, "shop-mufakat-queue": 5}),
    ],
)
def test_new_group_needs_every_pod(values, counts):
    manifests = chart(f"existingSecret=mufakat-secrets,{values}", "shop")

    for name, count in counts.items():
        assert awaited_pods(manifests, name) == [*range(count)]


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
        ("settings.MUFAKAT_CLUSTER_SECRET_ACCEPTED=a", "MUFAKAT_CLUSTER_SECRET_ACCEPTED"),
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
        "MUFAKAT_ALLOWED_HOSTS",
        "MUFAKAT_BOOTSTRAP",
        "MUFAKAT_REPLACE_EMPTY",
    }


def test_defaults_of_a_released_chart_give_the_same_resources(tmp_path):
    """`helm upgrade --reuse-values` renders the new templates with these defaults."""
    defaults, values = Path("docker/kubernetes/values.yaml"), f"{EVERYTHING},existingSecret=own,restore.namespace="
    check_out("899290bb", tmp_path / "released", defaults)
    folder = shutil.copytree(KUBERNETES, tmp_path / "chart")
    shutil.copy(tmp_path / "released" / defaults, folder)

    assert chart(values, folder=folder) == chart(values)


@pytest.mark.parametrize("values", ["", "protectSecret=false", "protectSecret=true"])
def test_rollback_never_applies_the_secret(values):
    (secret,) = of_kind(chart(values), "Secret").values()

    assert secret["metadata"]["annotations"]["helm.sh/hook"] == "pre-install,pre-upgrade"


def generated_secret():
    (secret,) = of_kind(chart(""), "Secret").values()
    return {key: b64decode(text).decode() for key, text in secret["data"].items()}


def variables_of(manifests, container, secret):
    """Returns the variables of a container of the first pod, or of a Job."""
    pod = {"spec": {"containers": [container], "enableServiceLinks": False}}
    environ = environment(manifests, pod, "mufakat-0", namespace="apps", kept={"mufakat-secrets": secret})
    environ.pop("MUFAKAT_DATA_DIR", None)
    return environ


@pytest.mark.parametrize(
    ("values", "changed", "problem"),
    [
        ("", {}, ""),
        ("", {"MUFAKAT_AUTH_TOKENS": ""}, "there are no tokens"),
        ("settings.MUFAKAT_ALLOW_ANONYMOUS=true", {"MUFAKAT_AUTH_TOKENS": ""}, ""),
        ("", {"MUFAKAT_CLUSTER_SECRET": "change-this-and-use-the-same-everywhere"}, "published example"),
    ],
    ids=["generated", "no tokens", "anonymous", "published"],
)
def test_job_before_an_upgrade_refuses_the_same_secrets_as_a_pod(values, changed, problem):
    manifests, secret = chart(values, "mufakat", "--is-upgrade"), generated_secret() | changed
    (check,) = of_kind(manifests, "Job")["mufakat-before-upgrade"]["spec"]["template"]["spec"]["initContainers"]

    for container in (check, *containers(node_pod(manifests))):
        with patch.dict(os.environ, variables_of(manifests, container, secret), clear=True):
            done = CliRunner().invoke(main, CHECK)

        assert done.exit_code == (2 if problem else 0) and problem in done.stderr, done.stderr


def test_image_of_the_floor_release_accepts_the_variables_of_a_pod(tmp_path):
    check_out(FLOOR_RELEASE, tmp_path / "released")
    manifests = chart("")
    (node,) = containers(node_pod(manifests))
    command, environ = [*command_of(tmp_path / "released"), *CHECK], variables_of(manifests, node, generated_secret())

    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    ("words", "services", "is_checked"),
    [
        ((), "kubernetes.default.svc", False),
        ((), "kubernetes.default.svc mufakat.apps.svc", True),
        ((), "kubernetes.default.svc mufakat-lock.apps.svc", True),
        ((), "", True),
        (("--is-upgrade",), "kubernetes.default.svc", True),
    ],
    ids=["first sync", "later sync", "other topology", "no DNS", "helm upgrade"],
)
def test_only_the_first_sync_of_argo_cd_skips_the_checks(tmp_path, words, services, is_checked):
    (tmp_path / "sh").symlink_to(shutil.which("sh"))
    for name, line in {"getent": f'case " {services} " in *" $2 "*) ;; *) exit 2; esac', "mufakat": "exit 7"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{line}\n")
        (tmp_path / name).chmod(0o700)
    job = of_kind(chart("existingSecret=own", "mufakat", *words), "Job")["mufakat-before-upgrade"]
    environ = {"PATH": str(tmp_path)}

    codes = [subprocess.call(each["command"], env=environ) for each in containers(job["spec"]["template"])]

    assert codes == ([7, 7] if is_checked else [0, 0])


def test_jobs_and_nodes_do_not_repel_each_other():
    required, labels = "requiredDuringSchedulingIgnoredDuringExecution", {"app.kubernetes.io/name": "mufakat"}
    rules = {required: [{"topologyKey": "zone", "labelSelector": {"matchLabels": labels}}]}
    kept = {"podAffinity": rules, "nodeAffinity": {required: {"nodeSelectorTerms": []}}}
    affinity = kept | {"podAntiAffinity": rules}

    manifests = chart(EVERYTHING, "mufakat", "--set-json", f"affinity={json.dumps(affinity)}")

    (rule,) = node_pod(manifests)["spec"]["affinity"]["podAntiAffinity"][required]
    no_job = {"key": "mufakat/job", "operator": "DoesNotExist"}
    assert rule["labelSelector"] == {"matchLabels": labels, "matchExpressions": [no_job]}
    assert "mufakat/job" not in node_pod(manifests)["metadata"]["labels"]
    for pod in job_pods(manifests):
        assert pod["spec"]["affinity"] == kept and "mufakat/job" in pod["metadata"]["labels"]


def test_jobs_have_limits():
    manifests = chart(f"{EVERYTHING},jobResources.limits.cpu=2,backup.deadlineSeconds=60")

    for each in containers(*job_pods(manifests)):
        assert each["resources"]["limits"] == {"cpu": 2, "memory": "1Gi"}
    assert backup_job(manifests)["spec"]["activeDeadlineSeconds"] == 60


@pytest.mark.parametrize(
    ("value", "memory"), [("requests.memory=2Gi", {"2Gi"}), ("limits.memory=null", {"128Mi", "1Gi"})]
)
def test_default_memory_of_jobs_does_not_contradict_a_given_value(value, memory):
    for each in containers(*job_pods(chart(f"backup.enabled=true,jobResources.{value}"))):
        assert {part["memory"] for part in each["resources"].values()} == memory


@pytest.mark.parametrize(
    ("limit", "request_"), [("25m", "25m"), ("0.025", "0.025"), ("50m", "50m"), ("500m", "50m"), ("2", "50m")]
)
def test_default_cpu_request_of_jobs_is_not_above_the_limit(limit, request_):
    for each in containers(*job_pods(chart(f"backup.enabled=true,jobResources.limits.cpu={limit}"))):
        assert each["resources"]["requests"]["cpu"] == request_


def test_security_contexts_change_only_the_given_fields_in_all_pods():
    ids = "podSecurityContext.runAsUser=,podSecurityContext.fsGroup=null,podSecurityContext.runAsGroup=0"

    manifests = chart(f"{EVERYTHING},{ids},securityContext.readOnlyRootFilesystem=false")

    for pod in (node_pod(manifests), *job_pods(manifests)):
        context = pod["spec"]["securityContext"]
        assert not {"runAsUser", "fsGroup"} & context.keys()
        assert (context["runAsGroup"], context["runAsNonRoot"]) == (0, True)
        for each in containers(pod):
            assert each["securityContext"]["readOnlyRootFilesystem"] is False
            assert each["securityContext"]["capabilities"] == {"drop": ["ALL"]}


def test_certificate_has_further_names():
    values = f"{EVERYTHING},tls.certManager.dnsNames[0]=*.example.org,tls.certManager.ipAddresses[0]=192.0.2.1"

    certificate = of_kind(chart(values), "Certificate")["mufakat"]["spec"]

    assert {"*.example.org", "mufakat-0"} <= {*certificate["dnsNames"]}
    assert certificate["ipAddresses"] == ["192.0.2.1"]


def test_subchart_accepts_its_condition(tmp_path):
    shutil.copytree(KUBERNETES, tmp_path / "charts" / "mufakat")
    dependency = {"name": "mufakat", "version": "*", "condition": "mufakat.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))

    assert chart("mufakat.enabled=true,mufakat.existingSecret=own", folder=tmp_path) == chart("existingSecret=own")
