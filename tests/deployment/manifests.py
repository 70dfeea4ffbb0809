"""Renders the manifests in docker/kubernetes with kubectl, and computes the environment of a pod.

The emulation is as strict as a kubelet. A reference to a variable that is defined later is not expanded, and
Services add their own variables unless `enableServiceLinks` is false.
"""

import re
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from secrets import token_hex
from typing import Any

import pytest
import yaml

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.raft.host_settings import join_settings
from tests.cluster.tools import ROOT
from tests.helpers import code_blocks

KUBERNETES = ROOT / "docker" / "kubernetes"
#: The oldest kubectl that supports all features of the manifests (kustomize 4.1). Debian 12 has an older version.
KUBECTL_MINOR_MIN = 22

*_awake, _asleep, _watching = (
    text.replace("mufakat/docker/kubernetes/", "") for text in code_blocks("operate/kustomize.md", "yaml")
)
#: The complete kustomization.yaml of a user who follows all of docs/operate/kustomize.md.
OWN = "".join(_awake)
#: The same file while the pods sleep for a restore.
OWN_ASLEEP = OWN + _asleep
#: The kustomization for Prometheus.
OWN_WATCHING = _watching

Manifest = dict[str, Any]
SECRETS = {
    "mufakat-secrets": {"MUFAKAT_CLUSTER_SECRET": token_hex(32), "MUFAKAT_AUTH_TOKENS": f"admin:{token_hex(16)}"}
}
#: The oldest Kubernetes that supports all used features (1.25 ignores `nodeTaintsPolicy`), and a recent version.
VERSIONS = ("1.26", "1.34")


def documents_in(text: str) -> tuple[Manifest, ...]:
    """Omits empty documents. The compiled parser is ten times as fast as the default one."""
    return tuple(filter(None, yaml.load_all(text, yaml.CSafeLoader)))


@cache
def kubectl_minor() -> int:
    """Returns the minor version of kubectl. Skips the test without kubectl."""
    if shutil.which("kubectl") is None:
        pytest.skip("kubectl is not installed; on Debian: apt-get install kubernetes-client")
    version = subprocess.run(["kubectl", "version", "--client"], capture_output=True, text=True, check=True).stdout
    minor = re.search(r"v1\.(\d+)\.", version)
    assert minor is not None, version
    return int(minor[1])


@cache
def rendered(overlay: str, own: str = "") -> tuple[Manifest, ...]:
    """Returns the manifests that `kubectl apply -k docker/kubernetes/OVERLAY` would send. Skips without kubectl.

    Args:
        own: if given, OVERLAY is a new folder with this text as its kustomization.yaml.
    """
    is_earlier = kubectl_minor() < KUBECTL_MINOR_MIN
    if is_earlier and own:
        pytest.skip(f"kubectl 1.{kubectl_minor()} does not support `replicas`; 1.{KUBECTL_MINOR_MIN} does")
    with tempfile.TemporaryDirectory() as folder:
        source = _copied(Path(folder), {overlay: own} if own else {}, is_earlier=is_earlier)
        done = subprocess.run(["kubectl", "kustomize", source / overlay], capture_output=True, text=True, check=False)
    # Fail on warnings too, because they indicate deprecated fields.
    assert (done.returncode, done.stderr) == (0, "")
    manifests = documents_in(done.stdout)
    for pods in of_kind(manifests, "StatefulSet").values() if is_earlier else ():
        # An old kubectl does not add the labels to this selector.
        for each in pods["spec"]["template"]["spec"]["topologySpreadConstraints"]:
            each["labelSelector"] = pods["spec"]["selector"]
    return manifests


