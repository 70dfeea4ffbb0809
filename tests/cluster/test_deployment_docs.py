"""Tests that the settings in docs/operate/deployment.md form a cluster. Loopback addresses replace the hosts.

These nodes require access tokens, so the examples of docs/operate/security.md also run against them.
"""

import contextlib
import itertools
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import redis
import yaml

import mufakat.sync
from bench.node import is_ready
from mufakat_server.services.app import CANNOT_LISTEN_CODE
from mufakat_server.services.cli.node_settings import take_env_file
from mufakat_server.services.tools.launcher.access import own_address
from mufakat_server.services.tools.launcher.backends.containers import OTHER_VOLUMES
from mufakat_server.services.tools.launcher.recovery.backup_archive import verify_all
from tests.cluster.doc_runner import DocRunner
from tests.cluster.tools import COMMAND, ROOT, free_node_port, free_port_offset, wait_until
from tests.helpers import code_blocks
from tests.library.blocking import warm_up, without_the_loop
from tests.tiers import needs_loopback_range

pytestmark = [pytest.mark.cluster, pytest.mark.long]

(WRITING,) = code_blocks("operate/deployment.md", "bash")
(QUEUE_SETTINGS,) = code_blocks("operate/deployment.md", "ini")
PAGE = (ROOT / "docs/operate/deployment.md").read_text("utf-8")
SYSTEMD = ROOT / "docker" / "systemd"
UNIT = (SYSTEMD / "mufakat.service").read_text("utf-8")
#: Limit for the `systemd-analyze security` score (0 to 10). An unrestricted service scores 9.6.
EXPOSURE_MAX = 1.5
#: The documented client port of each group in the separated topology.
GROUP_PORTS = {"lock": 8000, "queue": 8100, "cache": 8200}


def written_settings(file: Path) -> str:
    """Runs the page's command that writes the settings of the first host, and returns them."""
    subprocess.run(["sh", "-c", WRITING.replace("/etc/mufakat.env", shlex.quote(str(file)))], check=True)
    return file.read_text()


def client_token(settings: str) -> str:
    (token,) = re.findall(r"client:(\w+)", settings)
    return token


def settings_of(first: str, number: int, port: int, folder: Path) -> Path:
    """Derives the /etc/mufakat.env of one host from that of the `first`. Writes it into `folder`."""
    text = first.replace("MUFAKAT_NODE_ID=node1", f"MUFAKAT_NODE_ID=node{number}")
    text = text.replace("MUFAKAT_LISTEN_HOST=10.0.0.1", f"MUFAKAT_LISTEN_HOST=10.0.0.{number}")
    file = folder / f"{number}.env"
    # Keep the documented distance between the Redis port and the client port.
    text = text.replace("6380", str(port - 8000 + 6380))
    file.write_text(text.replace("10.0.0.", "127.0.0.").replace(":8000", f":{port}"))
    return file


def separated_settings_of(first: str, number: int, group: str, offset: int, folder: Path) -> Path:
    """Derives a node's settings from those of queue1, as the page says. Writes them into the host's `folder`."""
    *own, site = QUEUE_SETTINGS.splitlines(keepends=True)
    text = "".join(own).replace("queue", group).replace(":8100", f":{GROUP_PORTS[group]}") + site
    text = text.replace(f"ID={group}1", f"ID={group}{number}").replace("HOST=10.0.0.1", f"HOST=10.0.0.{number}")
    text += "".join(re.findall(r"^MUFAKAT_(?:CLUSTER_SECRET|AUTH_TOKENS)=.*\n", first, re.MULTILINE))
    if group == "cache":
        text += "".join(re.findall(r"^MUFAKAT_REDIS_.*\n", first, re.MULTILINE)).replace("node", "cache")
    text = re.sub(r"\b(8[012]00|6380)\b", lambda port: str(int(port[0]) + offset), text)
    folder.mkdir(exist_ok=True)
    file = folder / f"mufakat-{group}.env"
    file.write_text(text.replace("10.0.0.", "127.0.0."))
    return file


