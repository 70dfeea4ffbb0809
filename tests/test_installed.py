"""Tests the README's two install commands outside the checkout: from wheels and from a git URL, with pip and uv.

The tests run in a sample application that has its own packages named `common`, `raft` and `services`. The main
features are then tested on one installation.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from shutil import copytree, ignore_patterns
from typing import NamedTuple
from urllib.request import urlopen
from zipfile import ZipFile

import aiohttp
import pytest
from redis import Redis

from mufakat_server.services.http import pages
from mufakat_server.services.http.openapi.document import document
from mufakat_server.services.launcher.topology import REDIS_PORT
from mufakat_server.services.offline.restore import load_backup
from mufakat_server.services.operations.catalogue import OPERATIONS
from server_wheel import OURS, PACKAGE
from tests.cluster.tools import free_port_offset, wait_raised
from tests.redis_clients.counter_checks import check_django_redis, check_limits, make_limiter
from tests.sqs_clients.work import client_of

pytestmark = [pytest.mark.long, pytest.mark.cluster]

ROOT = Path(__file__).parent.parent
LIBRARY = ROOT / "clients" / "python"
UV = Path(sys.executable).with_name("uv")

#: The sample application. It uses the library and takes the node's address as its argument.
APPLICATION = """
import sys

import common, raft, services
import mufakat.sync

assert common.__file__.startswith(sys.path[0])
with mufakat.sync.connect(sys.argv[1]) as client, client.lock("invoice:42") as lock:
    print("locked", lock.token)
"""

#: Uses the main features of the library, and prints one line for each result.
FEATURES = """
import sys

import mufakat.sync

with mufakat.sync.connect(sys.argv[1]) as client:
    with client.locks("a", "b") as held:
        print(held.safe())
    queue = client.queue("mail")
    queue.send("hello")
    queue.schedule("yearly", payload="never", cron="0 8 29 2 *", zone="Asia/Jakarta")
    queue.schedule("often", payload="tick", every=1)
    for _ in range(2):
        message = queue.take(wait=30)
        print(message.payload)
        message.ack()
    print(queue.unschedule("often"))
    client.cache().put("user", {"name": "Arya"})
    print(client.cache().get("user"))
"""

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


def test_the_earlier_name_of_the_simulated_world():
    # This application has `services` itself, and so uses the name as it is installed.
    from mufakat_server.services.world.world import mufakat_world
"""


def output(*command: str | Path, cwd: Path, **environ: str) -> str:
    environ = {**os.environ, "MUFAKAT_HOME": "", "MUFAKAT_VERSION": "", **environ}
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=cwd, env=environ)
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a new git repository with a copy of the working tree, including uncommitted changes."""
    folder = tmp_path_factory.mktemp("repository") / "mufakat"
    copytree(ROOT, folder, symlinks=True, ignore=ignore_patterns(".*", "__pycache__", "build", "*.egg-info"))
    git = ("git", "-c", "user.name=tests", "-c", "user.email=tests@localhost")
    for arguments in (("init", "--quiet"), ("add", "."), ("commit", "--quiet", "--message", "As it is here")):
        output(*git, *arguments, cwd=folder)
    return folder


@pytest.fixture(scope="module")
def wheels(repository: Path) -> dict[str, str]:
    """Builds the wheels of the server and the library, and returns their paths."""
    folder = repository.parent
    pip = (sys.executable, "-m", "pip", "wheel", "--no-index", "--no-deps", "--no-build-isolation", "--quiet")
    output(*pip, "--wheel-dir", folder, repository, repository / "clients" / "python", cwd=folder)
    found = {path.name.partition("-")[0]: str(path) for path in folder.glob("*.whl")}
    return {"server": found["mufakat_server"], "library": found["mufakat"]}


@pytest.fixture(scope="module")
def url(repository: Path) -> dict[str, str]:
    address = f"git+{repository.as_uri()}"
    return {"server": address, "library": f"{address}#subdirectory=clients/python"}


@pytest.fixture(scope="module")
def locked(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a constraints file with the locked versions, so that new third-party releases do not affect the
    tests."""
    path = tmp_path_factory.mktemp("locked") / "versions.txt"
    pinned = re.findall(r"^[\w.-]+==[^\\\n]+", (ROOT / "requirements" / "dev.txt").read_text("utf-8"), re.MULTILINE)
    path.write_text("\n".join(pinned))
    return path


@pytest.fixture
def application(tmp_path: Path) -> Path:
    return make_application(tmp_path)


def make_application(parent: Path) -> Path:
    folder = parent / "application"
    for name in ("common", "raft", "services"):
        (folder / name).mkdir(parents=True)
        (folder / name / "__init__.py").write_text("")
    (folder / "application.py").write_text(APPLICATION)
    (folder / "test_application.py").write_text(TEST)
    return folder


