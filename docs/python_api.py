"""Generates the Python API reference from the library's signatures and docstrings. `docs.tables` writes the page.

The marker `<!-- api of mufakat: Lock Held -->` starts the description of these two names, and `<!-- end -->` ends it.
A module other than `mufakat` begins with its docstring. The source is parsed and never imported, so the result does
not depend on the versions of Python and of the packages.
"""

import ast
import re
import textwrap
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple

PAGE = "reference/python-api.md"
LIBRARY = Path(__file__).parents[1] / "clients" / "python"

#: Members that only the library's own modules use.
INTERNAL_MEMBERS = frozenset({
    "ClientBase.acquiring", "ClientBase.calls", "ClientBase.new_calls", "ClientBase.see_through",
    "ClientBase.wait_requests", "Draft.body", "Held.guard", "Held.on_closed", "Held.on_lost", "Holder.on_closed",
    "Holder.on_lost", "Lock.for_leading", "Message.check_awaited", "Message.conclude", "Message.end_by",
    "Message.end_through", "Message.fail", "Message.interrupt", "Message.is_taken_away", "Message.on_entered",
    "Message.on_lost", "Message.on_returned", "Message.renew", "Message.renew_through",
})  # fmt: skip
#: Classes whose methods are those of another class on the page, or are called only by a framework.
WITHOUT_MEMBERS = frozenset({
    "AsyncCluster", "MufakatBackend", "MufakatBroker", "MufakatResultBackend", "MufakatScheduler", "Queues",
    "Tracing", "Transport",
})  # fmt: skip

_WIDTH = 120
#: Code blocks do not wrap, and a code host shows about this many columns.
_CODE_WIDTH = 100
_BLOCK = re.compile(r"(<!-- api of ([\w.]+):([\w\s]+)-->\n).*?(?=<!-- end -->)", re.DOTALL)
_SECTIONS = {"Args:": "Arguments", "Attributes:": "Attributes", "Raises:": "Raises"}

Function = ast.FunctionDef | ast.AsyncFunctionDef
#: The anchor of each name that has a heading.
Anchors = Mapping[str, str]


class Definition(NamedTuple):
    file: Path
    node: ast.stmt


def filled(page: str) -> str:
    """Returns the page with new text after each marker."""
    anchors = {
        title: title.replace(".", "").lower()
        for _, module, names in _BLOCK.findall(page)
        for name in names.split()
        for title, _ in _entries(module, name)
        # A word in lower case may be an argument, such as `cluster`.
        if title[0].isupper()
    }
    return _BLOCK.sub(lambda at: "\n\n".join([at[1][:-1], *_section(at[2], at[3].split(), anchors), ""]), page)


def _section(module: str, names: list[str], anchors: Anchors) -> Iterator[str]:
    if module != "mufakat":
        yield from _markdown(ast.get_docstring(_parsed(_file_of(LIBRARY, module))) or "", anchors)
    for name in names:
        for title, (file, node) in _entries(module, name):
            assert isinstance(node, ast.ClassDef | Function)
            docstring = ast.get_docstring(node)
            assert docstring, f"{module}.{title} has no docstring"
            yield f"{'###' if title == name else '####'} `{title}`"
            if code := _class_code(file, node) if isinstance(node, ast.ClassDef) else _function_code(file, node):
                yield f"```python\n{code}\n```"
            yield from _markdown(docstring, {other: anchors[other] for other in anchors if other != title})


# Finding definitions


@cache
def _parsed(file: Path) -> ast.Module:
    return ast.parse(file.read_text("utf-8"))


def _file_of(folder: Path, module: str) -> Path:
    path = folder.joinpath(*module.split("."))
    return path / "__init__.py" if path.is_dir() else path.with_suffix(".py")


def _find(file: Path, name: str) -> Definition | None:
    """Follows the library's imports to the definition of a global name. Returns None for a foreign name."""
    # The last definition counts, because overloads come first. An `if` contains the imports for type checkers.
    for statement in reversed(_parsed(file).body):
        for node in statement.body if isinstance(statement, ast.If) else [statement]:
            match node:
                case ast.ImportFrom(module=str(module), level=level) if level:
                    for alias in node.names:
                        if name == (alias.asname or alias.name):
                            return _find(_file_of(file.parents[level - 1], module), alias.name)
                case ast.ClassDef(name=own) | ast.FunctionDef(name=own) | ast.AsyncFunctionDef(name=own) if (
                    own == name
                ):
                    return Definition(file, node)
                case ast.Assign(targets=[ast.Name(own)]) | ast.AnnAssign(target=ast.Name(own)) if own == name:
                    return Definition(file, node)
    return None


def _methods(file: Path, owner: ast.ClassDef) -> dict[str, Definition]:
    """Returns the methods of a class, followed by those that it inherits within the library."""
    methods = {
        node.name: Definition(file, node)
        for node in owner.body
        if isinstance(node, Function) and f"{owner.name}.{node.name}" not in INTERNAL_MEMBERS
    }
    for base in owner.bases:
        found = _find(file, ast.unparse(base).partition("[")[0])
        if found and isinstance(found.node, ast.ClassDef):
            for name, method in _methods(found.file, found.node).items():
                methods.setdefault(name, method)
    return methods


