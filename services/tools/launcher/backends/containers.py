"""Implements Docker mode, which runs each node in a container.

The compose files define the containers, so a plain `docker compose up` gives the same cluster. Compose starts and
stops the whole cluster. An existing container is started and stopped with `docker` directly, because compose
might also start or stop dependent services. Only compose can give a container new settings, so `restart` uses it.
The state of the containers is always read from the Docker engine.
"""

import contextlib
import json
import os
from collections.abc import Generator, Mapping, Sequence
from pathlib import Path
from typing import Any

from mufakat_cli.advice import CALLER_VARIABLE
from mufakat_cli.version import VARIABLE as VERSION_VARIABLE
from mufakat_server.common.settings.config import AUDIT_NAME
from mufakat_server.common.settings.exposure import is_open_by_accident
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.token_file import FILE_VARIABLE
from mufakat_server.common.settings.variable_names import REDIS_PORT_VARIABLE_PREFIX, SINGLE_HOST_VARIABLE
from mufakat_server.raft.storage.cluster import CLUSTER_NAME
from mufakat_server.services.base.version import VERSION

from ..errors import ClusterError, Conflict, UsageError
from ..home import UP, Cluster, Home, write_file
from ..logs.exits import SEARCHED_LINES, Exit, container_exit
from ..redis_ports import redis_port
from ..settings import ID_VARIABLE, SECRET_VARIABLE
from ..topology import REDIS_PORT, TOPOLOGIES, Node
from .backend import STOP_GRACE_SECONDS, Backend, NodeProcess, check_ports
from .compose_files import address, busy_redis_files, compose_files, port_variable, volume_prefix
from .docker_engine import (
    IMAGE_DEFAULT,
    IMAGE_VARIABLE,
    REVISION_VARIABLE,
    Engine,
    ImageNotBuilt,
    build_advice,
    call_docker,
    ensure_image,
    follow_docker,
    revision,
    run_logged,
)

#: The compose project name. docker/.env sets the same name for running compose directly.
PROJECT_DEFAULT = "mufakat"

#: The settings that hold paths of TLS files. A container sees the folder of these files at `CERTIFICATES_MOUNT`.
CERTIFICATE_VARIABLES = tuple(f"MUFAKAT_{port}TLS_{file}" for port in ("", "PEER_") for file in ("CERT", "KEY", "CA"))
CERTIFICATES_MOUNT = "/certs"
#: A container sees the folder of the token file here.
TOKENS_MOUNT = "/tokens"

#: Sets the Redis port inside the containers. 0 disables the port.
CONTAINER_REDIS_VARIABLE = "MUFAKAT_CONTAINER_REDIS_PORT"

#: This file in the cluster's home folder has the value of MUFAKAT_PUBLISH at the last start.
PUBLISH_FILE = "published-address"

#: Progress text for each compose command.
PROGRESS_TEXTS = {
    "build": "Building the image",
    "up": "Creating the containers",
    "down": "Stopping the containers",
}

#: The compose profile of the monitoring services. `compose down` stops them only if this profile is active.
MONITORING = "monitoring"

#: These volumes do not hold the data of this cluster's nodes.
#: `data` belongs to the multi-host deployment (docker-compose.host.yml).
OTHER_VOLUMES = frozenset({"certs", "prometheus", "data", "cluster-id", "combined-cluster-id"})

PROJECT_LABEL = "com.docker.compose.project"
SERVICE_LABEL = "com.docker.compose.service"

#: Exit codes after a requested stop: 0, or 128 + SIGTERM.
STOPPED_EXIT_CODES = (0, 143)


