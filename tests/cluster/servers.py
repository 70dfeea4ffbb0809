"""Runs nodes with `mufakat serve` and only environment variables, as containers and servers do."""

import shutil
from pathlib import Path

from bench.node import START_SECONDS_MAX, Node, wait_all_ready
from tests.cluster import forks
from tests.cluster.tools import COMMAND, ask, free_node_port, node_environ, start_node, wait_until

ADMIN = "a-token-of-the-admin-0123"
HEADERS = {"Authorization": f"Bearer {ADMIN}"}


class Servers:
    """The initial members n1 to n3, and further nodes up to n5. Use it in a `with` block."""

    def __init__(self, folder: Path, **settings: str) -> None:
        self.folder, self.settings = folder, settings
        first = free_node_port()
        self.ports = {f"n{number}": first + number - 1 for number in range(1, 6)}
        self.nodes: dict[str, Node] = {}

    def __enter__(self) -> Servers:
        return self

    def __exit__(self, *_) -> None:
        self.kill(*self.nodes)

    def listed(self, *ids: str) -> str:
        return ",".join(f"{id}=127.0.0.1:{self.ports[id]}" for id in ids)

    def _settings_of(self, id: str) -> dict[str, str]:
        return {
            "node_id": id,
            "cluster": self.listed("n1", "n2", "n3"),
            "join_as": f"127.0.0.1:{self.ports[id]}",
            "cluster_secret": "a-secret-of-many-letters",
            "auth_tokens": f"admin:{ADMIN}",
            "data_dir": str(self.folder / id),
            "log_file": str(self.folder / f"{id}.log"),
            "home": str(self.folder / "no-home"),
            **self.settings,
        }

    def environ_of(self, id: str) -> dict[str, str]:
        return node_environ(**self._settings_of(id))

    def start(self, *ids: str, command: tuple[str, ...] = COMMAND) -> None:
        for id in ids:
            self.nodes[id] = start_node(
                self.ports[id], command=command, popen=forks.popen_with_releases, **self._settings_of(id)
            )

    def kill(self, *ids: str) -> None:
        for id in ids:
            self.nodes.pop(id).kill()

    def wipe(self, *ids: str) -> None:
        self.kill(*(id for id in ids if id in self.nodes))
        for id in ids:
            shutil.rmtree(self.folder / id)

    def wait_ready(self, *ids: str) -> None:
        wait_all_ready(self.nodes[id] for id in ids)

    def wait_logs(self, id: str, text: str) -> None:
        log = self.folder / f"{id}.log"
        wait_until(lambda: log.exists() and text in log.read_text(), timeout_seconds=START_SECONDS_MAX, what=text)

    def ask(self, id: str, path: str, body=None, *, status: int = 200):
        found, answer = ask(self.ports[id], path, body, headers=HEADERS)
        assert found == status, answer
        return answer

    def run(self, id: str, *words, code: int = 0, input: bytes = b""):
        """Runs a command with the environment of a node. Returns its output, and after a failure its errors."""
        done = forks.run(map(str, words), env=self.environ_of(id), input=input, timeout=180)
        assert done.returncode == code, done.stderr.decode()
        is_backup = words == ("backup", "-")
        return done.stdout if is_backup else (done.stderr if code else done.stdout).decode()
