"""Runs the Redis client examples from the docs and checks their documented output."""

import asyncio
import re
import sys
from asyncio.subprocess import PIPE, STDOUT

import pytest

from tests.helpers import code_blocks

pytest.importorskip("redis")

#: The examples of one page build on each other, so they run as one program.
PROGRAMS = {
    "README.md": "".join(program for program in code_blocks("../README.md", "python") if "import redis" in program),
    "clients/redis.md": "".join(code_blocks("clients/redis.md", "python")),
}


@pytest.mark.long
@pytest.mark.parametrize("page", PROGRAMS)
async def test_the_examples_print_their_documented_output(redis, page):
    program = PROGRAMS[page]
    for published, port in zip(("6380", "6381", "6382"), redis.ports.values(), strict=True):
        program = program.replace(published, str(port))

    process = await asyncio.create_subprocess_exec(sys.executable, "-c", program, stdout=PIPE, stderr=STDOUT)
    said, _ = await process.communicate()

    assert said.decode().splitlines() == re.findall(r"# -> (.+)$", program, re.MULTILINE)
