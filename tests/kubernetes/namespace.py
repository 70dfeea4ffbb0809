"""Runs kubectl and Helm in one namespace of the test cluster."""

import base64
import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.cluster.tools import COMMAND
from tests.deployment.manifests import KUBERNETES

#: Only a failing test waits this long.
WITHIN_SECONDS = 400
WAIT = ("--wait", "--timeout", f"{WITHIN_SECONDS}s")
#: Nine pods must fit on two processors.
SMALL = "resources.requests.cpu=100m,resources.limits.memory=1Gi,storage.size=1Gi,backup.size=1Gi"


class Images(NamedTuple):
    current: str
    #: The same code with another version.
    next: str
    #: The release that `FLOOR_RELEASE` names.
    released: str


def wait_for(condition, what):
    """Polls slowly, because each kubectl takes processor time from the nodes."""
    until = time.monotonic() + WITHIN_SECONDS
    while not (found := condition()):
        assert time.monotonic() < until, f"not within {WITHIN_SECONDS} s: {what}"
        time.sleep(1)
    return found


def first_pods(count):
    """Returns what `Namespace.voters` returns for a healthy cluster of the combined topology."""
    return {group: [f"mufakat-{number}" for number in range(count)] for group in ("lock", "queue", "cache")}


def image_values(image):
    return "image.repository={},image.tag={}".format(*image.rsplit(":", 1))


