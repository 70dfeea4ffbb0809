"""Starts and queries a Prometheus server for a local cluster.

The installed `prometheus` runs in its own folder, with copies of the config files that the container uses. The
scrape interval can be shortened so that graphs appear quickly.
"""

import json
import shutil
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parent
HOST, PORT = "127.0.0.1", 9090
#: The interval in prometheus.yml, which is meant for production.
USUAL_INTERVAL = "15s"
#: The first line of the scrape job in prometheus.yml.
JOB = "  - job_name: mufakat\n"
START_SECONDS_MAX = 60.0
STOP_SECONDS_MAX = 20.0
ANSWER_SECONDS_MAX = 10.0
POLL_SECONDS = 0.1
LOG_LINES = 8


class MonitoringFailed(RuntimeError):
    """Prometheus could not be started or queried. The message gives the reason and the remedy."""


class Prometheus:
    """A client for the Prometheus HTTP API. All methods raise `MonitoringFailed` if the request fails."""

    def __init__(self, address: str) -> None:
        self.address = address

    def ask(self, path: str, **parameters: str | float) -> Any:
        """Returns the `data` field from an API endpoint such as `alerts` or `targets`."""
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.urlopen(url, timeout=ANSWER_SECONDS_MAX) as answer:
                return json.load(answer)["data"]
        except urllib.error.HTTPError as error:
            raise MonitoringFailed(f"Prometheus refuses {path}: {error.read().decode()}") from error
        except (OSError, ValueError) as error:
            raise MonitoringFailed(f"No Prometheus answers at {self.address}.") from error

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Runs an instant query. Each series in the result has `metric` (its labels) and `value`."""
        found: list[dict[str, Any]] = self.ask("query", query=expression)["result"]
        return found

    def query_range(self, expression: str, begin: float, end: float, step: float) -> list[dict[str, Any]]:
        """Runs a range query. Each series in the result has `metric` (its labels) and `values`."""
        answer = self.ask("query_range", query=expression, start=begin, end=end, step=step)
        found: list[dict[str, Any]] = answer["result"]
        return found


def write_targets(folder: Path, cluster: str, nodes: Mapping[str, str], *, scheme: str = "http") -> None:
    """Writes the scrape targets. A Prometheus that runs in `folder` reloads them automatically.

    Args:
        cluster: Value of the label `cluster`.
        nodes: Node name -> `host:port`.
        scheme: `https` if the nodes use TLS.
    """
    shared = {"cluster": cluster, "__scheme__": scheme}
    told = [{"targets": [address], "labels": {**shared, "instance": name}} for name, address in nodes.items()]
    draft = folder / "targets.new"
    # JSON is valid YAML.
    draft.write_text(json.dumps(told, indent=1), "utf-8")
    draft.replace(folder / "targets.yml")


def write_settings(
    folder: Path, *, token: str = "", ca: str = "", interval: str = USUAL_INTERVAL, alerts: str | None = None
) -> None:
    """Writes the Prometheus configuration, the rules and the token to `folder`.

    Args:
        token: Access token for nodes that require authentication.
        ca: CA file for the nodes' certificates. If empty, the system's CAs are used.
        interval: Scrape and rule evaluation interval.
        alerts: Rules to use instead of alerts.yml.
    """
    (folder / "secret").mkdir(mode=0o700, parents=True, exist_ok=True)
    (folder / "secret" / "token").write_text(token, "utf-8")
    settings = (FOLDER / "prometheus.yml").read_text("utf-8").replace(USUAL_INTERVAL, interval)
    if ca:
        # JSON is valid YAML.
        settings = settings.replace(JOB, f"{JOB}    tls_config: {json.dumps({'ca_file': ca})}\n")
    (folder / "prometheus.yml").write_text(settings, "utf-8")
    (folder / "alerts.yml").write_text(alerts or (FOLDER / "alerts.yml").read_text("utf-8"), "utf-8")


@contextmanager
def prometheus(folder: Path, port: int) -> Iterator[tuple[Prometheus, subprocess.Popen[bytes]]]:
    """Runs a local Prometheus for the duration of the context. Waits until it is ready.

    Args:
        folder: Contains the configuration and the targets, and receives the log and the data.
    Raises:
        MonitoringFailed: Prometheus is not installed or does not start.
    """
    program = shutil.which("prometheus")
    if program is None:
        raise MonitoringFailed(
            "`prometheus` is not installed. On Debian: apt-get install --no-install-recommends prometheus."
        )
    address = f"{HOST}:{port}"
    command = (
        program,
        f"--config.file={folder / 'prometheus.yml'}",
        f"--storage.tsdb.path={folder / 'data'}",
        f"--web.listen-address={address}",
    )
    with open(folder / "prometheus.log", "wb") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        _wait(process, address, folder / "prometheus.log")
        yield Prometheus(address), process
    finally:
        # Both waits need a timeout. Ctrl-C inside `Popen.poll` or `Popen.wait` can leave the internal lock of `Popen`
        # held, and a wait without a timeout would then block forever.
        for end in (process.terminate, process.kill):
            end()
            with suppress(subprocess.TimeoutExpired):
                process.wait(STOP_SECONDS_MAX)


def _wait(process: subprocess.Popen[bytes], address: str, log: Path) -> None:
    until = time.monotonic() + START_SECONDS_MAX
    while process.poll() is None and time.monotonic() < until:
        with suppress(OSError), urllib.request.urlopen(f"http://{address}/-/ready", timeout=ANSWER_SECONDS_MAX):
            return
        time.sleep(POLL_SECONDS)
    said = "\n".join(log.read_text("utf-8", "replace").splitlines()[-LOG_LINES:])
    raise MonitoringFailed(f"Prometheus does not start on {address}. Its log ends with:\n{said}")
