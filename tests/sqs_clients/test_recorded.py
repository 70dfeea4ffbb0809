"""Replays the requests of Ruby and PHP frameworks from `recorded.py`."""

import asyncio
import re
from urllib.parse import urlsplit

import pytest

from tests.services.protocols.sqs.server import serving_sqs
from tests.sqs_clients.recorded import RECORDINGS


class Connection:
    """A keep-alive connection, as these SDKs use."""

    def __init__(self, reader, writer, url):
        self.url = url
        self._reader = reader
        self._writer = writer
        self._receipt = ""

    async def ask(self, recording, operation, body, call):
        """Sends a request and returns the response body. Stores its receipt handle for later requests."""
        url = urlsplit(self.url)
        path = url.path if "{url}" in body else "/"
        for name, value in (("{url}", self.url), ("{receipt}", self._receipt)):
            body = body.replace(name, recording.escape(value))
        head = recording.head.format(path=path, host=url.netloc, operation=operation, call=call, length=len(body))
        self._writer.write(f"{head}\n".replace("\n", "\r\n").encode() + body.encode())

        told = (await self._reader.readuntil(b"\r\n\r\n")).decode()
        answer = (await self._reader.readexactly(int(re.search(r"(?i)content-length: (\d+)", told)[1]))).decode()
        assert told.startswith("HTTP/1.1 200"), answer
        if found := re.search(r'ReceiptHandle(?:":"|>)([^"<]+)', answer):
            self._receipt = found[1]
        return answer


@pytest.fixture
async def connection():
    """A connection to a node that has the queue `jobs`."""
    async with serving_sqs() as sqs:
        url = await sqs.queue("jobs")
        reader, writer = await asyncio.open_connection("127.0.0.1", sqs.port)
        yield Connection(reader, writer, url)
        writer.close()


@pytest.mark.parametrize("name", RECORDINGS)
async def test_each_request_gets_the_response_that_the_framework_needs(name, connection):
    for number, (operation, body, wanted) in enumerate(RECORDINGS[name].requests):
        answer = await connection.ask(RECORDINGS[name], operation, body, f"call {number}")

        assert [] == [piece for piece in wanted if piece.replace("{url}", connection.url) not in answer], answer


@pytest.mark.parametrize("name", RECORDINGS)
async def test_retried_job_is_enqueued_once(name, connection):
    """Each SDK sends an invocation id header that is the same for all attempts of a call."""
    (sent,) = (each for each in RECORDINGS[name].requests if each[0] == "SendMessage")

    answers = [await connection.ask(RECORDINGS[name], *sent[:2], "one call") for _ in range(2)]

    ids = [re.search(r"MessageId\W+([0-9a-f-]+)", answer)[1] for answer in answers]
    assert ids[0] == ids[1]