def environment(folder: Path, by: str, *packages: str | Path) -> Path:
    """Creates a virtual environment, installs the packages with pip or uv, and returns its `bin` folder."""
    scripts = folder / "bin"
    if by == "pip":
        output(sys.executable, "-m", "venv", "--without-pip", folder, cwd=folder.parent)
        install: tuple[str | Path, ...] = (sys.executable, "-m", "pip", "--python", scripts / "python", "install")
    else:
        output(UV, "venv", "--quiet", "--python", sys.executable, folder, cwd=folder.parent)
        install = (UV, "pip", "install", "--python", scripts / "python")
    output(*install, "--quiet", *packages, cwd=folder.parent)
    return scripts


#: Many CI servers put the working directory on the import path.
HERE = {"PYTHONPATH": "."}


@contextmanager
def new_cluster(mufakat: Path, application: Path) -> Iterator[int]:
    """Runs a cluster with the installed `mufakat` command in the application's folder. Yields its port offset."""
    offset = free_port_offset("combined")
    try:
        output(
            *(mufakat, "up", "--topology", "combined", "--mode", "local", "--port-offset", str(offset)),
            cwd=application, **HERE,
        )
        yield offset
    finally:
        output(mufakat, "down", cwd=application, **HERE)


def lock_in_a_new_cluster(server: Path, library: Path, application: Path) -> None:
    """Starts a cluster, then acquires one lock with the command and one with the library."""
    mufakat = server / "mufakat"
    with new_cluster(mufakat, application) as offset:
        output(mufakat, "lock", "acquire", "A", cwd=application, **HERE)
        named = re.findall(r"^(.*), version 0\.", output(mufakat, "--version", cwd=application), re.MULTILINE)
        assert ["mufakat", "mufakat-server"] == named
        told = output(library / "python", "application.py", f"http://127.0.0.1:{8001 + offset}", cwd=application)
        assert told.startswith("locked ")


@pytest.mark.parametrize("source", ["wheels", "url"])
@pytest.mark.parametrize("by", ["pip", "uv"])
def test_server_and_library_each_install_with_one_command(by, source, request, tmp_path, locked, application):
    packages = request.getfixturevalue(source)
    server = environment(tmp_path / "server", by, "--constraint", locked, packages["server"])
    library = environment(tmp_path / "library", by, "--constraint", locked, packages["library"])

    lock_in_a_new_cluster(server, library, application)


def test_an_editable_installation_of_a_clone_has_the_command(repository, tmp_path, locked):
    """`uv run mufakat` creates this kind of installation."""
    scripts = environment(tmp_path / "editable", "uv", "--constraint", locked, "--editable", repository)

    assert "mufakat-server, version" in output(scripts / "mufakat", "--version", cwd=tmp_path)


def test_the_oldest_allowed_dependency_versions_work(wheels, tmp_path, application):
    oldest = ("--resolution", "lowest-direct")
    server = environment(tmp_path / "server", "uv", *oldest, wheels["server"])
    library = environment(tmp_path / "library", "uv", *oldest, wheels["library"])

    lock_in_a_new_cluster(server, library, application)


# The main features, with one installation and one cluster. The build renames the packages (`server_wheel.py`), so
# code that depends on a module name or a path can work in a clone and fail here.