class DockerBackend(Backend):
    """Runs the nodes of a cluster as the containers of one compose project."""

    mode = "docker"

    def __init__(
        self, home: Home, cluster: Cluster, engine: Engine, *, environ: Mapping[str, str] = os.environ
    ) -> None:
        super().__init__(home, cluster, environ)
        assert cluster.record is not None
        self._port_offset = cluster.record.port_offset
        self._engine = engine
        self._project = environ.get("COMPOSE_PROJECT_NAME") or PROJECT_DEFAULT
        #: The host address on which Docker publishes the client ports.
        self.publish = environ.get("MUFAKAT_PUBLISH") or self._published() or "127.0.0.1"
        self.host = "127.0.0.1" if self.publish == "0.0.0.0" else self.publish

    def _published(self) -> str:
        """Returns the address with which the running cluster was started. A new start never opens ports by itself."""
        if self.cluster.state == UP:
            with contextlib.suppress(FileNotFoundError):
                return (self._home.root / PUBLISH_FILE).read_text("utf-8")
        return ""

    def _compose(self, *arguments: str, variables: Mapping[str, str] | None = None) -> int:
        files = compose_files(self._home, self.topology, self._port_offset)
        files += busy_redis_files(self._home, self.cluster, self.host)
        named = (each for file in files for each in ("-f", str(file)))
        command = (*self._engine.compose, "-p", self._project, *named, *arguments)
        return run_logged(
            command,
            PROGRESS_TEXTS[arguments[0]],
            log_path=self._home.root / f"compose-{arguments[0]}.log",
            environ={**self.compose_environ(), **(variables or {})},
        )

    def compose_environ(self) -> dict[str, str]:
        """Returns the caller's environment plus the variables that the compose files need."""
        ports = {port_variable(node): str(node.client_port) for node in self.topology.nodes}
        redis_ports = {
            port_variable(node, REDIS_PORT_VARIABLE_PREFIX): redis_port(self.cluster, node)
            for node in self.topology.members("cache")
        }
        return {
            **self._environ,
            **self.cluster.settings,
            **_mounted(self.cluster.settings),
            **_mounted_tokens(self.cluster.settings),
            **ports,
            # Compose always publishes the Redis port. If Redis is disabled, we pass 0 and Docker picks a free port.
            **{variable: str(port) for variable, port in redis_ports.items()},
            CONTAINER_REDIS_VARIABLE: str(REDIS_PORT if any(redis_ports.values()) else 0),
            # Commands in these containers must not advise plain Compose, which lacks this cluster's settings.
            CALLER_VARIABLE: "mufakat",
            ID_VARIABLE: self.cluster.id,
            "MUFAKAT_PUBLISH": self.publish,
            SECRET_VARIABLE: self._home.cluster_secret(self._environ),
            VERSION_VARIABLE: VERSION,
            REVISION_VARIABLE: revision(self._environ),
        }

    def _containers(self) -> dict[str, dict[str, Any]]:
        """Returns the output of `docker inspect` for each container, by node id."""
        ids = call_docker(
            "ps", "--all", "--quiet", "--no-trunc", "--filter", f"label={PROJECT_LABEL}={self._project}"
        ).split()
        if not ids:
            return {}
        found = json.loads(call_docker("inspect", *ids))
        return {container["Config"]["Labels"][SERVICE_LABEL]: container for container in found}

    def _container_id(self, node: Node) -> str:
        container = self._containers().get(node.id)
        if container is None:
            raise ClusterError(
                f"The container of {node.id} was removed outside of mufakat. `mufakat down` and `mufakat up` "
                "recreate it and keep its data."
            )
        return str(container["Id"])

    def prepare(self) -> None:
        """Checks for conflicting containers, ports and volumes, and builds or pulls the image.

        Raises ImageNotBuilt if the build fails.
        """
        self.check_access()
        existing = self._containers()
        if existing:
            raise Conflict(
                f"Containers of the compose project {self._project!r} already exist ({', '.join(sorted(existing))}) "
                f"and were not started by this command. Remove them with `{' '.join(self._engine.compose)} -p "
                f"{self._project} down` in docker/ first."
            )
        check_ports(self.publish, [(node.client_port, node) for node in self.topology.nodes], self.moving_advice)
        if prebuilt := self._environ.get(IMAGE_VARIABLE):
            ensure_image(prebuilt)
        elif self._compose("build"):
            raise ImageNotBuilt(
                f"The image could not be built; the lines above say why. {build_advice(self._environ)}"
            )
        self._check_volumes()

    def _check_volumes(self) -> None:
        """Raises Conflict if a new cluster would start on another cluster's volumes, which its nodes would reject.

        Volumes without a cluster id file are accepted, because the release of log version 0 did not write it.
        """
        if self._home.cluster() is None and (volumes := self._volumes()) and self._have_cluster_id(volumes):
            raise Conflict(
                f"Volumes of another cluster exist, but {self._home.root} has no cluster. Set MUFAKAT_HOME to the "
                f"folder of that cluster, or delete its data: `docker volume rm {' '.join(volumes)}`."
            )

    def _have_cluster_id(self, volumes: Sequence[str]) -> bool:
        """Returns True if one of the volumes contains a cluster id file."""
        mounts = [part for each in volumes for part in ("--volume", f"{each}:/stored/{each}:ro")]
        image = self._environ.get(IMAGE_VARIABLE) or IMAGE_DEFAULT
        find = ("find", "/stored", "-maxdepth", "2", "-name", CLUSTER_NAME)
        return bool(call_docker("run", "--rm", "--network", "none", *mounts, image, *find).strip())

    def start_all(self) -> None:
        write_file(self._home.root / PUBLISH_FILE, self.publish)
        if self._compose("up", "--detach", "--no-build"):
            raise ClusterError(
                "The containers could not be started; the lines above say why. `mufakat down` removes "
                "the containers that were created."
            )

    def is_running(self) -> bool:
        return bool(self._containers())

    def end_leftovers(self) -> list[str]:
        # Stop nothing, because unknown containers may belong to someone else. `prepare` reports them as a conflict.
        return []

    def end_all(self) -> None:
        self._down()

    def wipe(self) -> None:
        self._down("--volumes")
        # Delete the volumes of removed nodes separately, because the compose files no longer list them.
        if left := [name for name in self._volumes() if self._is_in_topology(name)]:
            call_docker("volume", "rm", *left)

    def _is_in_topology(self, volume: str) -> bool:
        """Returns True if the volume belongs to the current topology (cluster layout, such as `combined`)."""
        name = volume.removeprefix(f"{self._project}_")
        others = [prefix for other in TOPOLOGIES if other != self.topology.name and (prefix := volume_prefix(other))]
        return name.startswith(volume_prefix(self.topology.name)) and not name.startswith(tuple(others))

    def has_volumes(self) -> bool:
        return bool(self._volumes())

    def _volumes(self) -> list[str]:
        """Returns the node volumes of all topologies."""
        listed = call_docker("volume", "ls", "--quiet", "--filter", f"label={PROJECT_LABEL}={self._project}").split()
        return [name for name in listed if name.removeprefix(f"{self._project}_") not in OTHER_VOLUMES]

    def _down(self, *arguments: str) -> None:
        profile = {"COMPOSE_PROFILES": MONITORING}
        if self._compose("down", "--timeout", str(int(STOP_GRACE_SECONDS)), *arguments, variables=profile):
            raise ClusterError("The containers could not all be removed; the lines above say why.")

    def processes(self) -> dict[str, NodeProcess]:
        containers = self._containers()
        return {node.id: container_process(containers.get(node.id)) for node in self.topology.nodes}

    def process_of(self, node: Node) -> NodeProcess:
        return self.processes().get(node.id) or NodeProcess(None, "elsewhere")

    def exit_of(self, node: Node) -> Exit | None:
        container = self._containers().get(node.id)
        if container is None or container["State"]["Running"] or container["State"]["Status"] == "created":
            return None
        log: list[str] = []
        # `docker logs` fails with some logging drivers.
        with contextlib.suppress(ClusterError):
            log = self.log_tail(node, SEARCHED_LINES)
        return container_exit(container["State"], log)

    def start(self, node: Node) -> None:
        if node.id in self.topology.added and node.id not in self._containers():
            self._create(node)
        else:
            call_docker("start", self._container_id(node))

    def _create(self, node: Node) -> None:
        """Starts a node's container. Compose first replaces it if its settings or its image have changed."""
        image = {IMAGE_VARIABLE: self._image_of(node)}
        if self._compose("up", "--detach", "--no-build", "--no-deps", node.id, variables=image):
            raise ClusterError(f"The container of {node.id} could not be started; the lines above say why.")

    def _image_of(self, node: Node) -> str:
        """Returns the image for a new container: MUFAKAT_IMAGE, or else the image that the cluster already uses."""
        containers = self._containers()
        found = [containers[each.id] for each in (node, *self.topology.nodes) if each.id in containers]
        return self._environ.get(IMAGE_VARIABLE) or (found[0]["Config"]["Image"] if found else IMAGE_DEFAULT)

    def check_access(self) -> None:
        super().check_access()
        if is_open_by_accident(load_settings({**self.cluster.settings, SINGLE_HOST_VARIABLE: self.publish})):
            raise UsageError(
                f"The cluster has no tokens, so anyone who can reach {self.publish} (MUFAKAT_PUBLISH) would have "
                "full access. Run `mufakat config set auth-tokens=admin:TOKEN`, where TOKEN is the output of "
                "`openssl rand -hex 16`. Or run `mufakat config set allow-anonymous=true` if you trust the whole "
                "network."
            )

    def check_restart(self) -> None:
        if (published := self._published()) not in ("", self.publish):
            raise Conflict(
                f"MUFAKAT_PUBLISH is {self.publish} in this shell's environment, but the cluster runs on "
                f"{published}. Unset it, or change the address with `mufakat down` and `mufakat up`."
            )
        super().check_restart()
        if prebuilt := self._environ.get(IMAGE_VARIABLE):
            ensure_image(prebuilt)
        _mounted(self.cluster.settings)

    def restart(self, *nodes: Node) -> set[str]:
        processes = self.processes()
        running = [node for node in nodes if processes[node.id].is_running]
        killed = self.stop(*running) if running else set()
        for node in nodes:
            self._create(node)
        return killed

    def freeze(self, node: Node) -> None:
        call_docker("pause", self._container_id(node))

    def thaw(self, node: Node) -> None:
        call_docker("unpause", self._container_id(node))

    def stop(self, *nodes: Node) -> set[str]:
        # The engine resumes a frozen container after the signal.
        # Use -t, because Docker 28 renamed --time to --timeout.
        call_docker("stop", "-t", str(int(STOP_GRACE_SECONDS)), *map(self._container_id, nodes))
        containers = self._containers()
        return {node.id for node in nodes if container_process(containers.get(node.id)).state != "stopped"}

    def dismiss(self, node: Node) -> None:
        # Check that the container exists, because an interrupted command may have left the node without one.
        if node.id in self._containers():
            self.stop(node)
            call_docker("rm", self._container_id(node))

    def member_address(self, node: Node) -> str:
        return address(node, self._port_offset)

    def is_own(self, node: Node, data_dir: str) -> bool:
        # All containers use the same data path, so `data_dir` cannot reveal that a node belongs to another cluster.
        return True

    def kill(self, node: Node) -> None:
        call_docker("kill", self._container_id(node))

    def log_tail(self, node: Node, lines: int) -> list[str]:
        return call_docker("logs", "--tail", str(lines), self._container_id(node), with_errors=True).splitlines()

    def audit_tail(self, node: Node, lines: int) -> list[str]:
        if self.process_of(node).state != "running":
            return ["(the audit log of a container can be read only while it runs and is not frozen)"]
        # Ignore missing files. The rotated log (`.1`) may not exist yet.
        script = f'cd "$MUFAKAT_DATA_DIR" && cat {AUDIT_NAME}.1 {AUDIT_NAME} 2> /dev/null | tail -n {lines}'
        return call_docker("exec", self._container_id(node), "sh", "-c", script).splitlines()

    def follow_log(self, node: Node, lines: int) -> Generator[list[str]]:
        return follow_docker("logs", "--tail", str(lines), "--follow", self._container_id(node))