def template_unit() -> str:
    """Returns the unit that the page's `sed` command makes for the separated topology."""
    (command,) = re.findall(r"^(sed .*) > /etc/systemd/system/mufakat@\.service$", PAGE, re.MULTILINE)
    return subprocess.run(shlex.split(command), cwd=ROOT, capture_output=True, text=True, check=True).stdout


def started_by_systemd(settings: Path, *, instance: str = "") -> tuple[list[str], dict[str, str]]:
    """Returns the command and the environment with which the unit, or an `instance` of its template, starts."""
    unit = template_unit().replace("%i", instance) if instance else UNIT
    assert f"LoadCredential=settings:/etc/{settings.name if instance else 'mufakat.env'}\n" in unit
    unit = unit.replace("${CREDENTIALS_DIRECTORY}/settings", str(settings))
    unit = unit.replace("/var/lib/mufakat", str(settings.parent if instance else settings.with_suffix("")))
    (arguments,) = re.findall(r"^ExecStart=\S+/mufakat (.*)$", unit, re.MULTILINE)
    environ = dict(re.findall(r"^Environment=(\w+)=(.*)$", unit, re.MULTILINE))
    return [*COMMAND, *arguments.split()], {"PATH": os.environ["PATH"], **environ}


def back_up(settings: Path) -> None:
    """Runs the nightly backup script with the settings of one host."""
    script = (SYSTEMD / "mufakat-backup").read_text("utf-8")
    for there, here in {
        "/var/backups/mufakat": str(settings.with_name("backups")),
        "/etc/mufakat.env": str(settings),
        "/opt/mufakat/bin/mufakat": str(Path(sys.executable).with_name("mufakat")),
    }.items():
        assert there in script
        script = script.replace(there, here)
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", ""), "cron sends a mail of what it says"


def backed_up(folder: Path) -> set[str]:
    """Returns the groups of the only backup in the folder."""
    (file,) = folder.iterdir()
    return {each.head.group for each in verify_all(file)}


def is_healthy(environ: dict[str, str]) -> bool:
    """Runs the health check of the Dockerfile in the given environment."""
    image = (ROOT / "docker" / "Dockerfile").read_text("utf-8")
    (check,) = re.findall(r"^ +CMD (\[.*\])$", image, re.MULTILINE)
    _, *arguments = json.loads(check)
    return subprocess.run([sys.executable, *arguments], env=environ, capture_output=True, check=False).returncode == 0


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="there is no systemd-analyze")
@pytest.mark.parametrize("name", ["mufakat.service", "mufakat@queue.service"])
def test_systemd_unit_is_valid_and_has_a_low_exposure_score(tmp_path, name):
    unit, text = tmp_path / name, template_unit() if "@" in name else UNIT
    unit.write_text(text.replace("/opt/mufakat/bin/mufakat", sys.executable).replace("User=mufakat", "User=daemon"))

    verified = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    judged = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", f"--threshold={10 * EXPOSURE_MAX:.0f}", unit],
        capture_output=True,
        text=True,
        check=False,
    )

    assert (verified.returncode, verified.stderr) == (0, "")
    assert judged.returncode == 0, judged.stdout


def test_systemd_restarts_the_node_if_its_address_is_not_available():
    """During boot, the address may be assigned after the service starts."""
    assert f"RestartForceExitStatus={CANNOT_LISTEN_CODE}\n" in UNIT


def test_settings_file_overrides_the_unit_environment(tmp_path, monkeypatch):
    """`EnvironmentFile=` has the same precedence. Otherwise a node would ignore the data directory in the file."""
    monkeypatch.setenv("MUFAKAT_DATA_DIR", "/var/lib/mufakat")
    file = tmp_path / "mufakat.env"
    file.write_text("MUFAKAT_DATA_DIR=/data\n")

    take_env_file(file)

    assert os.environ["MUFAKAT_DATA_DIR"] == "/data"


