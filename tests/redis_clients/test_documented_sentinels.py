"""Runs the documented configurations for Django, Celery, PHP, Ruby, valkey-glide and replicas while a node dies.

A program in `documented/` stores the numbers 0 to 19, half of them after the kill. It prints a list of the numbers
that it has read back, for each client or feature.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from django.core.cache.backends.redis import RedisCache as BuiltIn
from django_redis.cache import RedisCache as DjangoRedis
from redis import Redis

from tests.chaos.clients.programs import documented_file
from tests.cluster.tools import kill_process_of, running_cluster, wait_until
from tests.helpers import code_blocks
from tests.languages import make_program
from tests.redis_clients.django_site import BROKERS, make_site
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

PROGRAMS = Path(__file__).with_name("documented")
TOKEN = "a-token-for-the-clients"


def has(*command):
    return shutil.which(command[0]) and not subprocess.run(command, capture_output=True).returncode


@pytest.fixture
def cluster(tmp_path):
    settings = {"MUFAKAT_AUTH_TOKENS": f"admin:{TOKEN}-admin,client:{TOKEN}"}
    with running_cluster(tmp_path / "home", settings) as running:
        yield running


def check(cluster, folder, source, files, victim, *, token=TOKEN):
    """Runs a program with these files from the docs."""
    ports = [*map(str, redis_ports(cluster).values())]
    program = make_program(PROGRAMS / source, folder / "program")
    for name in files:
        text = re.sub(r"\b638([012])\b", lambda found: ports[int(found[1])], documented_file(name))
        (program.folder / name).write_text(text)

    read = program.work(ports, lambda: victim and kill_process_of(cluster, victim), {"REDIS_PASSWORD": token})

    assert read and all(numbers == [*range(20)] for numbers in read), read


def master_of(cluster, name, token=TOKEN):
    """Returns the master that the first Sentinel names, once it knows the other nodes."""
    ports = redis_ports(cluster)
    first = Redis(port=ports["node1"], password=token)
    others = {port: node for node, port in ports.items() if node != "node1"}
    return wait_until(lambda: others.get(first.sentinel_master(name)["port"]))


def check_django(cluster, folder, broker, victim, *, master="mufakat", token=TOKEN):
    site = make_site(folder / "program", broker, [*redis_ports(cluster).values()], cluster.ports(), master)

    read = site.work_while_a_node_dies(cluster, victim, [], {"REDIS_PASSWORD": token})

    assert read == [[*range(20)]] * 2


@pytest.mark.parametrize("broker", BROKERS)
def test_django_and_celery_lose_nothing_when_their_master_dies(cluster, tmp_path, broker):
    check_django(cluster, tmp_path, broker, master_of(cluster, "mufakat"))


@pytest.mark.parametrize(("broker", "group"), [("mufakat", "queue"), ("sentinel", "cache")])
def test_django_and_celery_lose_nothing_when_they_use_the_leader_and_it_dies(combined, tmp_path, broker, group):
    leader = combined.leader(group)

    check_django(combined, tmp_path, broker, leader, master=leader, token="")


#: Fills the cache, and then applies each remedy of the page.
FULL_CACHE = """
import subprocess, sys
import pytest, redis
from django.contrib.sessions.backends.cache import SessionStore

def fill(write):
    with pytest.raises(redis.exceptions.OutOfMemoryError):
        for number in range(200):
            write(number, "page")

limit, raise_limits, evict = sys.argv[1:]
subprocess.run(limit, shell=True, check=True)
fill(cache.set)
assert cache.delete(0) and cache.set(0, "page")
fill(lambda *_: SessionStore().save())
assert cache.get("greeting") == "halo"
subprocess.run(raise_limits, shell=True, check=True)
SessionStore().save()
subprocess.run(limit, shell=True, check=True)
subprocess.run(evict, shell=True, check=True)
assert all(cache.set(f"new {number}", "page") for number in range(200))
assert cache.get("greeting") is None
cache.clear()
fill(cache.get_or_set)
"""


def test_a_full_cache_refuses_the_writes_of_django_until_a_remedy_of_the_page_is_applied(combined, tmp_path):
    port = combined.ports()[0]
    site = make_site(tmp_path / "program", "mufakat", [*redis_ports(combined).values()], combined.ports())
    _, raise_limits, evict = (each.replace("8200", str(port)) for each in code_blocks("clients/django.md", "sh"))
    commands = [raise_limits.replace("4000000", "100"), raise_limits, evict]
    (first_use,) = (each for each in code_blocks("clients/django.md", "python") if "# -> halo" in each)
    environ = {
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "DJANGO_SETTINGS_MODULE": "site_settings",
        "MUFAKAT_NODES": f"http://127.0.0.1:{port}",
    }

    program = [sys.executable, "-c", first_use + FULL_CACHE, *commands]
    printed = subprocess.check_output(program, cwd=site.folder, env=environ, text=True, timeout=60)

    assert "halo" in printed.splitlines()


def test_django_redis_reads_the_values_of_the_built_in_backend(combined):
    url, values = f"redis://127.0.0.1:{redis_ports(combined)['node1']}", {"session": {"user": 7}, "count": 3}

    BuiltIn(url, {}).set_many(values)

    assert values == DjangoRedis(url, {}).get_many(values)


def test_predis_and_laravel_read_and_fail_over(combined, tmp_path):
    """The cluster has no tokens, because Debian 12 has Predis 1."""
    if not has("php", "-r", "require 'Predis/autoload.php'; require 'Illuminate/Redis/autoload.php';"):
        pytest.skip("php-predis and php-illuminate-redis are not installed")
    master = master_of(combined, "mufakat-no-replicas", None)

    check(combined, tmp_path, "predis/php", ["predis.php", "laravel.php"], master, token="")


def test_ioredis_reads_with_the_replica_role(cluster, tmp_path):
    check(cluster, tmp_path, "replica/node", ["ioredis.js"], cluster.leader("cache"))


def test_redis_client_of_ruby_reads_with_the_replica_role(cluster, tmp_path):
    if not has("ruby", "-rredis-client", "-e", ""):
        pytest.skip("the gem redis-client is not installed")

    check(cluster, tmp_path, "replica/ruby", ["sentinels.rb"], master_of(cluster, "mufakat"))


def test_valkey_glide_accepts_three_addresses(cluster, tmp_path):
    """No node dies, because the library does not fail over."""
    check(cluster, tmp_path, "glide/python", ["glide_client.py"], None)
