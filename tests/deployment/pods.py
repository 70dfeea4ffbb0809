"""Runs the pods of a manifest without Kubernetes, with one network namespace for each host.

Each pod has an address, a read-only root filesystem, its volumes, the user and capabilities of its securityContext,
and the environment that a kubelet would set. `PodSite` replaces the controllers: it starts and stops pods and calls
their probes. Requires root, iproute2 and util-linux.
"""

import os
import shlex
import subprocess
import sys
import urllib.request
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from bench.faults.namespaces import Networks, NoNamespaces
from mufakat_server.services.tools.launcher.access import access, call
from mufakat_server.services.tools.launcher.inspection.calls import RETRY_STATUSES
from tests.cluster.tools import ROOT, wait_until
from tests.deployment.manifests import Manifest, environment, of_kind

#: The timeout for a pod to reach a state. Only a failing test waits this long.
WITHIN_SECONDS = 60
NAMESPACE = "apps"
SECRETS = {
    "mufakat-secrets": {
        "MUFAKAT_CLUSTER_SECRET": "a secret of many letters",
        "MUFAKAT_AUTH_TOKENS": "admin:token-of-admin",
    }
}
ADMIN = access(SECRETS["mufakat-secrets"])
#: The folders that an image would contain. The clone's folders are mounted separately, because other users may not
#: be allowed to enter the clone's root.
IMAGE = dict.fromkeys(
    (
        *("/usr", "/lib", "/lib64", "/bin", "/sbin", "/dev", sys.base_prefix, sys.prefix),
        *(str(ROOT / folder) for folder in ("clients", "common", "mufakat_server", "raft", "services")),
    )
)
#: The `mufakat` command of this clone, in a form that any user can run.
PROGRAM = (sys.executable, str(Path(sys.executable).with_name("mufakat")))
#: A shell script that runs a command in its own root, inside `ip netns exec`. $1 is an empty folder and $2 is the
#: hosts file. Then follow pairs of volume and mount point, `--`, and the command.
CONTAINER = """
set -e
root=$1 hosts=$2; shift 2
mount -t tmpfs -o mode=755 tmpfs "$root"
for folder in {image}; do
    if [ -L "$folder" ]; then cp -P "$folder" "$root$folder"; continue; fi
    [ -d "$folder" ] || continue
    mkdir -p "$root$folder"; mount --rbind "$folder" "$root$folder"
    [ "$folder" = /dev ] || mount -o remount,bind,ro "$root$folder"
done
mkdir "$root/proc"; mount --rbind /proc "$root/proc"
cp -a /etc "$root/etc"; cp "$hosts" "$root/etc/hosts"
while [ "$1" != -- ]; do mkdir -p "$root$2"; mount --bind "$1" "$root$2"; shift 2; done
shift
mount -o remount,ro "$root"
exec chroot "$root" "$@"
"""


