"""Tests the commands and the output of services/tools/launcher/backends/docker_engine.py and containers.py with a
fake `docker`."""

import os
import re
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from mufakat_server.services.tools.launcher import printing
from mufakat_server.services.tools.launcher.backends import containers, docker_engine
from mufakat_server.services.tools.launcher.backends.containers import DockerBackend
from mufakat_server.services.tools.launcher.backends.docker_engine import (
    FAILURE_LINES,
    Engine,
    ImageNotBuilt,
    follow_docker,
    run_logged,
)
from mufakat_server.services.tools.launcher.errors import ClusterError, Conflict
from mufakat_server.services.tools.launcher.home import Home, Record, new_cluster
from mufakat_server.services.tools.launcher.logs.view import LogView
from tests.cluster.tools import free_port_offset, wait_until

pytestmark = pytest.mark.long

#: A verbose fake `docker` that is controlled by files in its directory. `code` has the exit code, `ps` the
#: containers, `volume` the volumes, and `run` the output of `docker run`. It appends its arguments to `called`.
DOCKER = """#!{python} -IS
import json, os, sys, time
from pathlib import Path

arguments = sys.argv[1:]
folder = Path(__file__).parent
with open(folder / "called", "a") as called:
    called.write(" ".join(arguments) + "\\n")
if arguments[0] in ("ps", "volume", "run"):
    print((folder / arguments[0]).read_text())
elif arguments[0] == "inspect":
    state = {{"Running": False, "Status": "exited", "ExitCode": 0}}
    print(json.dumps([
        {{"Id": each, "Config": {{"Labels": {{"com.docker.compose.service": each[-5:]}}}}, "State": state}}
        for each in arguments[1:]
    ]))
elif arguments[0] == "logs":
    second = {{"node1": 2, "node2": 1}}[arguments[-1][-5:]]
    print(json.dumps({{"timestamp": f"2026-11-27T23:11:0{{second}}Z", "level": "info", "event": arguments[-1]}}))
    print("to stderr", file=sys.stderr)
elif arguments[0] == "image" and arguments[-1] == "loaded":
    print("sha256:1")
elif arguments[0] == "events":
    print(os.getpid(), flush=True)
    time.sleep(600)
else:
    for number in range(500):
        print("line", number)
    sys.exit(int((folder / "code").read_text()))
"""


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Installs the fake `docker` on the PATH and returns its directory."""
    folder = tmp_path / "bin"
    folder.mkdir()
    program = folder / "docker"
    program.write_text(DOCKER.format(python=sys.executable))
    program.chmod(0o755)
    (folder / "code").write_text("0")
    (folder / "ps").write_text("container-of-node1\ncontainer-of-node2")
    (folder / "volume").write_text("")
    (folder / "run").write_text("")
    monkeypatch.setenv("PATH", f"{folder}{os.pathsep}{os.environ['PATH']}")
    return folder


@pytest.fixture
def backend(tmp_path: Path, docker: Path) -> DockerBackend:
    engine = Engine("20.10", ("docker", "compose"))
    cluster = replace(new_cluster(), record=Record("docker", "combined", free_port_offset("combined")))
    home = Home(tmp_path / "home")
    home.create()
    return DockerBackend(home, cluster, engine)


def test_containers_get_the_certificates_of_the_cluster(backend):
    """The settings contain host paths, and compose mounts their directory into every container."""
    settings = {"MUFAKAT_TLS_CERT": "/home/me/certs/{node}.pem", "MUFAKAT_TLS_CA": "/home/me/certs/ca.pem"}
    backend.cluster = replace(backend.cluster, settings=settings)

    environ = backend.compose_environ()

    assert environ["MUFAKAT_CERTS"] == "/home/me/certs"
    assert [environ[name] for name in settings] == ["/certs/{node}.pem", "/certs/ca.pem"]


def test_containers_get_their_redis_ports(backend):
    """Compose must publish a port, so a cluster without Redis disables the listener inside the container."""
    first = 6380 + backend.cluster.record.port_offset
    names = ("MUFAKAT_CONTAINER_REDIS_PORT", "MUFAKAT_REDIS_PORT_NODE1", "MUFAKAT_REDIS_PORT_NODE3")

    before = backend.compose_environ()
    backend.cluster = replace(backend.cluster, settings={"MUFAKAT_REDIS_PORT": "0"})
    after = backend.compose_environ()

    assert ["6380", str(first), str(first + 2)] == [before[name] for name in names]
    assert ["0", "0", "0"] == [after[name] for name in names]


def test_compose_output_is_hidden_and_elapsed_time_is_shown(backend, tmp_path, capfd, monkeypatch):
    """A successful build prints hundreds of lines that the user does not need."""
    monkeypatch.setattr(printing, "PROGRESS_SECONDS", 0.0)
    backend.start_all()

    output, errors = capfd.readouterr()
    # A busy host may print several progress lines.
    assert re.fullmatch(r"(Creating the containers \(\d+ s\)\n)+", output), output
    assert errors == ""
    assert (tmp_path / "home" / "compose-up.log").read_text().splitlines()[-1] == "line 499"


def test_container_is_stopped_with_options_that_every_engine_supports(backend, docker):
    assert backend.stop(backend.topology.node("node1")) == set()

    assert "stop -t 15 container-of-node1\n" in (docker / "called").read_text()


def test_node_without_a_container_can_be_dismissed(backend, docker):
    """This happens if a command was interrupted before it created the container."""
    backend.dismiss(backend.topology.node("node3"))

    assert "stop" not in (docker / "called").read_text()


def test_monitoring_containers_stop_with_the_nodes(backend, monkeypatch):
    """Unless their profile is named, compose leaves these containers and the network running."""
    profiles: list[str | None] = []

    def run_compose(*_: object, environ: dict[str, str], **__: object) -> int:
        profiles.append(environ.get("COMPOSE_PROFILES"))
        return 0

    monkeypatch.setattr(containers, "run_logged", run_compose)
    backend.start_all()
    backend.end_all()

    assert profiles == [None, "monitoring"]


def test_failed_compose_shows_its_last_lines_and_the_log_path(backend, docker, tmp_path, capfd):
    (docker / "code").write_text("17")

    with pytest.raises(ClusterError, match="the lines above say why"):
        backend.start_all()

    errors = capfd.readouterr().err.splitlines()
    assert errors[:-1] == [f"  line {number}" for number in range(500 - FAILURE_LINES, 500)]
    assert str(tmp_path / "home" / "compose-up.log") in errors[-1]


@pytest.mark.parametrize(
    ("base", "has_wheels", "advice"),
    [
        ("", False, r"run `make base-image` in .*, and set MUFAKAT_BASE_IMAGE=mufakat-base:local\.$"),
        ("mufakat-base:local", True, r"is not on this host\. .* run `make base-image` in [^=]*$"),
        ("loaded", False, r"why\. If the build cannot reach PyPI, run `make base-image`"),
        ("loaded", True, r"why\. The build uses only the downloaded packages\."),
    ],
)
def test_failed_build_names_what_is_missing(backend, docker, monkeypatch, base, has_wheels, advice):
    (docker / "ps").write_text("")
    (docker / "code").write_text("1")
    monkeypatch.setenv("MUFAKAT_BASE_IMAGE", base)
    monkeypatch.setattr(docker_engine, "WHEELS_CONFIG", docker / ("code" if has_wheels else "pip.conf"))

    with pytest.raises(ImageNotBuilt, match=advice):
        backend.prepare()


def test_new_cluster_rejects_the_volumes_of_another_cluster(backend, docker):
    """The volumes store their cluster id, so new nodes would exit. Volumes of fc3f489 have no id and are accepted."""
    (docker / "ps").write_text("")
    (docker / "volume").write_text("mufakat_node1\nmufakat_node2\n")
    backend.prepare()

    (docker / "run").write_text("/stored/mufakat_node1/CLUSTER\n")
    with pytest.raises(Conflict, match="`docker volume rm mufakat_node1 mufakat_node2`"):
        backend.prepare()

    run = next(line for line in (docker / "called").read_text().splitlines() if line.startswith("run"))
    assert "--volume mufakat_node1:/stored/mufakat_node1:ro" in run and run.endswith("-name CLUSTER")


def test_prebuilt_image_is_used_without_a_build(backend, docker):
    """A host without access to a registry uses an image that was copied to it."""
    (docker / "ps").write_text("")
    home, cluster, engine = Home(docker.parent / "home"), backend.cluster, Engine("20.10", ("docker", "compose"))

    DockerBackend(home, cluster, engine, environ={"MUFAKAT_IMAGE": "mufakat:carried"}).prepare()

    called = (docker / "called").read_text()
    assert "image inspect --format {{.Id}} mufakat:carried\n" in called
    assert " build" not in called


def test_missing_program_or_unwritable_log_raises_cluster_error(tmp_path):
    with pytest.raises(ClusterError, match="`nowhere-to-be-found` cannot be run"):
        run_logged(("nowhere-to-be-found",), "Trying", log_path=tmp_path / "log")
    (tmp_path / "home").touch()
    with pytest.raises(ClusterError, match="home"):
        run_logged((sys.executable, "-c", ""), "Trying", log_path=tmp_path / "home" / "log")


def test_followed_command_is_killed_when_the_generator_is_closed(docker):
    lines = follow_docker("events")
    (pid,) = wait_until(lambda: next(lines))

    lines.close()

    with pytest.raises(ProcessLookupError):
        os.kill(int(pid), 0)


@pytest.mark.parametrize("follow", [False, True])
def test_container_logs_are_merged_by_time(backend, docker, follow, capfd):
    """The format is the same as for local processes. Output on stderr is also shown."""
    nodes = backend.topology.nodes[:2]

    backend.show_logs(nodes, follow=follow, lines=7, view=LogView(["node1", "node2"]))

    lines = capfd.readouterr().out.splitlines()
    told = [line for line in lines if "info" in line]
    calls = [line for line in (docker / "called").read_text().splitlines() if line.startswith("logs")]
    assert sum("to stderr" in line for line in lines) == 2
    assert sorted(told) == [
        "2026-11-27 23:11:01.000 node2  info      container-of-node2",
        "2026-11-27 23:11:02.000 node1  info      container-of-node1",
    ]
    # With `follow`, only lines that arrive together are sorted.
    assert follow or told == sorted(told)
    assert all("--tail 7" in call and ("--follow" in call) == follow for call in calls)
