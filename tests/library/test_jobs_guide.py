"""Runs the Python examples of docs/guides/jobs.md. tests/cluster/test_doc_examples.py runs its shell examples."""

import re

import pytest

from tests.helpers import code_blocks
from tests.library.queue_tools import simulated

EXAMPLES = code_blocks("guides/jobs.md", "python")


@pytest.mark.parametrize("example", EXAMPLES, ids=[each.split()[1] for each in EXAMPLES])
@simulated
async def test_example_prints_what_its_comments_say(cluster, mk, example, capsys):
    exec(example, program := {})

    await program["main"](mk)

    assert re.findall(r"# -> (.*)", example) == capsys.readouterr().out.splitlines() != []
