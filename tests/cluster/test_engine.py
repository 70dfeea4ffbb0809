"""services/launcher/engine.py and containers.py with a stand-in for `docker`: what is run, and what of it is shown."""

import os
import re
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from mufakat_server.services.launcher import containers, printing
from mufakat_server.services.launcher.containers import DockerBackend
from mufakat_server.services.launcher.engine import FAILURE_LINES, Engine, follow_docker, run_logged
from mufakat_server.services.launcher.errors import ClusterError, InTheWay
from mufakat_server.services.launcher.home import Home, Record, new_cluster
from mufakat_server.services.launcher.log_view import LogView
from tests.cluster.tools import free_port_offset, wait_until

#: Says much, and does as it is told by the files beside it: `code` has the exit code, `ps` the containers, `volume`
#: the volumes, `run` what a command in a container finds. Notes in `called` what it was called with.
DOCKER = """#!{python}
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
    """The folder of the stand-in, which is what `docker` calls from now on."""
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


def test_containers_see_the_certificates_that_the_cluster_here_uses(backend):
    """Its settings name files of this machine, and compose shows their folder to every node."""
    settings = {"MUFAKAT_TLS_CERT": "/home/me/certs/{node}.pem", "MUFAKAT_TLS_CA": "/home/me/certs/ca.pem"}
    backend.cluster = replace(backend.cluster, settings=settings)

    environ = backend.compose_environ()

    assert environ["MUFAKAT_CERTS"] == "/home/me/certs"
    assert [environ[name] for name in settings] == ["/certs/{node}.pem", "/certs/ca.pem"]


def test_containers_are_told_where_redis_clients_come_in(backend):
    """Compose has to publish some port, so a cluster without them closes them inside."""
    first = 6380 + backend.cluster.record.port_offset
    names = ("MUFAKAT_CONTAINER_REDIS_PORT", "MUFAKAT_REDIS_PORT_NODE1", "MUFAKAT_REDIS_PORT_NODE3")

    before = backend.compose_environ()
    backend.cluster = replace(backend.cluster, settings={"MUFAKAT_REDIS_PORT": "0"})
    after = backend.compose_environ()

    assert ["6380", str(first), str(first + 2)] == [before[name] for name in names]
    assert ["0", "0", "0"] == [after[name] for name in names]


def test_compose_shows_how_long_it_works_and_nothing_of_what_it_says(backend, tmp_path, capfd, monkeypatch):
    """A build says hundreds of lines, of which nobody needs one where it works."""
    monkeypatch.setattr(printing, "PROGRESS_SECONDS", 0.0)
    backend.start_all()

    output, errors = capfd.readouterr()
    # A busy machine takes long enough for more than one.
    assert re.fullmatch(r"(Making the containers \(\d+ s\)\n)+", output), output
    assert errors == ""
    assert (tmp_path / "home" / "compose-up.log").read_text().splitlines()[-1] == "line 499"


def test_a_container_is_stopped_in_words_that_every_engine_knows(backend, docker):
    assert backend.stop(backend.topology.node("node1")) == set()

    assert "stop -t 15 container-of-node1\n" in (docker / "called").read_text()


def test_a_node_without_a_container_can_be_dismissed(backend, docker):
    """As after a command that was interrupted before it made one."""
    backend.dismiss(backend.topology.node("node3"))

    assert "stop" not in (docker / "called").read_text()


def test_what_watches_the_nodes_ends_with_them(backend, monkeypatch):
    """Compose leaves containers of a profile that is not named, and with them the network."""
    profiles: list[str | None] = []

    def run_compose(*_: object, environ: dict[str, str], **__: object) -> int:
        profiles.append(environ.get("COMPOSE_PROFILES"))
        return 0

    monkeypatch.setattr(containers, "run_logged", run_compose)
    backend.start_all()
    backend.end_all()

    assert profiles == [None, "monitoring"]


def test_of_a_compose_that_fails_the_end_is_shown_and_where_the_rest_is(backend, docker, tmp_path, capfd):
    (docker / "code").write_text("17")

    with pytest.raises(ClusterError, match="the lines above say why"):
        backend.start_all()

    errors = capfd.readouterr().err.splitlines()
    assert errors[:-1] == [f"  line {number}" for number in range(500 - FAILURE_LINES, 500)]
    assert str(tmp_path / "home" / "compose-up.log") in errors[-1]


def test_a_new_cluster_does_not_begin_on_what_another_one_stored(backend, docker):
    """Its nodes would end at once: the volumes carry the id of the cluster that they are of. Those of fc3f489 say
    none, and after its `down` nothing is left that describes the cluster."""
    (docker / "ps").write_text("")
    (docker / "volume").write_text("mufakat_node1\nmufakat_node2\n")
    backend.prepare()

    (docker / "run").write_text("/stored/mufakat_node1/CLUSTER\n")
    with pytest.raises(InTheWay, match="`docker volume rm mufakat_node1 mufakat_node2`"):
        backend.prepare()

    run = next(line for line in (docker / "called").read_text().splitlines() if line.startswith("run"))
    assert "--volume mufakat_node1:/stored/mufakat_node1:ro" in run and run.endswith("-name CLUSTER")


@pytest.mark.parametrize(
    ("environ", "says"),
    [(["MUFAKAT_CLUSTER_ID=", "MUFAKAT_NODE_ID=node1"], True), (["MUFAKAT_NODE_ID=node1"], False)],
)
def test_containers_of_fc3f489_are_known_by_their_settings(backend, environ, says, monkeypatch):
    """They do not say of which cluster they are. Who has started others with compose has to be told from them."""
    monkeypatch.setattr(DockerBackend, "_containers", lambda _: {"node1": {"Config": {"Env": environ}}})

    assert backend.says_cluster(backend.topology.node("node1")) == says


def test_a_finished_image_is_used_as_it_is(backend, docker):
    """A machine without a way to any registry has one that was carried there."""
    (docker / "ps").write_text("")
    home, cluster, engine = Home(docker.parent / "home"), backend.cluster, Engine("20.10", ("docker", "compose"))

    DockerBackend(home, cluster, engine, environ={"MUFAKAT_IMAGE": "mufakat:carried"}).prepare()

    called = (docker / "called").read_text()
    assert "image inspect --format {{.Id}} mufakat:carried\n" in called
    assert " build" not in called


def test_a_command_that_cannot_be_run_or_kept_is_one_sentence(tmp_path):
    with pytest.raises(ClusterError, match="`nowhere-to-be-found` cannot be run"):
        run_logged(("nowhere-to-be-found",), "Trying", log_path=tmp_path / "log")
    (tmp_path / "home").touch()
    with pytest.raises(ClusterError, match="home"):
        run_logged((sys.executable, "-c", ""), "Trying", log_path=tmp_path / "home" / "log")


def test_a_command_that_is_followed_ends_with_whoever_follows(docker):
    lines = follow_docker("events")
    (pid,) = wait_until(lambda: next(lines))

    lines.close()

    with pytest.raises(ProcessLookupError):
        os.kill(int(pid), 0)


def test_an_interrupted_command_is_ended(tmp_path):
    """Ctrl-C during a build must not leave the build behind."""
    program = (
        "from pathlib import Path; from mufakat_server.services.launcher.engine import run_logged; import sys; "
        "run_logged((sys.executable, '-c', 'import os, time; print(os.getpid(), flush=True); time.sleep(600)'), "
        "'Trying', log_path=Path(sys.argv[1]))"
    )
    log = tmp_path / "log"
    with subprocess.Popen(
        [sys.executable, "-c", program, str(log)], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        cwd=Path(__file__).parents[2], start_new_session=True,
    ) as process:  # fmt: skip
        wait_until(lambda: log.exists() and log.read_text().endswith("\n"))
        process.send_signal(signal.SIGINT)
        process.wait(20)

    with pytest.raises(ProcessLookupError):
        os.kill(int(log.read_text()), 0)


@pytest.mark.parametrize("follow", [False, True])
def test_logs_of_containers_are_one_log_by_time(backend, docker, follow, capfd):
    """As those of processes; what the engine says beside them is shown, too."""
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
    # Followed lines are in order as far as they come together.
    assert follow or told == sorted(told)
    assert all("--tail 7" in call and ("--follow" in call) == follow for call in calls)
