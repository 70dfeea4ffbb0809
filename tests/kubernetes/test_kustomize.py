"""The kustomize manifests: a cluster of a release upgrades in place, and Helm can then take it over."""

import json
import secrets
import shutil
from pathlib import Path

import pytest
import yaml

from tests.deployment.manifests import KUBERNETES
from tests.kubernetes.namespace import create_certificates, wait_for
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out

pytestmark = pytest.mark.kubernetes

SMALL = [{"op": "replace", "path": "/spec/template/spec/containers/0/resources/requests/cpu", "value": "100m"}]


def create_secret(apps):
    admin, client = secrets.token_hex(16), secrets.token_hex(16)
    values = {
        "MUFAKAT_CLUSTER_SECRET": secrets.token_hex(32),
        "MUFAKAT_AUTH_TOKENS": f"admin:{admin},client:{client}",
        "CLIENT_TOKEN": client,
    }
    apps.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "mufakat-secrets"}, "stringData": values})


def apply(apps, folder, manifests, image, *settings):
    """Applies a user's kustomization in `folder`. `manifests` is relative to that folder."""
    name, tag = image.rsplit(":", 1)
    own = {
        "resources": [f"{manifests}/combined"],
        "namespace": apps.name,
        "images": [{"name": "mufakat", "newName": name, "newTag": tag}],
        "patches": [{"target": {"kind": "StatefulSet"}, "patch": json.dumps(SMALL)}],
        "configMapGenerator": [{"name": "mufakat-settings", "literals": settings}] if settings else [],
    }
    (folder / "kustomization.yaml").write_text(json.dumps(own))
    apps.kubectl("apply", "--kustomize", folder)


def test_cluster_of_a_release_upgrades_in_place(apps, tmp_path):
    check_out(FLOOR_RELEASE, tmp_path / "released", Path("docker/kubernetes"))
    shutil.copytree(KUBERNETES, tmp_path / "current")
    create_secret(apps)
    for settings in ((), ("MUFAKAT_JOIN=true",)):
        apply(apps, tmp_path, "released/docker/kubernetes", apps.images.released, *settings)
        apps.wait_ready()
    apps.start_load("http://mufakat:8000", image=apps.images.released)
    volumes = {each["metadata"]["uid"] for each in apps.get("pvc")["items"]}

    with apps.without_failed_calls("from a release with kustomize"):
        apply(apps, tmp_path, "current", apps.images.current, "MUFAKAT_JOIN=true")
        apps.wait_ready()
    apps.wait_for_names()
    assert apps.problems("mufakat-0") == []

    # Without the chart's settings, a lost volume needs this command. It works in the pod that has lost it.
    with apps.without_failed_calls("a lost volume with kustomize"):
        apps.lose_volumes("mufakat-0")
        wait_for(lambda: "member remove" in apps.kubectl("logs", "mufakat-0", code=None), "the pod is rejected")
        apps.mufakat("mufakat-0", "member remove mufakat-0 --node localhost:8000")
        apps.wait_ready()

    with apps.without_failed_calls("from kustomize to Helm"):
        values = "existingSecret=mufakat-secrets,storage.size=10Gi"
        apps.install("--set", values, "--take-ownership", "--force-conflicts")
        apps.wait_ready()
    assert len(volumes & {each["metadata"]["uid"] for each in apps.get("pvc")["items"]}) == 2
    assert "Succeeded" in apps.helm("test", "mufakat")


def test_waiting_pods_name_the_cause_and_the_job_removes_a_member_under_tls(apps, tmp_path):
    shutil.copytree(KUBERNETES, tmp_path / "current")
    create_secret(apps)
    create_certificates(apps, tmp_path / "certs")
    files = ("CERT=/certs/{node}.pem", "KEY=/certs/{node}.key", "CA=/certs/ca.pem")
    tls = [f"MUFAKAT_{prefix}_{file}" for prefix in ("TLS", "PEER_TLS") for file in files]

    apply(apps, tmp_path, "current", apps.images.current, "MUFAKAT_JOIN=true", *tls)
    wait_for(lambda: "MUFAKAT_JOIN forbids" in apps.kubectl("logs", "mufakat-0", code=None), "it names the cause")
    apply(apps, tmp_path, "current", apps.images.current, *tls)
    apps.delete_pods(*apps.pods())
    apps.wait_ready()

    text = (KUBERNETES / "remove-member.yaml").read_text()
    job = yaml.safe_load(text.replace("mufakat:local", apps.images.current).replace("mufakat-3", "mufakat-2"))
    name = apps.kubectl("create", "--filename", "-", "--output", "name", input=json.dumps(job).encode()).strip()
    apps.kubectl("wait", "--for", "condition=Complete", name, "--timeout=300s")
    assert apps.voters()["lock"] == ["mufakat-0", "mufakat-1"]
