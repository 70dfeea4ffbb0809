"""Tests the installed packages, in an application that has its own packages named `common`, `raft` and `services`.

The build moves the packages (see pyproject.toml), so code that depends on a path can work in a clone and fail here.
The tests build and check the packages with the code of `make release`.
"""

import os
import re
import shutil
import sys
import sysconfig
import tarfile
import tomllib
from collections.abc import Iterator
from pathlib import Path
from zipfile import ZipFile

import aiohttp
import pytest
from click.testing import CliRunner
from redis import Redis

from mufakat_cli import COMMANDS
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.cli.main import main
from mufakat_server.services.tools.launcher.topology import REDIS_PORT
from mufakat_server.services.tools.offline.restore import load_backup
from release.cluster import Cluster, check_client, check_nodes, running_cluster
from release.commands import ReleaseError, run
from release.licences import installed as dependencies_in
from release.packages import LIBRARY, SERVER, SERVER_PACKAGES, build
from release.steps import make_packages
from tests.packaging.clones import ROOT, make_clone, version_of
from tests.redis_clients.counter_checks import check_django_redis, check_limits, make_limiter
from tests.sqs_clients.work import client_of

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PACKAGE = SERVER.name
ROOT_FILES = ("pyproject.toml", "README.md", "LICENSE", ".gitignore")
SOURCES = (*ROOT_FILES, "release", PACKAGE, *SERVER_PACKAGES, LIBRARY.folder)
TOOLS = Path(sys.executable).parent
#: Many CI servers put the working directory on the import path.
HERE = {"PYTHONPATH": "."}
#: Builds a wheel and an archive directly from the working directory. pip calls the same hooks, but starts slowly.
BUILD_BOTH = "import sys; from hatchling.build import *; build_wheel(sys.argv[1]); build_sdist(sys.argv[1])"

#: The sample application's tests. They use a real cluster and a simulated cluster.
TEST = """
import asyncio
import time

import mufakat
import mufakat.sync
import mufakat.testing

import common, raft, services


def test_with_a_real_cluster():
    with mufakat.testing.cluster(nodes=1) as nodes, mufakat.sync.connect(nodes.addresses) as client:
        client.queue("mail").send("hello")


def test_a_simulated_one_skips_a_day():
    async def story(addresses):
        async with mufakat.connect(addresses) as client:
            await client.queue("mail").send("hello", delay=86_400)
            # A day takes about a second of processor time if it is skipped, and hours if it is not.
            until = time.process_time() + 30
            for _ in range(24 * 6):
                assert time.process_time() < until, "time is not skipped"
                await asyncio.sleep(600)
            message = await client.queue("mail").take(wait=5)
            await message.ack()
            return message.payload

    with mufakat.testing.simulated_cluster() as nodes:
        assert "hello" == nodes.run(story(nodes.addresses))
"""

#: Imports the modules that its arguments name, and prints the names of all loaded modules of the server.
LOADED = """
import importlib, sys

for name in sys.argv[1:]:
    importlib.import_module(name)
ours = ("mufakat_server", "common", "raft", "services")
print(*sorted(module.__name__ for name, module in sys.modules.items() if name.partition(".")[0] in ours))
"""


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_clone(tmp_path_factory.mktemp("clone"), *SOURCES)


@pytest.fixture(scope="module")
def built(clone: Path, tmp_path_factory: pytest.TempPathFactory) -> list[tuple[Path, Path]]:
    """Returns (wheel, archive) of the server and the library. `build` checks their version and their files."""
    folder = tmp_path_factory.mktemp("built")
    return [build(project, clone, version_of(clone), folder) for project in (SERVER, LIBRARY)]


@pytest.fixture(scope="module")
def wheels(built: list[tuple[Path, Path]]) -> list[Path]:
    return [wheel for wheel, _ in built]


def files_in(package: Path) -> list[str]:
    """Returns the names of the files in a wheel or a source archive."""
    if package.suffix == ".whl":
        with ZipFile(package) as wheel:
            return sorted(wheel.namelist())
    with tarfile.open(package) as archive:
        return sorted(archive.getnames())


