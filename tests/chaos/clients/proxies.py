"""Runs nginx or HAProxy on loopback, with the configurations of docs/operate/proxies.md.

Only addresses, ports, the token and the paths of certificates are replaced.
"""

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.chaos.clients.programs import documented_file
from tests.cluster.tools import Cluster, free_port, wait_until
from tests.languages import kill_with_children
from tests.redis_clients.work import redis_ports
from tests.tls import Authority

PROXIES = ("nginx", "HAProxy")
NGINX_FILE, HAPROXY_FILE = "/etc/nginx/conf.d/mufakat.conf", "/etc/haproxy/haproxy.cfg"
#: The token of HAProxy's check of the Redis ports.
TOKEN = "token-of-the-proxy"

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
    #: The certificate of the proxy's authority, which clients must trust.
    certificate: Path

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"


def running_proxy(name: str, cluster: Cluster, folder: Path) -> AbstractContextManager[Proxy]:
    """Runs one of `PROXIES` in the new directory `folder`. Skips the test if the proxy is not installed."""
    return proxy_of(name, cluster.ports(), redis_ports(cluster).values(), folder)


@contextmanager
def proxy_of(name: str, http: Iterable[int], redis: Iterable[int], folder: Path) -> Iterator[Proxy]:
    """Works like `running_proxy`, for the nodes with these ports."""
    # Debian installs both in a folder that is only in the PATH of root.
    program = shutil.which(name.lower(), path=os.environ["PATH"] + os.pathsep + "/usr/sbin")
    if program is None:
        pytest.skip(f"{name} is not installed; on Debian: apt-get install {name.lower()}")
    folder.mkdir(parents=True)
    proxy = Proxy(free_port(), free_port(), _make_certificate(folder))
    if name == "nginx":
        command = [program, *_configure_nginx(proxy, http, folder)]
    else:
        command = [program, *_configure_haproxy(proxy, http, redis, folder)]
    log = folder / "proxy.log"
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output, process_group=0) as process:
        try:
            wait_until(lambda: process.poll() is not None or _is_listening(proxy.port), what=f"{name} listens")
            assert process.poll() is None, log.read_text()
            yield proxy
        finally:
            kill_with_children(process)


def _configure_nginx(proxy: Proxy, http: Iterable[int], folder: Path) -> list[str]:
    """Writes the configuration, and returns the arguments of the command."""
    local = {"listen 443": f"listen 127.0.0.1:{proxy.port}", "/etc/ssl": str(folder)}
    local |= _nodes_at(8000, http)
    (folder / "mufakat.conf").write_text(_replaced(documented_file(NGINX_FILE), local))
    (folder / "nginx.conf").write_text(NGINX_MAIN)
    return ["-p", str(folder), "-c", "nginx.conf"]


def _configure_haproxy(proxy: Proxy, http: Iterable[int], redis: Iterable[int], folder: Path) -> list[str]:
    """Writes the configuration, and returns the arguments of the command."""
    local = {":443": f"127.0.0.1:{proxy.port}", ":6379": f"127.0.0.1:{proxy.redis_port}", "/etc/ssl": str(folder)}
    local |= {":7999": f":{free_port()}", "<CLIENT_TOKEN>": TOKEN}
    local |= _nodes_at(8000, http) | _nodes_at(6380, redis)
    (folder / "haproxy.cfg").write_text(_replaced(documented_file(HAPROXY_FILE), local))
    return ["-db", "-f", str(folder / "haproxy.cfg")]


def _nodes_at(documented: int, ports: Iterable[int]) -> dict[str, str]:
    """Maps the nodes' addresses in the docs to their addresses in the test."""
    return {f"10.0.0.{number}:{documented}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}


def _replaced(text: str, local: Mapping[str, str]) -> str:
    """Replaces all keys of `local` in one pass, so that no key matches a part of a replacement."""
    assert all(there in text for there in local)
    text = re.sub("|".join(map(re.escape, local)), lambda found: local[found[0]], text)
    assert "10.0.0." not in text, "the proxy would connect to another machine"
    return text


def _make_certificate(folder: Path) -> Path:
    """Writes a key and a certificate for 127.0.0.1, under the names in the docs. Returns the CA's certificate."""
    files = Authority(folder).issue("127.0.0.1", file="mufakat")
    (folder / "mufakat-with-key.pem").write_text(Path(files.cert).read_text() + Path(files.key).read_text())
    return Path(files.ca)


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
