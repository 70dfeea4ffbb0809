"""Runs nginx or HAProxy on loopback, with the configurations of docs/deployment.md.

Only addresses, ports and the paths of certificates are replaced.
"""

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from mufakat_server.services.launcher.redis_ports import redis_port
from tests.chaos.clients.programs import documented_file
from tests.cluster.tools import Cluster, free_port, wait_until
from tests.languages import kill_with_children

PROXIES = ("nginx", "HAProxy")
NGINX_FILE, HAPROXY_FILE = "/etc/nginx/conf.d/mufakat.conf", "/etc/haproxy/haproxy.cfg"

#: Replaces Debian's nginx.conf, which uses the machine's folders. Two workers show whether they share failures.
NGINX_MAIN = """
daemon off;
user root;
worker_processes 2;
pid nginx.pid;
error_log stderr warn;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    scgi_temp_path scgi;
    uwsgi_temp_path uwsgi;
    include mufakat.conf;
}
"""


@dataclass(frozen=True, slots=True)
class Proxy:
    #: The HTTPS port.
    port: int
    #: Only HAProxy listens on this port.
    redis_port: int
    #: The proxy's self-signed certificate, which clients must trust.
    certificate: Path

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"


@contextmanager
def running_proxy(name: str, cluster: Cluster, folder: Path) -> Iterator[Proxy]:
    """Runs one of `PROXIES` in the new directory `folder`. Skips the test if the proxy is not installed."""
    # Debian installs both in a folder that is only in the PATH of root.
    program = shutil.which(name.lower(), path=os.environ["PATH"] + os.pathsep + "/usr/sbin")
    if program is None:
        pytest.skip(f"{name} is not installed; on Debian: apt-get install {name.lower()}")
    folder.mkdir(parents=True)
    proxy = Proxy(free_port(), free_port(), _make_certificate(folder))
    configure = _configure_nginx if name == "nginx" else _configure_haproxy
    command = [program, *configure(proxy, cluster, folder)]
    log = folder / "proxy.log"
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output, process_group=0) as process:
        try:
            wait_until(lambda: process.poll() is not None or _is_listening(proxy.port), what=f"{name} listens")
            assert process.poll() is None, log.read_text()
            yield proxy
        finally:
            kill_with_children(process)


def _configure_nginx(proxy: Proxy, cluster: Cluster, folder: Path) -> list[str]:
    """Writes the configuration, and returns the arguments of the command."""
    local = {"listen 443": f"listen 127.0.0.1:{proxy.port}", "/etc/ssl": str(folder)}
    local |= {f"10.0.0.{number}:8000": f"127.0.0.1:{port}" for number, port in enumerate(cluster.ports(), 1)}
    (folder / "mufakat.conf").write_text(_replaced(documented_file(NGINX_FILE), local))
    (folder / "nginx.conf").write_text(NGINX_MAIN)
    return ["-p", str(folder), "-c", "nginx.conf"]


def _configure_haproxy(proxy: Proxy, cluster: Cluster, folder: Path) -> list[str]:
    """Writes the configuration, and returns the arguments of the command."""
    local = {":443": f"127.0.0.1:{proxy.port}", ":6379": f"127.0.0.1:{proxy.redis_port}", "/etc/ssl": str(folder)}
    local[":7999"] = f":{free_port()}"
    for number, node in enumerate(cluster.backend.topology.nodes, 1):
        local[f"10.0.0.{number}:8000"] = f"127.0.0.1:{node.client_port}"
        local[f"10.0.0.{number}:6380"] = f"127.0.0.1:{redis_port(cluster.backend.cluster, node)}"
    (folder / "haproxy.cfg").write_text(_replaced(documented_file(HAPROXY_FILE), local))
    return ["-db", "-f", str(folder / "haproxy.cfg")]


def _replaced(text: str, local: Mapping[str, str]) -> str:
    """Replaces all keys of `local` in one pass, so that no key matches a part of a replacement."""
    assert all(there in text for there in local)
    text = re.sub("|".join(map(re.escape, local)), lambda found: local[found[0]], text)
    assert "10.0.0." not in text, "the proxy would connect to another machine"
    return text


def _make_certificate(folder: Path) -> Path:
    """Writes a key and a certificate for 127.0.0.1, under the names in the docs. Returns the certificate."""
    certificate, key = folder / "mufakat.pem", folder / "mufakat.key"
    subprocess.run(
        [
            "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
            "-subj", "/CN=proxy", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate,
        ],
        check=True, capture_output=True,
    )  # fmt: skip
    (folder / "mufakat-with-key.pem").write_text(certificate.read_text() + key.read_text())
    return certificate


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