@pytest.mark.nightly
def test_a_clone_without_symbolic_links_builds_the_same_wheel(clone, wheels, tmp_path):
    """On Windows, git checks out the links in `mufakat_server/` as text files."""
    run("git", "clone", "--quiet", "--config", "core.symlinks=false", clone, "windows", cwd=tmp_path)
    assert (tmp_path / "windows" / PACKAGE / "raft").read_text() == "../raft"

    wheel, _ = build(SERVER, tmp_path / "windows", version_of(clone), tmp_path)

    assert files_in(wheels[0]) == files_in(wheel)


def test_the_wheel_of_the_server_puts_no_package_in_front_of_an_applications_own(wheels):
    with ZipFile(wheels[0]) as wheel:
        outside = [name for name in wheel.namelist() if not re.match(rf"{PACKAGE}(/|-.*\.dist-info/)", name)]
        public = {name.split("/")[2] for name in wheel.namelist() if name.startswith(f"{PACKAGE}/shared/")}

        assert [f"{PACKAGE}.pth"] == outside
        assert b"mufakat_server/shared\n" == wheel.read(outside[0])
        assert {"mufakat", "mufakat_cli"} == public


def test_data_secrets_and_leftovers_of_a_used_clone_get_into_no_package(clone, built, tmp_path):
    """pip builds a wheel directly from a clone, and a release builds it from the archive."""
    used = shutil.copytree(clone, tmp_path / "used", symlinks=True)
    for folder in (".", "services", LIBRARY.folder, f"{LIBRARY.folder}/mufakat"):
        for name in (".env", ".mufakat/cluster.json", "build/lib/old.py", "a.egg-info/a.txt", "__pycache__/a.pyc"):
            (used / folder / name).parent.mkdir(parents=True, exist_ok=True)
            (used / folder / name).touch()
    (used / "docker" / "wheels").mkdir(parents=True)
    for name in ("docker/wheels/pip.conf", "notes.txt"):
        (used / name).touch()

    for project, expected in zip((SERVER, LIBRARY), built, strict=True):
        run(sys.executable, "-c", BUILD_BOTH, tmp_path, cwd=used / project.folder)

        assert [*map(files_in, expected)] == [files_in(tmp_path / each.name) for each in expected]


@pytest.mark.nightly
def test_the_oldest_allowed_build_backend_builds_the_same_packages(clone, built, tmp_path):
    """`uv build` makes the archive, and then the wheel from it."""
    for project, expected in zip((SERVER, LIBRARY), built, strict=True):
        source = clone / project.folder
        backend, *_ = tomllib.loads((source / "pyproject.toml").read_text("utf-8"))["build-system"]["requires"]
        (tmp_path / "oldest.txt").write_text(backend.replace(">=", "=="))

        run(TOOLS / "uv", "build", "--build-constraint", "oldest.txt", "--out-dir", ".", source, cwd=tmp_path)

        assert [*map(files_in, expected)] == [files_in(tmp_path / each.name) for each in expected]


def make_application(folder: Path) -> Path:
    for name in SERVER_PACKAGES:
        (folder / name).mkdir()
        (folder / name / "__init__.py").write_text("")
    return folder


def install(folder: Path, *packages: str | Path, by: str = "uv", is_locked: bool = True) -> Path:
    """Creates a virtual environment. It gets the locked versions, so that third-party releases do not break tests."""
    run(sys.executable, "-m", "venv", "--without-pip", folder, cwd=ROOT)
    locked = (ROOT / "release" / "requirements" / "dev.txt").read_text("utf-8")
    pinned = re.findall(r"^[\w.-]+==[^\\\n]+", locked, re.MULTILINE)
    (folder / "pinned.txt").write_text("\n".join(pinned if is_locked else ()))
    python = ("--python", folder / "bin" / "python")
    command = (TOOLS / "uv", "pip", "install", *python) if by == "uv" else (TOOLS / "pip", *python, "install")
    run(*command, "--quiet", "--constraint", "pinned.txt", *packages, cwd=folder)
    return folder


