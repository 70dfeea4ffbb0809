"""Replaces the CA, the certificates, the cluster secret and the tokens under load, as the manual describes."""

import asyncio
import re
import shutil
import subprocess
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from secrets import token_hex

import aiohttp
import pytest

from mufakat import Refused, Unavailable
from mufakat.sync import connect
from mufakat_server.common.net.tls import Tls, TlsFiles
from mufakat_server.services.cli.settings import SETTINGS
from mufakat_server.services.tools.launcher.commands.certificates import make_certificates
from mufakat_server.services.tools.launcher.home import write_file
from tests.cluster.tools import GROUPS, NODES, ROOT, mufakat, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

#: The pause between the rounds of a client, which leaves processor time for starting nodes.
PAUSE_SECONDS = 0.005


def use_lock(client, name, _):
    with client.lock(name, ttl=60):
        pass


def use_queue(client, name, number):
    client.queue(name).send(number)
    message = client.queue(name).take(wait=60)
    assert message.payload == number
    assert message.ack()


def use_cache(client, name, number):
    assert client.cache().incr(name) == client.cache().get(name) == number


@contextmanager
def load(urls, ca, token, label):
    """Runs one client for each service. Any failed call, and any lost or repeated write, fails the test."""
    rounds, stop = Counter(), threading.Event()

    def work(group, use):
        with connect(urls, ca=ca, token=token) as client:
            while not stop.wait(PAUSE_SECONDS):
                use(client, label, rounds[group] + 1)
                rounds[group] += 1

    def wait_progress():
        goals = {group: rounds[group] + 2 for group in GROUPS}
        wait_until(lambda: all(rounds[it] >= goals[it] for it in GROUPS) or any(it.done() for it in workers))

    with ThreadPoolExecutor(len(GROUPS)) as pool:
        workers = [pool.submit(work, *each) for each in zip(GROUPS, (use_lock, use_queue, use_cache), strict=True)]
        try:
            wait_progress()
            yield
            wait_progress()
        finally:
            stop.set()
    for worker in workers:
        worker.result()
    print(f"{label}: no call failed in these rounds: {dict(rounds)}")


@contextmanager
def until_logged(cluster, event, times=1):
    def count(node):
        return sum(record.get("event") == event for record in cluster.log_records(node))

    before = {node: count(node) for node in NODES}
    yield
    wait_until(lambda: all(count(node) >= before[node] + times for node in NODES), timeout_seconds=60, what=event)


def run(cluster, *arguments):
    result = mufakat(cluster.surroundings.home, *arguments)
    assert result.exit_code == 0, result.output


def replace_ca(cluster):
    section = (ROOT / "docs/operate/tls.md").read_text().partition("## Replace the CA")[2].partition("\n#")[0]
    create, *steps, keep_key = re.findall(r":\s+`([^`]+)`\.\n", section)
    run(cluster, *create.split()[1:])
    for step in steps:
        # The client port and the peer port each log the change.
        with until_logged(cluster, "certificate was renewed", times=2):
            subprocess.run(step, shell=True, check=True)
    subprocess.run(keep_key, shell=True, check=True)


def write_tokens(file, *tokens):
    lines = [f"admin name=ops token=ops-{each}\nclient name=app token={each}\n" for each in tokens]
    write_file(file, "".join(lines))


async def peer_status(cluster, node, folder, secret):
    """Asks a peer port with a certificate from `folder`. Returns None if the node rejects the connection."""
    files = TlsFiles(f"{folder}/node1.pem", f"{folder}/node1.key", f"{folder}/ca.pem")
    context = Tls(files, mutual_name="node1").client
    context.load_verify_locations("certs/ca.pem")
    url = f"https://127.0.0.1:{cluster.backend.topology.peer_port(node)}/raft/stream"
    async with aiohttp.ClientSession(headers={"Authorization": f"Bearer {secret}"}) as session:
        try:
            return (await session.get(url, ssl=context)).status
        except aiohttp.ClientConnectionError:
            return None


def test_all_credentials_are_replaced_without_a_failed_call(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    old_token, new_token, old_secret, new_secret = (token_hex(16) for _ in range(4))
    tokens, ca = tmp_path / "tokens", tmp_path / "certs/ca.pem"
    make_certificates(ca.parent, dict.fromkeys(NODES, ()), days=30)
    shutil.copytree("certs", "old")
    write_tokens(tokens, old_token)
    environ = {name: str(ca.with_name(file)) for name, file in SETTINGS.items()}
    environ |= {"MUFAKAT_AUTH_TOKENS_FILE": str(tokens), "MUFAKAT_CLUSTER_SECRET": old_secret}

    with running_cluster(tmp_path / "home", environ) as cluster, ExitStack() as old_clients:
        urls, nodes = [f"https://127.0.0.1:{port}" for port in cluster.ports()], cluster.backend.topology.nodes
        # 403 means that the certificate and the secret have passed, and only a node id is missing.
        assert asyncio.run(peer_status(cluster, nodes[0], "old", old_secret)) == 403
        old_clients.enter_context(load(urls, ca, old_token, "old-token"))
        replace_ca(cluster)
        # These restarts also make the same clients connect with the new CA.
        for step in (f"-accepted={new_secret}", f"={new_secret}", "-accepted="):
            run(cluster, "config", "set", f"cluster-secret{step}")
            run(cluster, "restart")
        with until_logged(cluster, "applied the token file"):
            write_tokens(tokens, old_token, new_token)
        with load(urls, ca, new_token, "new-token"):
            old_clients.close()
            with until_logged(cluster, "applied the token file"):
                write_tokens(tokens, new_token)

        for node, url in zip(nodes, urls, strict=True):
            for token in (old_token, f"ops-{old_token}"):
                with connect(url, ca=ca, token=token) as client, pytest.raises(Refused, match="access token"):
                    client.cache().get("a")
            outdated = connect(url, ca="old/ca.pem", token=new_token, timeout=2)
            with outdated, pytest.raises(Unavailable, match="not trusted"):
                outdated.cache().get("a")
            tries = ("old", new_secret), ("certs", old_secret), ("certs", new_secret)
            assert [asyncio.run(peer_status(cluster, node, *each)) for each in tries] == [None, 401, 403]
        print("Each node refuses the old CA, tokens and secret.")
