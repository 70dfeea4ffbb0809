"""Runs the AWS SDKs of four languages behind the documented proxies.

A program gets a queue's URL, and uses the clients of the docs. Worker 0 long-polls and deletes, and the others send:

    ok 1 1:17                   worker 1 sent a message with the body 1:17
    ok 0 ID=1:17 ID=2:16        worker 0 received these messages
    ok 0                        worker 0 deleted them
"""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from tests.chaos.clients.campaign import Client
from tests.chaos.clients.programs import Output, build, running
from tests.chaos.clients.proxies import PROXIES, Proxy, running_proxy
from tests.cluster.tools import Cluster, wait_until
from tests.languages import Program
from tests.sqs_clients.work import VISIBILITY_SECONDS, client_of, settings_for

#: The program's folder and its file in the docs, by language.
SDKS = {
    "Python": ("python", "sqs_client.py"),
    "Node.js": ("node", "sqs.js"),
    "Go": ("go", "sqs.go"),
    "Java": ("java", "Sqs.java"),
}
_KINDS = {f"SQS {language}, {proxy}": (language, proxy) for proxy in PROXIES for language in SDKS}
NAMES = tuple(_KINDS)

#: A message that has not arrived after this time is lost. A fault may hide a message for one visibility timeout.
ARRIVAL_SECONDS_MAX = 3 * VISIBILITY_SECONDS


def build_sqs(language: str, folder: Path) -> Program:
    source, documented = SDKS[language]
    return build(Path(__file__).with_name("sqs") / source, folder / f"sqs-{source}", [documented])


@contextmanager
def sqs_clients(cluster: Cluster, folder: Path, names: Sequence[str]) -> Iterator[list[Client]]:
    """Runs the clients with these `NAMES`, each with its own queue. Their files and logs are in `folder`."""
    kinds = [_KINDS[name] for name in names]
    sqs = client_of(cluster.ports()[0])
    with ExitStack() as stack:
        proxies = {
            proxy: stack.enter_context(running_proxy(proxy, cluster, folder / f"sqs-{proxy}"))
            for proxy in {proxy for _, proxy in kinds}
        }
        programs = {language: build_sqs(language, folder) for language in {language for language, _ in kinds}}
        clients = []
        for name, (language, proxy) in zip(names, kinds, strict=True):
            queue = f"{SDKS[language][0]}-{proxy}"
            sqs.create_queue(QueueName=queue, Attributes={"VisibilityTimeout": str(VISIBILITY_SECONDS)})
            url, environ = f"{proxies[proxy].url}/000000000000/{queue}", _environ(language, proxies[proxy])
            output = stack.enter_context(running(programs[language], [url], environ, folder / f"sqs-{queue}.log"))
            clients.append(Client(name, output, partial(audit, output)))
        yield clients


def _environ(language: str, proxy: Proxy) -> dict[str, str]:
    """Returns the variables that point the SDK at the proxy and make it trust the proxy's certificate."""
    environ = {**settings_for(proxy.port), "AWS_ENDPOINT_URL_SQS": proxy.url}
    if language != "Java":
        return environ | dict.fromkeys(("AWS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"), str(proxy.certificate))
    store = proxy.certificate.with_suffix(".p12")
    options = ["-noprompt", "-file", proxy.certificate, "-keystore", store, "-storepass", "public"]
    subprocess.run(["keytool", "-importcert", *options], check=True, capture_output=True)
    trust = f"-Djavax.net.ssl.trustStore={store} -Djavax.net.ssl.trustStorePassword=public"
    # The optimizing compiler would take processor time from the nodes.
    return environ | {"JAVA_TOOL_OPTIONS": f"{trust} -XX:TieredStopAtLevel=1"}


def audit(output: Output) -> tuple[int, int]:
    """Returns the numbers of acknowledged messages that do not arrive, and of messages that were enqueued twice."""
    receiver, *senders = output.workers
    acknowledged = {line.text for lines in senders for line in lines if line.is_ok}

    def received() -> dict[str, str]:
        """Returns the bodies by message id. A redelivery has the same id, and a second enqueue has another."""
        return dict(each.split("=") for line in receiver if line.is_ok for each in line.text.split())

    with suppress(AssertionError):
        wait_until(lambda: acknowledged.issubset(received().values()), timeout_seconds=ARRIVAL_SECONDS_MAX)
    bodies = received().values()
    return len(acknowledged.difference(bodies)), len(bodies) - len(set(bodies))