def _mounted(settings: Mapping[str, str]) -> dict[str, str]:
    """Returns the compose variables that mount the host's certificate folder into the containers."""
    files = {variable: Path(settings[variable]) for variable in CERTIFICATE_VARIABLES if variable in settings}
    if not files:
        return {}
    folder, *others = sorted({str(file.parent) for file in files.values()})
    if others:
        raise UsageError(f"In Docker mode all TLS files must be in one folder, not in {folder} and {others[0]}.")
    seen = {variable: f"{CERTIFICATES_MOUNT}/{file.name}" for variable, file in files.items()}
    return {"MUFAKAT_CERTS": folder, **seen}


def _mounted_tokens(settings: Mapping[str, str]) -> dict[str, str]:
    """Returns the compose variables that mount the token file's folder. A mount of only the file would keep the old
    content after an editor has replaced the file."""
    if FILE_VARIABLE not in settings:
        return {}
    file = Path(settings[FILE_VARIABLE])
    return {"MUFAKAT_TOKEN_MOUNT": str(file.parent), FILE_VARIABLE: f"{TOKENS_MOUNT}/{file.name}"}


def container_process(container: dict[str, Any] | None) -> NodeProcess:
    """Converts the output of `docker inspect` to a process state. A missing container counts as stopped."""
    if container is None:
        return NodeProcess(None, "stopped")
    state = container["State"]
    if state["Running"]:
        return NodeProcess(int(state["Pid"]), "frozen" if state["Status"] == "paused" else "running")
    # A container that was created but never started counts as stopped, not as dead.
    was_stopped = state["Status"] == "created" or state["ExitCode"] in STOPPED_EXIT_CODES
    return NodeProcess(None, "stopped" if was_stopped else "dead")
