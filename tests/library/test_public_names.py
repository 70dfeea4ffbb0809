"""Tests that the package `mufakat`, which imports its modules on first use, has the names that tools see in it."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

import mufakat
from mufakat_cli.commands import AllCommands


def test_type_checkers_and_programs_get_the_same_names():
    tree = ast.parse(Path(mufakat.__file__).read_text())
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.ImportFrom) and node.level]

    assert {name.name: node.module for node in imports for name in node.names} == mufakat._MODULES
    assert sorted(mufakat.__all__) == sorted(mufakat._MODULES)
    assert [] == [name for name in mufakat.__all__ if name not in dir(mufakat) or not hasattr(mufakat, name)]


def test_unknown_name_is_an_attribute_error():
    with pytest.raises(AttributeError, match="module 'mufakat' has no attribute 'Clinet'"):
        _ = mufakat.Clinet


def test_version_is_that_of_the_command():
    assert f"mufakat, version {mufakat.__version__}\n" in CliRunner().invoke(AllCommands(None), "--version").stdout


FIRST_CALL = """
import asyncio, sys, mufakat

async def main(client):
    loaded = set(sys.modules)
    await client.cache().get("absent")
    print(sorted(sys.modules.keys() - loaded))

mufakat.errors.Refused
asyncio.run(main(mufakat.connect(sys.argv[1])))
"""


@pytest.mark.long
def test_public_modules_are_attributes_and_a_client_imports_nothing_in_its_event_loop(node):
    assert "[]\n" == subprocess.check_output([sys.executable, "-c", FIRST_CALL, node], text=True)
