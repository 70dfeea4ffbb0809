"""Runs pods with certificates that are created as in docs/kubernetes.md: `make test-deployment`."""

import os
import subprocess
import sys
from pathlib import Path

from mufakat_server.services.tools.launcher.access import access
from tests.deployment.manifests import OWN, rendered
from tests.deployment.pods import NAMESPACE, SECRETS, PodSite


def test_pods_use_tls_with_clients_and_with_each_other(tmp_path):
    # This is a new cluster, so its pods must not wait to join an existing one.
    manifests = rendered("own", OWN.replace("MUFAKAT_JOIN=true", "MUFAKAT_LOG_LEVEL=info"))
    with PodSite(tmp_path, manifests, {"mufakat": 3}) as site:
        folder = site.secret("mufakat-certs")
        names = [f"{pod}=mufakat,{pod}.mufakat-peers.{NAMESPACE}.svc,{site.host(pod)}" for pod in site.pods]
        program = Path(sys.executable).with_name("mufakat")
        subprocess.run([program, "certs", "--folder", folder, *names], check=True, capture_output=True)
        for path in (folder, *folder.iterdir()):
            os.chown(path, 0, 10001)
            path.chmod(0o750 if path.is_dir() else 0o440)
        site.access = access(
            {**SECRETS["mufakat-secrets"], "MUFAKAT_TLS_CERT": "set", "MUFAKAT_TLS_CA": str(folder / "ca.pem")}
        )

        site.start(*site.pods)
        site.wait_ready(*site.pods)

        for pod in site.pods:
            assert site.ask(pod, "/cache/put", {"key": "a", "val": pod})["ok"]
