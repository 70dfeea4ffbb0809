"""Tests a real node with requests derived from its OpenAPI document. `make fuzz-http` runs for longer."""

from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlencode

import pytest

from mufakat_server.services.base.api.operation import GET
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.openapi.operations import NEXT, links_of
from tests.cluster.tools import ask
from tests.services.protocols.http.openapi.run import TOKEN, node, run

LINKS = [(before, after) for before, following in NEXT.items() for after in following]


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with node(tmp_path_factory.mktemp("node")) as port:
        yield port


def asked(port: int, name: str, body: Mapping[str, Any]) -> dict[str, Any]:
    """Calls an operation over HTTP and returns its response."""
    at, headers = OPERATIONS.by_name[name].at, {"Authorization": f"Bearer {TOKEN}"}
    path = f"{at.path}?{urlencode(body)}" if at.method == GET else at.path
    status, answer = ask(port, path, None if at.method == GET else body, headers=headers)
    assert status == 200, answer
    return answer


@pytest.mark.long
@pytest.mark.parametrize(("before", "after"), LINKS, ids=str)
def test_following_a_link_gives_a_successful_request(port, before, after):
    operation = OPERATIONS.by_name[before]
    asked(port, "queue.push", OPERATIONS.by_name["queue.push"].example)
    answer = asked(port, before, operation.example)
    link = links_of(operation, OPERATIONS)[after]
    handed_on = {"$response.body#": answer, "$request.body#": operation.example}

    body = {}
    for name, value in (link.get("parameters") or link["requestBody"]).items():
        source, _, field = str(value).partition("/")
        # A field that the first request omits keeps its default in the next request.
        if source not in handed_on or field in handed_on[source]:
            body[name] = handed_on[source][field] if source in handed_on else value

    assert asked(port, after, body)["ok"] is True


@pytest.mark.long
@pytest.mark.parametrize("phases", ["examples", pytest.param("examples,coverage", marks=pytest.mark.nightly)])
def test_responses_match_the_openapi_document(port, phases):
    """Generated clients depend on this. The phase `coverage` tries values on both sides of every limit."""
    done = run(port, "--phases", phases, "--generation-deterministic")

    assert done.returncode == 0, done.stdout


@pytest.mark.nightly
def test_responses_to_request_sequences_match_the_openapi_document(port):
    """The sequences create state: for example, they acknowledge a delivered message."""
    done = run(port, "--phases", "stateful", "--generation-deterministic", "--max-examples", "10")

    assert done.returncode == 0, done.stdout
