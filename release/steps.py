"""Runs the steps of a release in a temporary folder. The tests come last, because they take longest."""

import secrets
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from release import image, packages
from release.checks import run_checks
from release.cluster import check_client, check_nodes, running_cluster
from release.commands import uninterrupted
from release.licences import dependency_list
from release.report import CHECKSUMS, step, summary, write_checksums
from release.repository import Plan, commit_release, deliver

DEPENDENCIES = "DEPENDENCIES.txt"

CLUSTER_CHECKS = "3 nodes: version, /openapi.json, web page, lock, queue, cache"
CLIENT_CHECKS = "version; lock, queue and cache calls"


def release(plan: Plan) -> None:
    """Makes the release and prints its summary. Raises ReleaseError if a step fails."""
    began, base = time.monotonic(), image.choose_base(plan)
    with TemporaryDirectory(prefix="mufakat-release-") as folder:
        source, artifacts = Path(folder) / "mufakat", Path(folder) / "artifacts"
        with step(f"Committing version {plan.version} in a temporary clone"):
            commit = commit_release(plan, source)
        with step(f"Preparing the image build on {base}"):
            image.prepare(plan, source, base)
        artifacts.mkdir()
        checked = make_artifacts(plan, source, base, artifacts)
        passed = run_checks(source)
        write_checksums(artifacts)
        checked[CHECKSUMS] = f"verify with `sha256sum -c {CHECKSUMS}`"
        with uninterrupted():
            deliver(plan, source, artifacts)
            print(summary(plan, commit, checked, passed, time.monotonic() - began), flush=True)


def make_artifacts(plan: Plan, source: Path, base: str, artifacts: Path) -> dict[str, str]:
    """Fills the folder `artifacts`. Returns what was checked, by file name."""
    work = source.parent
    servers, libraries = make_packages(source, plan.version, artifacts, work)
    with step("Listing the dependencies and their licences"):
        text = dependency_list(source, _environment(work, servers[0]), _environment(work, libraries[0]), base)
        (artifacts / DEPENDENCIES).write_text(text, "utf-8")
    with step(f"Building the image on {base}"):
        saved = image.build(plan, source, base, artifacts)
    with step(f"Checking a cluster from {saved.name}"), image.loaded(plan, saved) as name:
        environ = {"MUFAKAT_IMAGE": name, "COMPOSE_PROJECT_NAME": f"mufakat-release-{secrets.token_hex(4)}"}
        (work / "containers").mkdir()
        with running_cluster(_command_of(source), work / "containers", "docker", **environ) as cluster:
            check_nodes(cluster, source, plan.version)
            for library in libraries:
                check_client(cluster, _environment(work, library), plan.version)
    return {
        **{path.name: f"installed; {CLUSTER_CHECKS}" for path in servers},
        **{path.name: f"installed; {CLIENT_CHECKS}" for path in libraries},
        saved.name: f"loaded; {CLUSTER_CHECKS}",
        DEPENDENCIES: f"all licences are known; the image's base is {base}",
    }


def make_packages(
    source: Path, version: str, artifacts: Path, work: Path
) -> tuple[tuple[Path, Path], tuple[Path, Path]]:
    """Builds, installs and checks the packages. Returns (wheel, archive) of the server and of the library."""
    with step("Building the source archives, and the wheels from them"):
        servers = packages.build(packages.SERVER, source, version, artifacts)
        libraries = packages.build(packages.LIBRARY, source, version, artifacts)
    with step("Downloading the locked dependencies"):
        packages.download_dependencies(source, work / "dependencies")
    for package in (*servers, *libraries):
        with step(f"Installing {package.name} in an empty environment"):
            packages.install(package, work / "dependencies", _environment(work, package))
    for server, library in zip(servers, libraries, strict=True):
        environment = _environment(work, server)
        with (
            step(f"Checking a cluster from {server.name}"),
            running_cluster([environment / "bin" / "mufakat"], environment) as cluster,
        ):
            check_nodes(cluster, source, version)
            # The server's packages contain a copy of the library.
            for client in (server, library):
                check_client(cluster, _environment(work, client), version)
    return servers, libraries


def _command_of(source: Path) -> tuple[str, ...]:
    """Returns the `mufakat` command of a clone. An installed command has no compose files."""
    # PYTHONPATH would also reach docker-compose, and our folder `docker` would hide its package of that name.
    path = [str(source), str(source / packages.LIBRARY.folder)]
    program = f"import sys; sys.path[:0] = {path!r}; from mufakat_server.services.cli.entry import main; main()"
    return sys.executable, "-c", program


def _environment(work: Path, package: Path) -> Path:
    """Returns the folder of the virtual environment for a wheel or an archive."""
    return work / f"{package.name.partition('-')[0]}{package.suffix}"
