"""Tests that a node checks each private member of aiohttp that it uses, and that the library uses none."""

import ast
import asyncio
import importlib
import re
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name

import aiohttp
import pytest

from mufakat_server.common.net import aiohttp_members
from mufakat_server.common.net.aiohttp_members import MEMBERS, UnsupportedAiohttp, check_aiohttp, has_member
from mufakat_server.services.app import serve
from mufakat_server.services.base.node.exit_reasons import advice_for

ROOT = Path(__file__).parents[2]
HANDLER = "aiohttp.web_protocol.RequestHandler"
#: The class of each expression of the node, other than `self`, that has private members. None is no class of aiohttp.
CLASSES = {
    "connection": HANDLER,
    "self._connection": HANDLER,
    "made": "aiohttp.web.Server",
    "site": "aiohttp.web.BaseSite",
    "request": "aiohttp.web.BaseRequest",
    "socket": "aiohttp.web.WebSocketResponse",
    "socket._reader": "aiohttp.web_ws.WebSocketDataQueue",
    "payload": "aiohttp.StreamReader",
    "clone": None,
}
#: Matches at least each private member that is not one of `self`. Parsing and walking all modules would take seconds.
FOREIGN_MEMBER = re.compile(r"(?<!\bself)\._(?!\w*__\b)|\.self\._|(?:get|set|has)attr\(")


def is_private(name: object) -> bool:
    return isinstance(name, str) and name.startswith("_") and not name.endswith("__")


def accesses(tree: ast.AST) -> Iterator[tuple[str, str]]:
    """Yields the expression and the name of each private member. A method is a member of `self`."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(owner, name) if is_private(name):
                yield ast.unparse(owner).replace("super()", "self"), name
            case ast.Call(ast.Name("getattr" | "setattr" | "hasattr"), [owner, ast.Constant(name), *_]):
                yield from [(ast.unparse(owner), name)] * is_private(name)
            case ast.ClassDef(body=body):
                yield from (("self", each.name) for each in body if is_private(getattr(each, "name", "")))


def inherited(tree: ast.Module, module: str) -> Iterator[tuple[str, str]]:
    """Yields the base class and the name of each private member that a subclass of aiohttp uses or replaces."""
    for node in ast.walk(tree):
        if not isinstance(node, ast.ClassDef):
            continue
        for expression in node.bases:
            name = ast.unparse(expression).partition("[")[0]
            first, *rest = name.split(".")
            found = vars(importlib.import_module(module)).get(first)
            for part in rest:
                found = getattr(found, part, None)
            if base := next(
                (it for it in getattr(found, "__mro__", ()) if it.__module__.startswith("aiohttp")), None
            ):
                path = next((it for it in MEMBERS if resolve_name(it) is base), base.__qualname__)
                yield from ((path, it) for owner, it in accesses(node) if owner == "self" and has_member(base, it))


def sources(folder: Path, package: str) -> Iterator[tuple[ast.Module, str, bool]]:
    """Yields the syntax tree and the name of each module that may use a private member, and whether it imports
    aiohttp."""
    for path in folder.rglob("*.py"):
        text = path.read_text("utf-8")
        module = ".".join((package, *path.relative_to(folder).with_suffix("").parts))
        has_aiohttp = "import aiohttp" in text or "from aiohttp" in text
        if has_aiohttp or FOREIGN_MEMBER.search(text):
            yield ast.parse(text), module, has_aiohttp


@pytest.mark.long
def test_the_check_has_exactly_the_private_members_that_the_node_uses():
    text = "".join(each.read_text("utf-8") for each in Path(aiohttp.__file__).parent.rglob("*.py"))
    used, of_aiohttp = set(), {*re.findall(r"(?:self\.|def )(_\w+)", text)}
    for package in ("common", "raft", "services"):
        for tree, module, has_aiohttp in sources(ROOT / package, f"mufakat_server.{package}"):
            used |= {*inherited(tree, module)} if has_aiohttp else set()
            # The simulator uses the private members of asyncio, and no node of it runs as a process.
            if ".simulation." not in module:
                others = [(owner, name) for owner, name in accesses(tree) if owner != "self" and name in of_aiohttp]
                used |= {(CLASSES.get(owner, f"`{owner}` in {module}"), name) for owner, name in others}

    listed = {(path, name) for path, names in MEMBERS.items() for name in names}
    assert listed == {each for each in used if each[0] is not None}


@pytest.mark.long
def test_the_library_uses_no_private_member_of_aiohttp():
    """The library allows every aiohttp 3 from 3.13 on."""
    used = []
    for package in ("mufakat", "mufakat_cli"):
        for tree, module, has_aiohttp in sources(ROOT / "clients/python" / package, package):
            if has_aiohttp or "._connection." in module:
                used += inherited(tree, module)
                used += [each for each in accesses(tree) if each[0] != "self"]

    assert used == [("each", "_socket")], "only the blocking sockets use their own member"


def test_each_missing_member_is_named(monkeypatch):
    check_aiohttp()
    for path, names in MEMBERS.items():
        monkeypatch.setattr(aiohttp_members, "MEMBERS", {**MEMBERS, path: (*names, "_renamed")})

        with pytest.raises(UnsupportedAiohttp, match=rf"^aiohttp 3\.\S+ lacks {path}\._renamed,"):
            check_aiohttp()


async def test_node_does_not_start_without_a_member(monkeypatch):
    monkeypatch.delattr(resolve_name("aiohttp.web.AppRunner"), "_make_server")
    monkeypatch.delattr(resolve_name("aiohttp.web.BaseRunner"), "_make_server")
    monkeypatch.delattr("aiohttp.web_ws.WebSocketDataQueue")

    with pytest.raises(UnsupportedAiohttp, match=r"AppRunner\._make_server.*WebSocketDataQueue\._buffer") as raised:
        await serve(None, None, asyncio.Event())

    assert "release/requirements/run.txt" in advice_for(raised.value)
