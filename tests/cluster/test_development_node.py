"""The node of `make dev` has no tokens, so it must listen only on 127.0.0.1."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.tools import free_port, free_port_offset, wait_until
from tests.tiers import needs_loopback_range

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def accepts(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


@needs_loopback_range
def test_node_and_reload_server_listen_on_one_address(tmp_path):
    ports = port, reload_port = 8001 + free_port_offset("combined"), free_port()
    options = ["--root", ".", "--port", str(port), "--aux-port", str(reload_port)]
    settings = {"MUFAKAT_CLIENT_PORT": str(port), "MUFAKAT_DATA_DIR": str(tmp_path)}
    server = subprocess.Popen(
        [Path(sys.executable).with_name("adev"), "runserver", *options, "tests/development_node.py"],
        cwd=Path(__file__).parents[2],
        env=os.environ | settings,
        start_new_session=True,
    )
    try:
        wait_until(lambda: all(accepts("127.0.0.1", each) for each in ports), timeout_seconds=60)

        assert [each for each in ports if accepts("127.0.0.2", each)] == []
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()
