"""Extracts the public interface of a release from its OpenAPI document, library, `--help` and compose files.

The results are nested dicts, so that a comparison can name each missing item.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from types import ModuleType
from typing import Any

import yaml

#: Maps a command, such as `lock acquire`, to its flags and their defaults.
Commands = dict[str, dict[str, str]]

ADAPTERS = ("mufakat.taskiq", "mufakat.dogpile", "mufakat.opentelemetry")
LIBRARY = ("mufakat", "mufakat.sync", "mufakat.testing", *ADAPTERS)

_ALIAS = re.compile(r"`(\w+)` means the same")
_COMMAND = re.compile(r"^  ([a-z][a-z-]*)(?:  .*)?$", re.MULTILINE)
_FLAGS = re.compile(r"^  (-[\w-]+(?:, -[\w-]+)*)(.*?)(?=^  -|\Z)", re.MULTILINE | re.DOTALL)
_DEFAULT = re.compile(r"default:\s+([^\];]+)")
_VARIABLE = re.compile(r"\$\{(\w+)(?::-([^}]*))?\}")


# HTTP


def requests_of(document: Mapping[str, Any]) -> dict[str, dict[str, dict[str, str]]]:
    """Returns the request and response field names of each route, such as `POST /lock/acquire`.

    Nested fields have dotted names. An operation that only exists on the stream is listed under its own name.
    """
    found = {}
    schemas = document["components"]["schemas"]
    for path, methods in document["paths"].items():
        for method, described in methods.items():
            body = _fields(_content(described.get("requestBody", {})), schemas)
            answers = _fields(_content(described["responses"]["200"]), schemas)
            found[f"{method.upper()} {path}"] = _listed((*_parameters(described), *body), answers)
    for described in document["x-stream-operations"]:
        events = {"properties": described["events"]}
        found[described["name"]] = _listed(_fields(described["body"], schemas), _fields(events, schemas))
    return found


def _listed(takes: Iterable[str], answers: Iterable[str]) -> dict[str, dict[str, str]]:
    return {"takes": dict.fromkeys(takes, ""), "answers": dict.fromkeys(answers, "")}


def _parameters(described: Mapping[str, Any]) -> Iterator[str]:
    for parameter in described["parameters"]:
        yield parameter["name"]
        yield from _ALIAS.findall(parameter.get("description", ""))


def _content(described: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the schema of a body. For an event stream, each event type becomes a field with the event's data."""
    content = described.get("content", {})
    if "text/event-stream" in content:
        kinds = [kind["properties"] for kind in content["text/event-stream"]["schema"]["oneOf"]]
        data = {name: kind["data"]["contentSchema"] for kind in kinds for name in kind["event"]["enum"]}
        return {"properties": data}
    schema: Mapping[str, Any] = content.get("application/json", {}).get("schema", {})
    return schema


def _fields(schema: Mapping[str, Any], schemas: Mapping[str, Any], before: str = "") -> Iterator[str]:
    if "$ref" in schema:
        schema = schemas[schema["$ref"].rpartition("/")[2]]
    for name, described in schema.get("properties", {}).items():
        yield before + name
        yield from _fields(described, schemas, f"{before}{name}.")
    for several in ("anyOf", "oneOf", "allOf"):
        for each in schema.get(several, ()):
            yield from _fields(each, schemas, before)
    if "items" in schema:
        yield from _fields(schema["items"], schemas, before)
    if isinstance(schema.get("additionalProperties"), dict):
        # `*` represents keys that depend on the cluster.
        yield from _fields(schema["additionalProperties"], schemas, f"{before}*.")


# Python


def public_names() -> Iterator[str]:
    """Yields the public classes, functions and class members of the library that is on `sys.path`.

    `mufakat.sync` also exports the names of `mufakat`. Members of adapters are skipped, because only their
    frameworks use them.
    """
    import mufakat

    for module in map(import_module, LIBRARY):
        for name, value in _public(module):
            is_theirs = module.__name__ in ("mufakat", "mufakat.sync") and name in mufakat.__all__
            if is_theirs or value.__module__ == module.__name__:
                yield f"{module.__name__}.{name}"
                if module.__name__ not in ADAPTERS:
                    members = (each for each in dir(value) if each[0] != "_" and not hasattr(Exception, each))
                    yield from (f"{module.__name__}.{name}.{member}" for member in members)


def _public(module: ModuleType) -> Iterator[tuple[str, Any]]:
    # `mufakat` imports a name at its first use, so `vars` alone would miss most of them.
    names = sorted({*vars(module), *getattr(module, "__all__", ())})
    named = ((name, getattr(module, name)) for name in names if name[0] != "_")
    return ((name, value) for name, value in named if inspect.isclass(value) or inspect.isfunction(value))


def signatures_of(names: Iterable[str]) -> dict[str, dict[str, str]]:
    """Returns the parameters and defaults for each name. Skips names that do not exist."""
    found = {}
    for name in names:
        module = max((each for each in LIBRARY if name.startswith(f"{each}.")), key=len)
        with suppress(AttributeError):
            found[name] = _parameters_of(attrgetter(name.removeprefix(f"{module}."))(import_module(module)))
    return found


def _parameters_of(value: Any) -> dict[str, str]:
    try:
        parameters = inspect.signature(value).parameters
    except (TypeError, ValueError):
        # The value is a plain attribute, or an exception class without its own signature.
        return {}
    return {name: _said(parameter) for name, parameter in parameters.items() if name != "self"}


def _said(parameter: inspect.Parameter) -> str:
    default = "" if parameter.default is parameter.empty else f" = {parameter.default!r}"
    return f"{parameter.kind.description}{default}"


# Command line


def commands_of(help_of: Callable[[str], str], command: str = "") -> Commands:
    """Returns the flags of a command and all its subcommands. `help_of` returns the `--help` text of a command."""
    text = help_of(command)
    options, *below = re.split(r"^Commands.*$", text[text.index("\nOptions:") :], flags=re.MULTILINE)
    found = {command: {flags: _default(described) for flags, described in _FLAGS.findall(options)}}
    for name in (name for part in below for name in _COMMAND.findall(part)):
        found |= commands_of(help_of, f"{command} {name}".strip())
    return found


def _default(described: str) -> str:
    default = _DEFAULT.search(described)
    return " ".join(default[1].split()) if default else ""


# Containers


def compose_files(checkout: Path) -> dict[str, Any]:
    """Returns the names in each compose file that users depend on: services, volumes, variables and defaults."""
    found = {}
    for path in sorted((checkout / "docker").glob("docker-compose*.yml")):
        text = path.read_text("utf-8")
        document = yaml.safe_load(text)
        passed_on = {name for name in re.findall(r"^ +(MUFAKAT_\w+):", text, re.MULTILINE)}
        found[path.name] = {
            "services": dict.fromkeys(document["services"], ""),
            "volumes": dict.fromkeys(document.get("volumes") or (), ""),
            "variables": dict.fromkeys(sorted(passed_on), "") | dict(_VARIABLE.findall(text)),
        }
    return found
