"""The Helm chart with Argo CD's order of steps, quotas, assigned user ids and scheduling rules."""

import json
from secrets import token_hex

import pytest
import yaml

from tests.deployment.manifests import KUBERNETES, of_kind
from tests.kubernetes.namespace import image_values, wait_for

pytestmark = pytest.mark.kubernetes


def test_hook_of_argo_cd_passes_before_the_first_sync_and_fails_if_all_nodes_are_down(apps, other):
    """Argo CD runs the hook from `helm template`, and then applies the other resources."""

    def render(namespace, values):
        values = f"{image_values(namespace.images.current)},existingSecret=own,{values}"
        return [*filter(None, yaml.safe_load_all(namespace.helm("template", "mufakat", KUBERNETES, "--set", values)))]

    def run_hook(namespace, manifests):
        name = "mufakat-before-upgrade"
        namespace.apply(of_kind(manifests, "Job")[name])
        (end,) = wait_for(lambda: namespace.get("job", name)["status"].keys() & {"succeeded", "failed"}, "it ends")
        return end, namespace.kubectl("logs", f"job/{name}", "--all-containers", "--ignore-errors")

    end, log = run_hook(apps, render(apps, "tls.enabled=true,tls.certManager.issuerRef.name=ca"))
    assert end == "succeeded", log

    # DNS has cached the missing names of the first namespace.
    manifests = render(other, "tls.enabled=false")
    values = (f"MUFAKAT_CLUSTER_SECRET={token_hex(32)}", f"MUFAKAT_AUTH_TOKENS=admin:{token_hex(16)}")
    other.kubectl("create", "secret", "generic", "own", *(f"--from-literal={each}" for each in values))
    other.apply(of_kind(manifests, "Service")["mufakat"])
    end, log = run_hook(other, manifests)
    assert end == "failed" and "Nothing was changed" in log


def test_all_pods_run_with_a_quota_and_another_user(apps):
    apps.kubectl("create", "quota", "memory", "--hard", "limits.memory=8Gi")
    ids = {"runAsUser": 1_000_680_000, "runAsGroup": "", "fsGroup": 1_000_680_000}

    apps.install("--set-json", f"podSecurityContext={json.dumps(ids)}", "--set", "backup.enabled=true")
    apps.upgrade("backup.keep=2")

    assert apps.kubectl("exec", "mufakat-0", "--", "id", "-u").strip() == "1000680000"
    assert "Succeeded" in apps.helm("test", "mufakat")
    apps.back_up()


def test_job_runs_although_each_zone_has_a_node(apps):
    """All hosts have the same operating system, so they count as one zone. Only one node can start in it."""
    labels = {"app.kubernetes.io/name": "mufakat"}
    rule = {"topologyKey": "kubernetes.io/os", "labelSelector": {"matchLabels": labels}}
    affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [rule]}}

    def scheduled():
        return [name for name, pod in apps.pods().items() if "nodeName" in pod["spec"]]

    apps.install("--set-json", f"affinity={json.dumps(affinity)}", wait=False)
    wait_for(scheduled, "a node has a host")

    apps.helm("upgrade", "mufakat", KUBERNETES, "--reuse-values", "--set", "repair=true")

    assert len(scheduled()) == 1


@pytest.mark.parametrize(("size", "same"), [("1.5Gi", "1536Mi"), ("1.1Gi", "1126.4Mi"), ("2000M", "0.002T")])
def test_guard_compares_sizes_by_value(apps, size, same):
    apps.install("--set", f"storage.size={size},nodeSelector.host=none", wait=False)

    for each in (size, same):
        apps.upgrade(f"storage.size={each}", "--dry-run=server")
    assert "cannot change them" in apps.upgrade("storage.size=2Gi", "--dry-run=server", code=1)