def _entries(module: str, name: str) -> Iterator[tuple[str, Definition]]:
    """Yields the title and the definition of a public name, and of its public methods."""
    found = _find(_file_of(LIBRARY, module), name)
    assert found, f"{module} has no {name}"
    yield name, found
    if isinstance(found.node, ast.ClassDef) and name not in WITHOUT_MEMBERS:
        methods = _methods(found.file, found.node)
        yield from ((f"{name}.{each}", methods[each]) for each in methods if not each.startswith("_"))


# Signatures


def _code(file: Path, expression: ast.expr | None) -> str:
    """Returns a type or a default. Constants and aliases become their values, and other private objects `...`."""

    def replaced(word: re.Match[str]) -> str:
        match _find(file, word[0]):
            case (source, ast.Assign(value=ast.Constant() | ast.Subscript() | ast.Name() as value)):
                return _code(source, value)
            case (_, ast.Assign() | ast.AnnAssign()) if word[0].isupper():
                return "..."
        return word[0]

    text = ast.unparse(expression).removeprefix("builtins.") if expression else ""
    return re.sub(r"'.*?'|\w+", replaced, text).replace("'", '"')


def _variable(file: Path, name: str, annotation: ast.expr | None, default: ast.expr | None = None) -> str:
    return f"{name}: {_code(file, annotation)}" + (f" = {_code(file, default)}" if default else "")


def _call(file: Path, start: str, arguments: ast.arguments, end: str = "") -> str:
    """Returns a signature without `self`. A long one has a line for each parameter."""
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [*[None] * (len(positional) - len(arguments.defaults)), *arguments.defaults]
    parts = []
    for each, default in zip(positional, defaults, strict=True):
        if each.arg != "self":
            parts.append(_variable(file, each.arg, each.annotation, default))
            parts += ["/"] if each in arguments.posonlyargs[-1:] else []
    if arguments.vararg:
        parts.append(_variable(file, f"*{arguments.vararg.arg}", arguments.vararg.annotation))
    elif arguments.kwonlyargs:
        parts.append("*")
    for each, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        parts.append(_variable(file, each.arg, each.annotation, default))
    if arguments.kwarg:
        parts.append(_variable(file, f"**{arguments.kwarg.arg}", arguments.kwarg.annotation))
    line = f"{start}({', '.join(parts)}){end}"
    return line if len(line) <= _CODE_WIDTH else "\n".join([f"{start}(", *(f"    {p}," for p in parts), f"){end}"])


def _function_code(file: Path, node: Function) -> str:
    if "property" in map(ast.unparse, node.decorator_list):
        return _variable(file, node.name, node.returns)
    # An asynchronous generator is not awaited.
    is_awaited = isinstance(node, ast.AsyncFunctionDef) and "AsyncGenerator" not in _code(file, node.returns)
    return _call(file, f"{'async ' * is_awaited}def {node.name}", node.args, f" -> {_code(file, node.returns)}")


def _class_code(file: Path, node: ast.ClassDef) -> str:
    """Returns the constructor if the docstring describes its arguments. Otherwise returns the fields, if any."""
    if "\nArgs:\n" in (ast.get_docstring(node) or ""):
        file, constructor = _methods(file, node)["__init__"]
        assert isinstance(constructor, Function)
        return _call(file, node.name, constructor.args)
    fields = [
        f"    {_variable(file, each.target.id, each.annotation, _plain_default(each.value))}"
        for each in node.body
        if isinstance(each, ast.AnnAssign) and isinstance(each.target, ast.Name)
        if node.name not in WITHOUT_MEMBERS and f"{node.name}.{each.target.id}" not in INTERNAL_MEMBERS
    ]
    return "\n".join([f"class {node.name}:", *fields]) if fields else ""


def _plain_default(value: ast.expr | None) -> ast.expr | None:
    """Omits `field(...)`."""
    return None if isinstance(value, ast.Call) else value


# Docstrings


def _markdown(docstring: str, anchors: Anchors) -> Iterator[str]:
    """Yields the blocks of a docstring in Google's style. As in Sphinx, `::` announces an indented example."""

    def wrapped(text: str, indent: str = "") -> str:
        text = re.sub(r"`([\w.]+)`", lambda at: f"[{at[0]}](#{anchors[at[1]]})" if at[1] in anchors else at[0], text)
        words = " ".join(text.split())
        return textwrap.fill(words, _WIDTH, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)

    # Each part is a paragraph or a section's title, with the indented lines after it.
    for text, indented in re.findall(r"((?:^\S.*\n)+)((?:\n*^ .*\n)*)", docstring + "\n", re.MULTILINE):
        text, indented = text.strip(), textwrap.dedent(indented).strip("\n")
        if text in _SECTIONS:
            yield f"**{_SECTIONS[text]}**"
            items = (item.split(": ", 1) for item in re.split(r"\n(?=\S)", indented))
            yield "\n".join(wrapped(f"- `{names.replace(', ', '`, `')}`: {what}", "  ") for names, what in items)
        elif text == "Returns:":
            yield wrapped(f"**Returns:** {indented}")
        elif text.endswith("::"):
            yield wrapped(text[:-1])
            # Diagrams have box-drawing characters.
            yield f"```{'python' if indented.isascii() else 'text'}\n{indented}\n```"
        else:
            assert not indented, f"indented text must follow `::` or a section's title: {text}"
            yield wrapped(text)
