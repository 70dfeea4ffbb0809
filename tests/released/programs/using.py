"""Finds the parts of the public interface that no program uses, from the recordings and the program source."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.released.programs.asking import names_in
from tests.released.programs.told import Line

#: Fields that any response may have.
OF_EVERY_ANSWER = {"ok", "reason", "detail", "replayed", "answer"}
#: Classes that programs instantiate. The library creates the instances of all other classes.
MADE = {"Backoff", "Client", "MufakatBroker", "MufakatResultBackend"}
#: Flags that nearly all commands have. One use with any command is enough.
SHARED = {"--json", "--node", "--nodes", "--token", "--ca", "--help", "-h"}


def unused(offered: Mapping[str, Any], lines: Iterable[Line], folders: Sequence[Path]) -> Iterator[str]:
    """Yields a description of each unused item. `folders` contain the source of the programs."""
    by_kind = defaultdict[str, dict[str, Any]](dict)
    for name, each in offered.items():
        by_kind[_kind_of(name, each)][name] = each
    yield from _unused_requests(by_kind["request"], lines)
    settings = "".join(path.read_text("utf-8") for folder in folders for path in folder.rglob("*.env"))
    yield from _unused_flags(by_kind["command"], lines, settings)
    yield from _unused_names(by_kind["name"], (path for folder in folders for path in folder.rglob("*.py")))


def _kind_of(name: str, offered: Mapping[str, Any]) -> str:
    if "takes" in offered:
        return "request"
    return "name" if name.startswith("mufakat.") else "file" if name.endswith(".yml") else "command"


def _unused_requests(requests: Mapping[str, Any], lines: Iterable[Line]) -> Iterator[str]:
    said, answered = defaultdict[str, set[str]](set), defaultdict[str, set[str]](set)
    for what, told in lines:
        words = what.split()
        request = " ".join(words[: 2 if words[0] in ("GET", "POST") else 1])
        said[request].update(words)
        answered[request].update(names_in(told.get("answer")) if isinstance(told, dict) else ())
    for request, each in requests.items():
        yield from (f"{request} takes {name}" for name in each["takes"] if name not in said[request])
        for name in set(each["answers"]) - OF_EVERY_ANSWER:
            # `*` matches any key that depends on the cluster.
            pattern = re.compile(re.escape(name).replace(r"\*", r"[^.]+"))
            if not any(map(pattern.fullmatch, answered[request])):
                yield f"{request} answers {name}"


def _unused_flags(commands: Mapping[str, Mapping[str, str]], lines: Iterable[Line], settings: str) -> Iterator[str]:
    used = defaultdict[str, set[str]](set)
    longest_first = sorted(commands, key=len, reverse=True)
    for what, _ in lines:
        if what.startswith("mufakat "):
            line = what.removeprefix("mufakat ").partition(" -- ")[0]
            command = next(each for each in longest_first if f"{line} ".startswith(f"{each} ".lstrip()))
            used[command].update(each for each in line.split() if each.startswith("-"))
    set_there = re.findall(r"^MUFAKAT_(\w+)=", settings, re.MULTILINE)
    used["serve"] |= {f"--{name.lower().replace('_', '-')}" for name in set_there}
    yield from (f"mufakat {flag}" for flag in SHARED - set().union(*used.values()))
    for command, flags in commands.items():
        if command not in used and not any(other.startswith(f"{command} ") for other in used):
            yield f"mufakat {command}"
        for flag in {each for names in flags for each in names.split(", ")} - SHARED - used[command]:
            yield f"mufakat {command} {flag}"


def _unused_names(signatures: Mapping[str, Mapping[str, str]], files: Iterable[Path]) -> Iterator[str]:
    """Yields unused library names and parameters. A parameter may be passed by keyword or by position."""
    used = defaultdict[str, set[str]](set)
    for node in (node for file in files for node in ast.walk(ast.parse(file.read_text("utf-8")))):
        if isinstance(node, ast.Attribute):
            used[node.attr].update()
        elif isinstance(node, ast.alias):
            used[node.name].update()
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute | ast.Name):
            called = node.func.attr if isinstance(node.func, ast.Attribute) else node.func.id
            used[called].update(each.arg for each in node.keywords if each.arg)
            used[called].update(str(place) for place in range(len(node.args)))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            # A decorator without parentheses gets the function as its first argument.
            for decorator in (each for each in node.decorator_list if isinstance(each, ast.Attribute)):
                used[decorator.attr].add("0")
        elif isinstance(node, ast.ClassDef) and node.bases:
            # A subclass uses the methods that it overrides.
            for method in (each for each in node.body if isinstance(each, ast.FunctionDef)):
                used[method.name].update(str(place) for place in range(len(method.args.args) - 1))
    for name, parameters in signatures.items():
        called = name.rpartition(".")[2]
        if called not in used:
            yield name
            continue
        for place, parameter in enumerate(parameters if called in MADE or not called[0].isupper() else ()):
            if not {parameter, str(place)} & used[called]:
                yield f"{name}({parameter})"