@pytest.fixture(scope="module")
def library(wheels: list[Path], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns an environment with only the library and its declared dependencies."""
    return install(tmp_path_factory.mktemp("library"), wheels[1])


@pytest.fixture(scope="module")
def both(wheels: list[Path], tmp_path_factory: pytest.TempPathFactory) -> Path:
    return install(tmp_path_factory.mktemp("both"), wheels[1], f"{wheels[0]}[certs]", "pytest")


@pytest.fixture(scope="module")
def cluster(both: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    application = make_application(tmp_path_factory.mktemp("application"))
    with running_cluster([both / "bin" / "mufakat"], application, **HERE) as running:
        yield running


@pytest.mark.nightly
def test_each_package_of_a_release_installs_and_works_alone(clone, tmp_path):
    make_packages(clone, version_of(clone), tmp_path, tmp_path)


@pytest.mark.nightly
@pytest.mark.parametrize(
    "way", ["pip from git", "uv from git", "uv from archives", "uv with the oldest allowed dependencies"]
)
def test_server_and_library_each_install_with_one_command(way, clone, built, wheels, tmp_path):
    """The previous test installs the wheels and the archives with pip."""
    url, is_oldest = f"git+{clone.as_uri()}", "oldest" in way
    options = ("--resolution", "lowest-direct") if is_oldest else ()
    sources = {"git": (url, f"{url}#subdirectory={LIBRARY.folder}"), "archives": [archive for _, archive in built]}
    server, library = (
        install(tmp_path / str(number), *options, package, by=way.split()[0], is_locked=not is_oldest)
        for number, package in enumerate(wheels if is_oldest else sources[way.split()[-1]])
    )

    with running_cluster([server / "bin" / "mufakat"], make_application(tmp_path), **HERE) as cluster:
        run(server / "bin" / "mufakat", "lock", "acquire", "A", cwd=tmp_path, **HERE)
        check_nodes(cluster, clone, version_of(clone))
        check_client(cluster, library, version_of(clone))


@pytest.mark.nightly
def test_an_editable_installation_of_a_clone_has_the_command(clone, tmp_path):
    """`uv run mufakat` creates this kind of installation."""
    mufakat = install(tmp_path, "--editable", clone) / "bin" / "mufakat"

    assert "mufakat-server, version" in run(mufakat, "--version", cwd=tmp_path)


@pytest.mark.nightly
def test_an_editable_installation_exposes_only_the_public_packages(clone, tmp_path):
    """The path is not ASCII, so the `.pth` file must not depend on the locale."""
    clone = shutil.copytree(clone, tmp_path / "José", symlinks=True)
    python = install(tmp_path / "venv", "--editable", clone, "--editable", clone / LIBRARY.folder) / "bin" / "python"
    names = ("mufakat", "mufakat_cli", PACKAGE, "services", "common", "raft", "release", "tests", "examples", "docs")
    program = f"from importlib.util import find_spec; print(*filter(find_spec, {names}))"

    assert [*names[:3]] == run(python, "-c", program, cwd=tmp_path).split()
    run("env", "LC_ALL=C", python, "-c", "import mufakat, mufakat_server", cwd=tmp_path)


def test_the_gitignore_of_an_enclosing_project_drops_no_file(clone, wheels, tmp_path):
    (tmp_path / ".gitignore").write_text("lock/\n")
    copy = shutil.copytree(clone / LIBRARY.folder, tmp_path / "vendor" / "library")

    run(sys.executable, "-c", BUILD_BOTH, tmp_path, cwd=copy)

    assert "mufakat_cli/lock/acquiring.py" in files_in(next(tmp_path.glob("*.whl")))


def test_the_installed_packages_pass_the_checks_of_a_release(cluster, clone, library, both):
    check_nodes(cluster, clone, version_of(clone))
    # A release also checks several environments on one cluster.
    for environment in (library, both):
        check_client(cluster, environment, version_of(clone))
    assert "aiohttp" in [each.name for each in dependencies_in(both)]


@pytest.mark.nightly
def test_modules_have_the_same_names_in_a_wheel_an_editable_install_and_a_clone(both, tmp_path):
    """The server must not import the application's `common`, `raft` and `services`."""
    files = (path for name in SERVER_PACKAGES for path in (ROOT / name).rglob("*.py"))
    paths = (path.relative_to(ROOT).with_suffix("") for path in files)
    names = (".".join((PACKAGE, *path.parts)) for path in paths if path.name != "__main__")
    modules = sorted([PACKAGE, *(name.removesuffix(".__init__") for name in names)])
    make_application(tmp_path)

    for scripts, folder in ((both / "bin", tmp_path), (TOOLS, tmp_path), (TOOLS, ROOT)):
        assert modules == run(scripts / "python", "-c", LOADED, *modules, cwd=folder).split()


def test_the_command_has_the_subcommands_of_the_installed_packages(library, both):
    """Neither the library nor its dependencies may emit a warning. A server command hints at the missing server."""
    strict = (library / "bin" / "python", "-W", "error")
    assert run(*strict, "-c", "import mufakat, mufakat.sync; print(mufakat.connect('a:1').name)", cwd=library)
    assert "--ttl" in run(*strict, "bin/mufakat", "lock", "run", "--help", cwd=library)
    assert "lock  " in run("bin/mufakat", "--help", cwd=library)
    with pytest.raises(ReleaseError, match=r"(?s)exit code 2:.*`up`.*mufakat-server.*pip install \."):
        run("bin/mufakat", "up", cwd=library)

    printed = run("bin/mufakat", "--help", cwd=both) + "\n" + run("bin/mufakat", "--version", cwd=both)
    assert {*main.commands, *COMMANDS} == set(re.findall(r"^  ([a-z][a-z-]+)  ", printed, re.MULTILINE))
    assert ["mufakat", "mufakat-server"] == re.findall(r"^(.*), version \d", printed, re.MULTILINE)
    assert f"mufakat, version {VERSION}\n" == CliRunner().invoke(main, ["--version"], prog_name="mufakat").output


@pytest.mark.nightly
def test_the_public_api_of_the_library_is_fully_typed(wheels, tmp_path):
    """The type checker uses the first Python on PATH. It sees the wheel and the frameworks of the optional extras."""
    (site,) = install(tmp_path, wheels[1]).glob("lib/*/site-packages")
    (site / "frameworks.pth").write_text(sysconfig.get_path("purelib"))
    command = (TOOLS / "basedpyright", "--verifytypes", "mufakat", "--ignoreexternal")

    assert "completeness score: 100%" in run(*command, cwd=ROOT, PATH=f"{tmp_path / 'bin'}:{os.environ['PATH']}")


async def test_an_installed_node_serves_the_stream_sqs_and_metrics(cluster):
    """A broken stream would otherwise go unnoticed, because the library falls back to plain HTTP."""
    async with aiohttp.ClientSession() as session, session.ws_connect(f"{cluster.address}/stream") as socket:
        await socket.receive_json()
        await socket.send_json([[1, "lock.status", {"key": "free"}]])
        [(request, status, answer)] = await socket.receive_json()
    sqs = client_of(cluster.ports[0])
    url = sqs.create_queue(QueueName="letters")["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="hello")

    assert (1, 200, False) == (request, status, answer["held"])
    assert ["hello"] == [each["Body"] for each in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=10)["Messages"]]
    assert b'mufakat_limit{group="lock",limit="holds_max"}' in cluster.get("/metrics")


def test_django_redis_can_use_scripts_on_an_installed_cluster(cluster):
    """The server's wheel must include all files and dependencies that scripts need."""
    check_django_redis([REDIS_PORT + cluster.offset + node for node in range(3)], lambda: None)


@pytest.mark.nightly
@pytest.mark.parametrize("language", ["node", "go", "java"])
def test_rate_limiters_can_use_scripts_on_an_installed_cluster(language, cluster, tmp_path):
    ports = [REDIS_PORT + cluster.offset + node for node in range(3)]
    Redis(port=ports[0]).flushall()

    check_limits(make_limiter(language, tmp_path / language), ports, lambda: None)


@pytest.mark.nightly
def test_the_installed_command_writes_a_backup_and_restores_it(both, cluster, tmp_path):
    mufakat, backup, data = both / "bin" / "mufakat", tmp_path / "lock.backup", tmp_path / "node1"
    run(mufakat, "lock", "acquire", "backed-up", cwd=cluster.folder, **HERE)

    run(mufakat, "backup", "--group", "lock", backup, cwd=cluster.folder, **HERE)
    run(mufakat, "restore", "--data-dir", data, "--cluster", "node1=127.0.0.1:9", backup, cwd=tmp_path)
    run(mufakat, "backup", "--data-dir", data, "--id", "node1", tmp_path / "restored.backup", cwd=tmp_path)

    assert b"backed-up" in b"".join(load_backup(tmp_path / "restored.backup").machine.snapshot())


@pytest.mark.nightly
def test_an_application_can_use_the_installed_test_clusters(both, tmp_path):
    (make_application(tmp_path) / "test_application.py").write_text(TEST)

    assert "2 passed" in run(both / "bin" / "pytest", "-q", "--rootdir", tmp_path, tmp_path, cwd=tmp_path, **HERE)