class PodSite:
    """A context manager that provides hosts for pods. It skips the test if network namespaces are unavailable.

    Args:
        counts: the maximum number of pods of each StatefulSet.
    """

    def __init__(self, folder: Path, manifests: tuple[Manifest, ...], counts: Mapping[str, int]) -> None:
        self._folder = folder
        self._manifests = manifests
        self._sets = of_kind(manifests, "StatefulSet")
        self.pods = [f"{name}-{number}" for name, count in counts.items() for number in range(count)]
        self.networks = Networks(len(self.pods))
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        #: The credentials and TLS settings for requests to the pods.
        self.access = ADMIN

    def __enter__(self) -> "PodSite":
        try:
            self.networks.__enter__()
        except NoNamespaces as reason:
            pytest.skip(str(reason))
        lines = ["127.0.0.1 localhost"]
        for pod in self.pods:
            domain = f"{pod}.{self._set_of(pod)['spec']['serviceName']}"
            lines.append(f"{self.host(pod)} {domain} {domain}.{NAMESPACE}.svc")
        self._folder.chmod(0o755)
        (self._folder / "hosts").write_text("\n".join(lines) + "\n")
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._running.values():
            process.kill()
            process.wait()
        self.networks.__exit__()

    def _set_of(self, pod: str) -> Manifest:
        return self._sets[pod.rpartition("-")[0]]

    def host(self, pod: str) -> str:
        return self.networks.hosts[self.pods.index(pod)]

    def start(self, *pods: str) -> None:
        for pod in pods:
            self._running[pod] = self._run(pod, self._set_of(pod)["spec"]["template"], pod)

    def stop(self, pod: str) -> None:
        """Sends SIGTERM, as a kubelet does. The pod must exit with status 0 within its grace period."""
        process = self._running.pop(pod)
        process.terminate()
        seconds = self._set_of(pod)["spec"]["template"]["spec"]["terminationGracePeriodSeconds"]
        assert process.wait(seconds) == 0

    def run_job(self, job: Manifest, on: str) -> str:
        """Runs the Job's pod in the network namespace of the pod `on`, and returns its output."""
        process = self._run("job", job["spec"]["template"], on)
        process.wait(WITHIN_SECONDS)
        said = self.log("job")
        assert process.returncode == 0, said
        return said

    def ask(self, pod: str, path: str, body: Any = None) -> dict[str, Any]:
        """Sends a request as an administrator and returns the response. Retries until the pod has a leader."""

        def answer() -> dict[str, Any] | None:
            status, told = call((self.host(pod), 8000), path, body, access=self.access)
            assert status == 200 or status in RETRY_STATUSES, told
            return told if status == 200 else None

        found = wait_until(answer, timeout_seconds=WITHIN_SECONDS, what=f"{pod} answers {path}")
        assert isinstance(found, dict)
        return found

    def log(self, pod: str) -> str:
        return (self._folder / f"{pod}.log").read_text()

    def wait_says(self, pod: str, reason: str) -> None:
        """Waits until the pod's `/readyz` response contains `reason`."""

        def told() -> str:
            return str(call((self.host(pod), 8000), "/readyz", access=ADMIN)[1])

        wait_until(lambda: reason in told(), timeout_seconds=WITHIN_SECONDS, what=f"{pod} says: {reason}")

    def volume(self, pod: str) -> Path:
        return self._folder / pod

    def wait_ready(self, *pods: str) -> None:
        wait_until(lambda: all(map(self.is_ready, pods)), timeout_seconds=WITHIN_SECONDS, what=f"{pods} are ready")

    def wait_unready(self, *pods: str) -> None:
        """Waits until the readiness probes of all these pods fail."""
        wait_until(
            lambda: not any(map(self.is_ready, pods)), timeout_seconds=WITHIN_SECONDS, what=f"{pods} are not ready"
        )

    def is_ready(self, pod: str) -> bool:
        """Runs the pod's readiness probe."""
        (container,) = self._set_of(pod)["spec"]["template"]["spec"]["containers"]
        probe = container["readinessProbe"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        url = f"http://{self.host(pod)}:{ports[probe['httpGet']['port']]}{probe['httpGet']['path']}"
        with suppress(OSError), urllib.request.urlopen(url, timeout=probe["timeoutSeconds"]) as answer:
            return bool(answer.status == 200)
        return False

    def secret(self, name: str) -> Path:
        """Returns the folder for the files of a Secret. Creates an empty folder if needed."""
        folder = self._folder / "secrets" / name
        folder.mkdir(parents=True, exist_ok=True)
        return folder

    def _disk(self, pod: str, group: int) -> Path:
        """Returns the pod's volume. A new volume is owned by root and writable by the pod's `fsGroup`, like a real
        one."""
        volume = self.volume(pod)
        if not volume.exists():
            (volume / "lost+found").mkdir(mode=0o700, parents=True)
            os.chown(volume, 0, group)
            volume.chmod(0o2775)
        return volume

    def _run(self, name: str, template: Manifest, machine: str) -> "subprocess.Popen[bytes]":
        spec = template["spec"]
        (container,) = spec["containers"]
        assert container["securityContext"]["readOnlyRootFilesystem"]
        user, root = spec["securityContext"]["runAsUser"], self._folder / f"{name}.root"
        group = spec["securityContext"].get("fsGroup", user)
        root.mkdir(exist_ok=True)
        secrets = {each["name"]: self.secret(each["secret"]["secretName"]) for each in spec.get("volumes", ())}
        mounts: list[str | Path] = []
        for mount in container.get("volumeMounts", ()):
            source = secrets.get(mount["name"]) or self._disk(name, group)
            mounts += [source, mount["mountPath"]]
        environ = environment(self._manifests, template, name, namespace=NAMESPACE, kept=SECRETS)
        command = container["command"]
        at = command.index("mufakat")
        network = self.networks.prefixes[self.pods.index(machine)]
        with (self._folder / f"{name}.log").open("ab") as log:
            return subprocess.Popen(
                [
                    *network, "unshare", "--mount",
                    "sh", "-c", CONTAINER.format(image=shlex.join(IMAGE)), "container",
                    root, self._folder / "hosts", *mounts, "--",
                    "setpriv", f"--reuid={user}", f"--regid={user}", f"--groups={group}",
                    "--bounding-set=-all", "--inh-caps=-all", "--no-new-privs",
                    "env", "-i", "PYTHONDONTWRITEBYTECODE=1", *(f"{key}={value}" for key, value in environ.items()),
                    *command[:at], *PROGRAM, *command[at + 1 :],
                ],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