def _copied(folder: Path, new: Mapping[str, str], *, is_earlier: bool) -> Path:
    """Copies the manifests and adds the `new` overlays. With `is_earlier`, converts them for an old kubectl."""
    copy = folder / KUBERNETES.relative_to(ROOT)
    shutil.copytree(KUBERNETES, copy)
    shutil.copytree(KUBERNETES.parent / "monitoring", copy.parent / "monitoring")
    for name, text in new.items():
        (copy / name).mkdir()
        (copy / name / "kustomization.yaml").write_text(text)
    for path in folder.rglob("kustomization.yaml") if is_earlier else ():
        path.write_text(yaml.safe_dump(in_earlier_words(yaml.safe_load(path.read_text()))))
    return copy


def in_earlier_words(kustomization: Manifest) -> Manifest:
    """Converts a kustomization to the syntax of kustomize 2."""
    said = dict(kustomization)
    resources = said.pop("resources", [])
    patches, labels = said.pop("patches", []), said.pop("labels", [])
    return {
        **said,
        "resources": [each for each in resources if each.endswith(".yaml")],
        "bases": [each for each in resources if not each.endswith(".yaml")],
        "patchesStrategicMerge": [each["path"] for each in patches],
        "commonLabels": {name: value for each in labels for name, value in each["pairs"].items()},
    }


def of_kind(manifests: tuple[Manifest, ...], kind: str) -> dict[str, Manifest]:
    """Returns the manifests of this kind by name."""
    return {each["metadata"]["name"]: each for each in manifests if each["kind"] == kind}


def environment(
    manifests: tuple[Manifest, ...],
    template: Manifest,
    pod: str,
    *,
    namespace: str,
    kept: Mapping[str, Mapping[str, str]],
) -> dict[str, str]:
    """Returns the environment variables of the pod's container.

    Args:
        template: the pod template of the StatefulSet or Job.
        kept: the contents of the Kubernetes Secrets, by name.
    """
    (container,) = template["spec"]["containers"]
    found: dict[str, str] = {}
    kept = {**kept, **{name: each["data"] for name, each in of_kind(manifests, "ConfigMap").items()}}
    if template["spec"].get("enableServiceLinks", True):
        names = [name.upper().replace("-", "_") for name in of_kind(manifests, "Service")]
        found.update({f"{name}_PORT": "tcp://10.96.0.10:8000" for name in names})
    for source in container.get("envFrom", ()):
        reference = source.get("secretRef") or source["configMapRef"]
        found.update(kept.get(reference["name"], {}) if reference.get("optional") else kept[reference["name"]])
    fields = {"metadata.name": pod, "metadata.namespace": namespace}
    named: dict[str, str] = {}
    for variable in container.get("env", ()):
        text = variable.get("value", "")
        if key := variable.get("valueFrom", {}).get("configMapKeyRef"):
            text = kept.get(key["name"], {}).get(key["key"], "")
        elif "valueFrom" in variable:
            text = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        named[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda use: named.get(use[1], use[0]), text)
    return {**found, **named}


def settings_of(manifests: tuple[Manifest, ...], name: str, number: int, **configured: str) -> Settings:
    """Returns the settings that a pod of the StatefulSet loads at startup. `configured` is in `mufakat-settings`."""
    template = of_kind(manifests, "StatefulSet")[name]["spec"]["template"]
    environ = configured | environment(manifests, template, f"{name}-{number}", namespace="apps", kept=SECRETS)
    command = template["spec"]["containers"][0]["command"]
    printed = subprocess.check_output([*command[: command.index("mufakat")], "env"], env=environ, text=True)
    return load_settings(dict(line.split("=", 1) for line in printed.splitlines()))


def awaited_pods(manifests: tuple[Manifest, ...], name: str) -> list[int]:
    """Returns the numbers of the pods that must reply before the StatefulSet's first pod creates a group."""
    settings = settings_of(manifests, name, 0)
    joining = join_settings(settings, settings.groups[0], has_shared_folder=False)
    assert joining.bootstrap == "all"
    awaited = {*joining.founders, *joining.added} - joining.undeployed
    return sorted(int(id.removeprefix(f"{name}-")) for id in awaited)
