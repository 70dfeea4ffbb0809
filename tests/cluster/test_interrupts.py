"""Tests that cleanup after Ctrl-C ends, even if the interrupt left the internal lock of a `Popen` held."""

import os
import subprocess
import sys
import threading

import pytest

from docker.monitoring import server
from mufakat import testing
from mufakat_server.common.system.start_mark import start_mark
from mufakat_server.services.tools.launcher.backends import docker_engine
from tests.cluster.tools import free_port, wait_until
from tests.helpers import WITHIN_SECONDS


def build_image(folder):
    docker_engine.run_logged(("sleep", "600"), "Building", log_path=folder / "log")


def start_prometheus(folder):
    with server.prometheus(folder, free_port()):
        pass


def start_test_cluster(_):
    with testing.Cluster(1):
        pass


@pytest.mark.parametrize("program", [build_image, start_prometheus, start_test_cluster])
def test_interrupt_inside_popen_ends_the_child_and_does_not_hang(program, tmp_path, monkeypatch):
    """`Popen.poll` and `Popen.wait(timeout)` acquire a lock before their `try`. The interrupt arrives in between."""
    (tmp_path / "prometheus").write_text("#!/bin/sh\nexec sleep 600\n")
    (tmp_path / "prometheus").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setattr(docker_engine, "INTERRUPTED_SECONDS_MAX", 0.05)
    monkeypatch.setattr(server, "STOP_SECONDS_MAX", 0.05)
    monkeypatch.setattr(testing, "STOP_SECONDS_MAX", 0.05)
    # `Popen` polls abandoned children of earlier tests, and the interrupt would arrive there.
    monkeypatch.setattr(subprocess, "_active", [])
    children, interrupted = [], threading.Event()

    def interrupt(frame, event, function):
        if event == "c_return" and function.__name__ == "acquire" and frame.f_globals is vars(subprocess):
            children.append(frame.f_locals["self"])
            raise KeyboardInterrupt

    def run():
        sys.setprofile(interrupt)
        try:
            program(tmp_path)
        except KeyboardInterrupt:
            interrupted.set()

    # The program runs in a thread, so that a hang fails only this test.
    threading.Thread(target=run, daemon=True).start()

    assert interrupted.wait(WITHIN_SECONDS)
    wait_until(lambda: start_mark(children[0].pid) is None)