@pytest.mark.parametrize(
    ("environ", "address"),
    [
        ({"MUFAKAT_LISTEN_HOST": "10.0.0.1"}, "10.0.0.1:8000"),
        ({"MUFAKAT_LISTEN_HOST": "0.0.0.0"}, "127.0.0.1:8000"),
        ({"MUFAKAT_LISTEN_HOST": "10.0.0.1", "MUFAKAT_CLUSTER": "node1=db1:8001"}, "db1:8001"),
    ],
)
def test_backup_connects_to_the_address_of_the_local_node(environ, address):
    assert own_address(environ) == address


def test_single_host_container_uses_documented_settings_and_few_privileges():
    composed = yaml.safe_load((ROOT / "docker" / "docker-compose.host.yml").read_text("utf-8"))

    (node,) = composed["services"].values()

    assert f"`{node['env_file']}`" in PAGE
    assert (node["network_mode"], node["read_only"], node["cap_drop"]) == ("host", True, ["ALL"])
    assert "environment" not in node, "it would listen elsewhere than the settings say"
    assert composed["volumes"].keys() <= OTHER_VOLUMES, "`mufakat down --wipe` would delete it"


def test_documented_command_writes_new_secrets_to_a_private_file(tmp_path):
    texts = [written_settings(tmp_path / name) for name in ("one.env", "other.env")]

    assert len(set(re.findall(r"\b[0-9a-f]{32,}\b", "".join(texts)))) == 6
    assert (tmp_path / "one.env").stat().st_mode & 0o777 == 0o600


@needs_loopback_range
def test_documented_settings_form_a_cluster_that_requires_tokens(tmp_path):
    port, first = free_node_port(), written_settings(tmp_path / "first.env")
    with contextlib.ExitStack() as nodes:
        for number in (1, 2, 3):
            command, environ = started_by_systemd(settings_of(first, number, port, tmp_path))
            node = nodes.enter_context(subprocess.Popen(command, cwd=ROOT, env=environ, stderr=subprocess.DEVNULL))
            nodes.callback(node.kill)

        wait_until(lambda: is_ready(port))

        assert is_healthy({"MUFAKAT_LISTEN_HOST": "127.0.0.1", "MUFAKAT_CLIENT_PORT": str(port)})
        assert not is_healthy({"MUFAKAT_LISTEN_HOST": "127.0.0.4", "MUFAKAT_CLIENT_PORT": str(port)})

        back_up(tmp_path / "1.env")
        assert backed_up(tmp_path / "backups") == set(GROUP_PORTS)

        environ = {"PATH": os.environ["PATH"], "CLIENT_TOKEN": client_token(first)}
        with DocRunner(environ, {"8000": str(port)}) as reader:
            # Skip the first block, which starts another cluster with tokens.
            reader.read("operate/security.md", begin=1)


@pytest.mark.nightly
@needs_loopback_range
def test_documented_separated_topology_serves_all_services_through_one_address(tmp_path):
    offset, first = free_port_offset("separated"), written_settings(tmp_path / "first.env")
    with contextlib.ExitStack() as nodes:
        for number, group in itertools.product((1, 2, 3), GROUP_PORTS):
            settings = separated_settings_of(first, number, group, offset, tmp_path / f"host{number}")
            command, environ = started_by_systemd(settings, instance=group)
            node = nodes.enter_context(subprocess.Popen(command, cwd=ROOT, env=environ, stderr=subprocess.DEVNULL))
            nodes.callback(node.kill)
        wait_until(lambda: all(is_ready(port + offset) for port in GROUP_PORTS.values()), timeout_seconds=90)

        queue_node = f"http://127.0.0.1:{8100 + offset}"
        with mufakat.sync.connect(queue_node, token=client_token(first)) as client, client.lock("report"):
            client.queue("jobs").send("first")
            warm_up(client)
            with without_the_loop(client):
                client.cache().put("answer", 42)
        with redis.Redis("127.0.0.1", 6380 + offset, password=client_token(first)) as cache:
            assert cache.get("answer") == b"42"
        back_up(tmp_path / "host1" / "mufakat-queue.env")

        assert backed_up(tmp_path / "host1" / "backups") == set(GROUP_PORTS)