class Namespace:
    def __init__(self, context: str, name: str, images: Images) -> None:
        self.context, self.name, self.images = context, name, images

    def _run(self, command, code, input=None):
        """Returns the output. With `code=None`, any exit code is allowed. After a failure, it includes the errors."""
        done = subprocess.run([*map(str, command)], input=input, capture_output=True, timeout=WITHIN_SECONDS + 60)
        output = done.stdout + (done.stderr if done.returncode else b"")
        assert code in (None, done.returncode), f"{command} ended with {done.returncode}: {output.decode()[-3000:]}"
        return output

    def kubectl(self, *words, code=0, input=None, is_text=True):
        command = ["kubectl", "--context", self.context, "--namespace", self.name, *words]
        output = self._run(command, code, input)
        return output.decode() if is_text else output

    def helm(self, *words, code=0):
        if "--force-conflicts" in words and self._run(["helm", "version", "--short"], 0).startswith(b"v3"):
            words = [each for each in words if each != "--force-conflicts"]
        return self._run(["helm", "--kube-context", self.context, "--namespace", self.name, *words], code).decode()

    def install(self, *words, release="mufakat", chart=KUBERNETES, wait=True, code=0):
        values = f"{SMALL},{image_values(self.images.current)}"
        return self.helm("install", release, chart, "--set", values, *words, *(WAIT if wait else ()), code=code)

    def upgrade(self, values, *words, release="mufakat", code=0):
        return self.helm("upgrade", release, KUBERNETES, "--reuse-values", "--set", values, *words, *WAIT, code=code)

    def apply(self, manifest):
        self.kubectl("apply", "--filename", "-", input=json.dumps(manifest).encode())

    def get(self, *words):
        return json.loads(self.kubectl("get", *words, "--output", "json"))

    def mufakat(self, pod, line, **options):
        """Runs a command in a pod, as the manual does."""
        stdin = ["--stdin"] if "input" in options else []
        return self.kubectl("exec", *stdin, pod, "--", "mufakat", *line.split(), **options)

    def problems(self, pod, options=""):
        """Returns the findings of `doctor`, except that the test's host is busy and its pods are small."""
        report, _ = json.JSONDecoder().raw_decode(self.mufakat(pod, f"doctor --json {options}", code=None))
        found = [each["what"] for each in report["findings"]]
        return [each for each in found if "The node paused" not in each and "has a memory limit" not in each]

    def pods(self, component="all"):
        found = self.get("pods", "--selector", f"app.kubernetes.io/component={component}")["items"]
        return {each["metadata"]["name"]: each for each in found}

    def pod_ids(self):
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def wait_ready(self, count=3, name="mufakat"):
        """Waits until a StatefulSet has exactly `count` pods, which are ready and up to date."""

        def is_ready():
            found = self.get("statefulset", name)
            status = found["status"]
            counts = {status.get(field) for field in ("replicas", "readyReplicas", "updatedReplicas")}
            return counts == {count} and status["observedGeneration"] == found["metadata"]["generation"]

        wait_for(is_ready, f"{name} has {count} ready pods")

    def wait_for_names(self):
        """A restarted pod is ready while the name server still caches its old address."""

        def resolves(pod, name, address):
            return address in self.kubectl("exec", pod, "--", "getent", "hosts", name, code=None).split()

        for each in self.get("pods", "--selector", "statefulset.kubernetes.io/pod-name")["items"]:
            pod, address = each["metadata"]["name"], each["status"]["podIP"]
            name = f"{pod}.{each['spec']['subdomain']}.{self.name}.svc"
            wait_for(partial(resolves, pod, name, address), f"{name} has the address {address}")

    def voters(self, pod="mufakat-0"):
        """Returns the ids of the voters by group, after checking that there is no learner."""
        rows = [line.split() for line in self.mufakat(pod, "member list").splitlines()[1:]]
        assert {row[3] for row in rows} == {"voter"}
        return {group: [row[1] for row in rows if row[0] == group] for group in {row[0] for row in rows}}

    def delete_pods(self, *pods):
        """Waits until the pods are gone. kubectl's own wait can hang if a new pod takes the name at once."""
        ids = {self.get("pod", pod)["metadata"]["uid"] for pod in pods}
        self.kubectl("delete", "pod", *pods, "--wait=false")
        wait_for(lambda: ids.isdisjoint(each["metadata"]["uid"] for each in self.get("pods")["items"]), "they end")

    def lose_volumes(self, *pods):
        self.kubectl("delete", *(f"pvc/data-{pod}" for pod in pods), "--wait=false")
        self.delete_pods(*pods)

    def secret(self, name, key):
        return base64.b64decode(self.get("secret", name)["data"][key]).decode()

    def change_secret(self, **values):
        self.kubectl("patch", "secret", "mufakat-secrets", "--patch", json.dumps({"stringData": values}))

    def back_up(self):
        self.kubectl("create", "job", "now", "--from", "cronjob/mufakat-backup")
        self.kubectl("wait", "--for", "condition=Complete", "job/now", f"--timeout={WITHIN_SECONDS}s")

    def start_load(self, address, secret="mufakat-secrets", image=None):
        container = {
            "name": "load",
            "image": image or self.images.current,
            "command": ["python3", "-c", Path(__file__).with_name("load.py").read_text(), address],
            "env": [{"name": "CLIENT_TOKEN", "valueFrom": {"secretKeyRef": {"name": secret, "key": "CLIENT_TOKEN"}}}],
            "resources": {"requests": {"cpu": "100m"}},
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        security = {"runAsNonRoot": True, "runAsUser": 10001, "seccompProfile": {"type": "RuntimeDefault"}}
        spec = {"containers": [container], "securityContext": security, "terminationGracePeriodSeconds": 0}
        self.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "load"}, "spec": spec})
        self.kubectl("wait", "--for", "condition=Ready", "pod/load", f"--timeout={WITHIN_SECONDS}s")

    def _calls(self):
        return [json.loads(line) for line in self.kubectl("logs", "load").splitlines() if line.startswith("{")]

    def _wait_for_calls(self):
        """Returns all calls, after each loop has completed ten more."""
        before = len(self._calls())

        def have_advanced():
            calls = self._calls()
            names = [each["call"] for each in calls[before:]]
            return min(map(names.count, ("lock", "queue", "cache"))) >= 10 and calls

        return wait_for(have_advanced, "the load makes progress")

    @contextmanager
    def without_failed_calls(self, what: str) -> Iterator[None]:
        first, began = len(self._wait_for_calls()), time.monotonic()
        yield
        seconds = time.monotonic() - began
        calls = self._wait_for_calls()[first:]
        failed, slowest = [each for each in calls if each["error"]], max(each["seconds"] for each in calls)
        print(f"\n  {what}: {seconds:.0f} s, {len(calls)} calls, {len(failed)} failed, slowest {slowest:.1f} s")
        assert failed == []


def create_certificates(namespace, folder):
    pods = [f"mufakat-{number}" for number in range(3)]
    names = [f"{pod}={pod}.mufakat-peers.{namespace.name}.svc,mufakat,mufakat.{namespace.name}.svc" for pod in pods]
    subprocess.run([*COMMAND, "certs", "--folder", folder, *names], check=True, capture_output=True)
    (folder / "ca.key").unlink()
    namespace.kubectl("create", "secret", "generic", "mufakat-certs", f"--from-file={folder}")
