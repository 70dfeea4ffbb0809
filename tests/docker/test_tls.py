"""Tests that containers can use the certificates of `mufakat certs`, although they run as another user."""

import ssl
import subprocess

import pytest

from tests.cluster.tools import COMMAND, free_port_offset, wait_until
from tests.docker.conftest import ENVIRON

pytestmark = pytest.mark.docker


def test_containers_serve_and_reload_generated_certificates(tmp_path, built_image):
    home, offset = tmp_path / "home", free_port_offset("combined")
    environ = {**ENVIRON, "MUFAKAT_IMAGE": built_image, "MUFAKAT_HOME": str(home)}

    def mufakat(line):
        subprocess.run([*COMMAND, *line.split()], env=environ, umask=0o077, check=True)

    def serves_the_file():
        served = ssl.get_server_certificate(("127.0.0.1", 8001 + offset), ca_certs=home / "certs/ca.pem")
        return served == (home / "certs/node1.pem").read_text()

    mufakat("certs --use")
    try:
        mufakat(f"up --mode docker --topology combined --port-offset {offset}")
        mufakat("lock acquire tls-check --ttl 5")
        assert serves_the_file()

        mufakat("certs")

        wait_until(serves_the_file, timeout_seconds=30)
    finally:
        mufakat("down --wipe")
