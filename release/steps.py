"""Runs the steps of a release in a temporary folder. The test suites come last, because they take longest."""

import secrets
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from release import image, packages
from release.cluster import check_client, check_nodes, running_cluster
from release.commands import uninterrupted
from release.licences import dependency_list
from release.report import CHECKSUMS, step, summary, table, write_checksums
from release.repository import Plan, commit_release, deliver
from release.suites import run_suites

DEPENDENCIES, TESTS = "DEPENDENCIES.txt", "TESTS.txt"

CLUSTER_CHECKS = "3 nodes: version, /openapi.json, web page, lock, queue, cache"
CLIENT_CHECKS = "version; lock, queue and cache calls"


def release(plan: Plan) -> None:
    """Makes the release and prints its summary. Raises ReleaseError if a step fails."""
    base = image.choose_base(plan)
    with _candidate(plan, base) as (source, commit):
        artifacts = source.parent / "artifacts"
        artifacts.mkdir()
        checked = make_artifacts(plan, source, base, artifacts)
        passed = {} if plan.is_rehearsal else run_suites(plan, source, base)
        if passed:
            (artifacts / TESTS).write_text(f"{table(list(passed.items()))}\n", "utf-8")
            checked[TESTS] = "when each suite has passed"
        write_checksums(artifacts)
        checked[CHECKSUMS] = f"verify with `sha256sum -c {CHECKSUMS}`"
        with uninterrupted():
            deliver(plan, source, artifacts)
            print(summary(plan, commit, checked, passed), flush=True)


def run_in_advance(plan: Plan, names: Sequence[str]) -> None:
    """Runs some suites of the release, which then skips them. Raises ReleaseError if one fails."""
    base = image.choose_base(plan)
    with _candidate(plan, base) as (source, _):
        passed = run_suites(plan, source, base, names)
    print(f"\n{table(list(passed.items()))}\n\nNo release was made. Without PART, the command runs the other suites.")


@contextmanager
def _candidate(plan: Plan, base: str) -> Iterator[tuple[Path, str]]:
    """Yields a temporary clone with the release commit, and that commit. The clone's parent folder is free to use."""
    with TemporaryDirectory(prefix="mufakat-release-") as folder:
        source = Path(folder) / "mufakat"
        with step(f"Committing version {plan.version} in a temporary clone"):
            commit = commit_release(plan, source)
        with step(f"Preparing image builds on {base}"):
            image.prepare(plan, source, base)
        yield source, commit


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
