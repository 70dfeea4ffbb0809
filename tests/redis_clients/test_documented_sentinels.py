"""Runs the documented configurations for Django, Celery, PHP, Ruby, valkey-glide and replicas while a node dies.

A program in `documented/` stores the numbers 0 to 19, half of them after the kill. It prints a list of the numbers
that it has read back, for each client or feature.
"""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from django.core.cache.backends.redis import RedisCache as BuiltIn
from django_redis.cache import RedisCache as DjangoRedis
from redis import Redis

from tests.chaos.clients.programs import documented_file
from tests.cluster.tools import kill_process_of, running_cluster, wait_until
from tests.languages import make_program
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


def check(cluster, folder, source, files, victim, *, master=None, token=TOKEN):
    """Runs a program with these files from the docs. `master` replaces the master name `mufakat`."""
    ports = [*map(str, redis_ports(cluster).values())]
    program = make_program(PROGRAMS / source, folder / "program")
    for name in files:
        text = re.sub(r"\b638([012])\b", lambda found: ports[int(found[1])], documented_file(name))
        (program.folder / name).write_text(text.replace('"mufakat"', f'"{master or "mufakat"}"'))

    read = program.work(ports, lambda: victim and kill_process_of(cluster, victim), {"REDIS_PASSWORD": token})

    assert read and all(numbers == [*range(20)] for numbers in read), read


def master_of(cluster, name, token=TOKEN):
    """Returns the master that the first Sentinel names, once it knows the other nodes."""
    ports = redis_ports(cluster)
    first = Redis(port=ports["node1"], password=token)
    others = {port: node for node, port in ports.items() if node != "node1"}
    return wait_until(lambda: others.get(first.sentinel_master(name)["port"]))


def test_django_and_celery_lose_nothing_when_their_master_dies(cluster, tmp_path):
    check(cluster, tmp_path, "django/python", ["settings.py"], master_of(cluster, "mufakat"))


def test_django_and_celery_lose_nothing_when_they_use_the_leader_and_it_dies(combined, tmp_path):
    leader = combined.leader("cache")

    check(combined, tmp_path, "django/python", ["settings.py"], leader, master=leader, token="")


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
