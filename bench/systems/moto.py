"""Adapter for the server of moto, a mock of the AWS services."""

import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench import http
from bench.systems import boto
from bench.systems.programs import FIRST_PORT, Missing, running, wait_until
from bench.users import Address, Work, do


class Moto:
    """Implements `System`. It always runs as a single process."""

    name = "moto"
    durability = "It is in the memory of one process."
    answer_length = staticmethod(http.answer_length)
    greet = None
    works = boto.WORKS

    @contextmanager
    def running(self, nodes: int) -> Iterator[Sequence[Address]]:
        program = shutil.which("moto_server")
        if program is None:
            raise Missing("there is no moto_server; in an environment of its own: pip install 'moto[server]'")
        address = ("127.0.0.1", FIRST_PORT)
        command = (program, "--host", address[0], "--port", str(address[1]))
        with tempfile.TemporaryDirectory(prefix="moto-") as folder, running(command, Path(folder, "log")):
            wait_until(lambda: _answers(address), "moto")
            yield [address]


def _answers(address: Address) -> bool:
    def work() -> Work:
        yield from http.ask(http.get(address, "/moto-api/"))

    do(work(), address, http.answer_length)
    return True
