"""Runs one application under each usual host, while the leader of each group is killed."""

import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cluster.tools import GROUPS, free_port, kill_process_of, running_cluster, wait_until
from tests.library.adapters import Process, addresses_of

pytestmark = [pytest.mark.long, pytest.mark.cluster]

GUNICORN = "gunicorn shop_wsgi:app --bind 127.0.0.1:{port} --workers 2"
CELERY = "celery -A shop_celery worker --concurrency 2 --without-mingle --without-gossip --pool"
#: The server's command, and the argument of `customers.py`.
HOSTS = {
    "gunicorn-sync": (GUNICORN, "{url}"),
    "gunicorn-threads": (f"{GUNICORN} --threads 4", "{url}"),
    "gunicorn-gevent": (f"{GUNICORN} --worker-class gevent", "{url}"),
    "gunicorn-preload": (f"{GUNICORN} --preload", "{url}"),
    "gunicorn-gevent-preload": (f"{GUNICORN} --worker-class gevent --preload", "{url}"),
    "uvicorn": ("uvicorn shop_asgi:app --port {port} --no-access-log", "{url}"),
    "celery-prefork": (f"{CELERY} prefork", "celery"),
    "celery-gevent": (f"{CELERY} gevent", "celery"),
    "multiprocessing-fork": ("", "fork"),
    "multiprocessing-spawn": ("", "spawn"),
}


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize("host", HOSTS)
@pytest.mark.nightly_except("gunicorn-preload")
def test_application_survives_leader_kills(host, tmp_path):
    port = free_port()
    server, target = (each.format(port=port, url=f"http://127.0.0.1:{port}") for each in HOSTS[host])

    def lines(name: str) -> list[str]:
        return (tmp_path / name).read_text().splitlines() if (tmp_path / name).exists() else []

    def ordered() -> int:
        assert "Traceback" not in customers.output()
        return sum(map(int, lines("ordered")))

    def wait_for_a_round() -> None:
        before = ordered()
        wait_until(lambda: ordered() > before, timeout_seconds=90)

    with running_cluster(tmp_path / "home") as nodes, ExitStack() as stack:
        # A host name needs a lookup, which uses threads.
        addresses = addresses_of(nodes).replace("127.0.0.1", "localhost")
        environ = {"SHOP_NODES": addresses, "PYTHONPATH": str(Path(__file__).parent), "HOME": str(tmp_path)}
        outputs = [stack.enter_context(Process(tmp_path, *server.split(), environ=environ))] if server else []
        wait_until(lambda: "http" not in target or is_listening(port), timeout_seconds=60)
        customers = stack.enter_context(Process(tmp_path, "python", "-m", "customers", target, environ=environ))
        wait_for_a_round()
        priced = len(lines("priced"))
        for group in GROUPS:
            killed = nodes.leader(group)
            kill_process_of(nodes, killed)
            wait_for_a_round()
            nodes.start(killed)
        (tmp_path / "closed").touch()
        wait_until(lambda: ordered() and "closed" in customers.output(), timeout_seconds=90)
        wait_until(lambda: {*map(int, lines("shipped"))} == {*range(ordered())}, timeout_seconds=90)

    sold = lines("sold")
    assert [each.replace("begin", "end") for each in sold[::2]] == sold[1::2]
    assert {*sold[1::2]} == {f"end {number}" for number in range(ordered())}
    # A busy host or a failover may make a call bypass the cache.
    assert 3 <= priced <= len(lines("priced")) < ordered()
    assert not any("Traceback" in each.output() for each in outputs)