@pytest.fixture(scope="module")
def installed(wheels: dict[str, str], locked: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the `bin` folder of an environment with both wheels installed."""
    packages = (wheels["library"], f"{wheels['server']}[certs,world]", "pytest")
    return environment(tmp_path_factory.mktemp("installed") / "venv", "uv", "--constraint", locked, *packages)


class Running(NamedTuple):
    #: The folder in which `mufakat up` ran.
    folder: Path
    offset: int

    @property
    def port(self) -> int:
        return 8001 + self.offset

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def get(self, path: str) -> bytes:
        with urlopen(self.address + path, timeout=30) as response:
            return response.read()


@pytest.fixture(scope="module")
def running(installed: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    folder = make_application(tmp_path_factory.mktemp("running"))
    with new_cluster(installed / "mufakat", folder) as offset:
        wait_raised(8001 + offset)
        yield Running(folder, offset)


def test_the_wheel_has_every_file_of_the_packages(wheels):
    """A file with a new suffix is left out unless `package-data` lists the suffix."""
    paths = (path for name in OURS for path in (ROOT / name).rglob("*.*") if "__pycache__" not in path.parts)
    expected = {f"{PACKAGE}/{path.relative_to(ROOT).as_posix()}" for path in paths if path.is_file()}

    with ZipFile(wheels["server"]) as wheel:
        assert set() == expected - set(wheel.namelist())


#: Imports the modules that its arguments name, and prints the names of all loaded modules of the server.
LOADED = """
import importlib, sys

for name in sys.argv[1:]:
    importlib.import_module(name)
ours = ("mufakat_server", "common", "raft", "services")
print(*sorted(module.__name__ for name, module in sys.modules.items() if name.partition(".")[0] in ours))
"""


def test_modules_have_the_same_names_in_a_wheel_an_editable_install_and_a_clone(installed, application):
    """The application has its own empty `common`, `raft` and `services`. The server must not import them."""
    paths = (path.relative_to(ROOT).with_suffix("") for name in OURS for path in (ROOT / name).rglob("*.py"))
    names = (".".join((PACKAGE, *path.parts)) for path in paths if path.name != "__main__")
    modules = sorted([PACKAGE, *(name.removesuffix(".__init__") for name in names)])

    runs = ((installed / "python", application), (sys.executable, application), (sys.executable, ROOT))
    for python, folder in runs:
        assert modules == output(python, "-c", LOADED, *modules, cwd=folder).split()


def test_the_wheel_has_the_source_of_the_clone_unchanged(wheels):
    paths = [path.relative_to(ROOT).as_posix() for name in OURS for path in (ROOT / name).rglob("*.py")]

    with ZipFile(wheels["server"]) as wheel:
        assert [] == [path for path in paths if wheel.read(f"{PACKAGE}/{path}") != (ROOT / path).read_bytes()]


def test_an_installed_node_serves_the_same_openapi_document_as_a_clone(running):
    served, expected = json.loads(running.get("/openapi.json")), json.loads(json.dumps(document(OPERATIONS)))

    assert expected["components"] == served["components"]
    assert expected["paths"] == served["paths"]


def test_an_installed_node_serves_its_page_and_docs_with_all_their_files(running):
    files = {f"/web/{path.relative_to(pages.FOLDER).as_posix()}": path for path in pages.FOLDER.rglob("*.*")}

    assert [] == [url for url, path in {**pages.PAGES, **files}.items() if running.get(url) != path.read_bytes()]


def test_the_installed_library_uses_locks_queues_schedules_and_the_cache(installed, running):
    printed = output(installed / "python", "-c", FEATURES, running.address, cwd=running.folder)

    assert ["True", "hello", "tick", "True", "{'name': 'Arya'}"] == printed.splitlines()


async def test_an_installed_node_serves_the_stream(running):
    """Without this test, a broken stream would go unnoticed, because the library falls back to plain HTTP."""
    async with aiohttp.ClientSession() as session, session.ws_connect(f"{running.address}/stream") as socket:
        await socket.receive_json()
        await socket.send_json([[1, "lock.status", {"key": "free"}]])
        [(request, status, answer)] = await socket.receive_json()

    assert (1, 200, False) == (request, status, answer["held"])


def test_redis_libraries_that_use_scripts_work_with_an_installed_cluster(running, tmp_path):
    """The server's wheel must include all files and dependencies that scripts need."""
    limiters = [make_limiter(language, tmp_path / language) for language in ("node", "go", "java")]
    ports = [REDIS_PORT + running.offset + node for node in range(3)]

    for limiter in limiters:
        check_limits(limiter, ports, lambda: None)
        Redis(port=ports[0]).flushall()
    check_django_redis(ports, lambda: None)


def test_an_installed_node_serves_sqs_clients(running):
    sqs = client_of(running.port)
    url = sqs.create_queue(QueueName="letters")["QueueUrl"]

    sqs.send_message(QueueUrl=url, MessageBody="hello")

    assert ["hello"] == [each["Body"] for each in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=10)["Messages"]]


def test_an_installed_node_serves_metrics(running):
    assert b'mufakat_limit{group="lock",limit="holds_max"}' in running.get("/metrics")


def test_the_installed_command_writes_a_backup_and_restores_it(installed, running, tmp_path):
    mufakat, backup, data = installed / "mufakat", tmp_path / "lock.backup", tmp_path / "node1"
    output(mufakat, "lock", "acquire", "backed-up", cwd=running.folder, **HERE)

    output(mufakat, "backup", "--group", "lock", backup, cwd=running.folder, **HERE)
    output(mufakat, "restore", "--data-dir", data, "--cluster", "node1=127.0.0.1:9", backup, cwd=tmp_path)
    output(mufakat, "backup", "--data-dir", data, "--id", "node1", tmp_path / "restored.backup", cwd=tmp_path)

    assert b"backed-up" in b"".join(load_backup(tmp_path / "restored.backup").chunks)


def test_an_application_can_use_the_installed_test_clusters(installed, application):
    told = output(installed / "pytest", "-q", "--rootdir", application, application, cwd=application, **HERE)

    assert "3 passed" in told
