"""An interpreter for the PowerShell subset that the docs use. It emulates version 5.1 or 7.

tree-sitter-powershell parses the script. Tables map each supported node type to its implementation, and any other
node raises `Unsupported`. The docs therefore cannot contain untested syntax.

    text ──grammar──> statements ──> output values
                        ├── cmdlets, such as Invoke-RestMethod ──> `ask`
                        └── external programs, such as docker ──> `run`
"""

import re
from collections import ChainMap
from collections.abc import Callable, Iterator
from typing import Any

import tree_sitter_powershell
from tree_sitter import Language, Node, Parser

from tests.powershell.commands import SWITCHES, Commands, as_list, one_or_all
from tests.powershell.errors import STATIC, Failed, Thrown, Unsupported
from tests.powershell.json import Members
from tests.powershell.web import Edition, Request, Response

GRAMMAR = Language(tree_sitter_powershell.language())

#: The statement that makes a session use UTF-8 for external programs.
SPEAKS_UTF8 = "$OutputEncoding = [Console]::OutputEncoding = [Text.UTF8Encoding]::new($false)"


def text_of(node: Node) -> str:
    return (node.text or b"").decode()


def tree_of(script: str) -> Node:
    """Parses the script. Raises `Unsupported` on a syntax error."""
    root = Parser(GRAMMAR).parse(script.encode()).root_node
    if root.has_error:
        raise Unsupported(f"invalid PowerShell syntax:\n{script}")
    return root


class Session:
    """One PowerShell session.

    Args:
        ask: sends an HTTP request.
        run: runs an external program with the given arguments and input, and returns its output.
    """

    def __init__(
        self, edition: Edition, ask: Callable[[Request], Response], run: Callable[[list[str], bytes], bytes]
    ) -> None:
        self._edition = edition
        self._run = run
        #: The environment variables for external programs.
        self.environ: dict[str, str] = {}
        #: The encodings of the input and of the output of external programs.
        self._encodings = "ascii" if edition.is_windows else "utf-8", "cp850"
        #: Non-terminating errors, which PowerShell shows in red.
        self.errors: list[Any] = []
        self._tries = 0
        self._variables: ChainMap[str, Any] = ChainMap({"true": True, "false": False, "null": None})
        self._functions: dict[str, Node] = {}
        self._statements: dict[str, Callable[[Node], list[Any]]] = {
            "comment": lambda _: [],
            "function_statement": self._define,
            "assignment_expression": self._assign,
            "pipeline_chain": self._pipe,
            "if_statement": self._if,
            "try_statement": self._try,
            "flow_control_statement": self._throw,
        }
        self._expressions: dict[str, Callable[[Node], Any]] = {
            "variable": self._look_up,
            # A single quote, including the typographic variants, is escaped by doubling it.
            "verbatim_string_characters": lambda node: re.sub("(['\u2018-\u201b])\\1", r"\1", text_of(node)[1:-1]),
            "expandable_string_literal": self._expand,
            "generic_token": text_of,
            "command_name": text_of,
            "decimal_integer_literal": lambda node: int(text_of(node)),
            "hash_literal_expression": self._hashtable,
            "member_access": self._member,
            "invokation_expression": self._invoke,
            "parenthesized_expression": lambda node: one_or_all(self._outputs(node.children[1])),
            "expression_with_unary_operator": self._not,
            "script_block_expression": lambda node: node,
        }
        self._commands = {**Commands(edition, ask).by_name, "foreach-object": self._for_each}

    def type(self, script: str) -> list[Any]:
        """Runs the script and returns its output values.

        Raises:
            Unsupported: the script has a syntax error or uses an unsupported feature.
            Thrown: the script ended with `throw`.
        """
        return self._outputs(tree_of(script))

    # Statements, which output values

    def _outputs(self, node: Node) -> list[Any]:
        if node.type in self._statements:
            return self._statements[node.type](node)
        if node.type in ("program", "statement_list", "statement_block", "script_block", "script_block_body"):
            return [each for child in node.named_children for each in self._output(child)]
        if node.type != "pipeline" or len(node.named_children) != 1:
            raise Unsupported(node)
        return self._outputs(node.named_children[0])

    def _output(self, statement: Node) -> list[Any]:
        """Like `_outputs`, but outside a `try` block a failure is only recorded and the script continues."""
        try:
            return self._outputs(statement)
        except Thrown:
            raise
        except Failed as failed:
            if self._tries:
                raise
            self.errors.append(failed.record)
            return []

    def _define(self, node: Node) -> list[Any]:
        name = next(each for each in node.children if each.type == "function_name")
        self._functions[text_of(name).lower()] = node
        return []

    def _assign(self, node: Node) -> list[Any]:
        if text_of(node) == SPEAKS_UTF8:
            self._encodings = "utf-8", "utf-8"
            return []
        target, operator, outputs = node.named_children
        if text_of(operator) != "=":
            raise Unsupported(node)
        value = one_or_all(self._outputs(outputs))
        while target.child_count == 1:
            target = target.children[0]
        if target.type == "member_access":
            whole, name = target.named_children
            self._value(whole)[text_of(name)] = value
        elif text_of(target).startswith("$env:"):
            self.environ[text_of(target).removeprefix("$env:")] = str(value)
        elif target.type == "variable":
            self._variables[text_of(target)[1:].lower()] = value
        else:
            raise Unsupported(target)
        return []

    def _pipe(self, node: Node) -> list[Any]:
        first, *others = node.named_children
        values = self._call(first, []) if first.type == "command" else as_list(self._value(first))
        for command in others:
            values = self._call(command, values)
        return values

    def _if(self, node: Node) -> list[Any]:
        condition, block = node.named_children
        return self._outputs(block) if one_or_all(self._outputs(condition)) else []

    def _try(self, node: Node) -> list[Any]:
        block, catches = node.named_children
        self._tries += 1
        try:
            return self._outputs(block)
        except Failed as failed:
            record = failed.record
        finally:
            self._tries -= 1
        (caught,) = catches.named_children
        self._variables["_"] = record
        return self._outputs(caught.named_children[0])

    def _throw(self, node: Node) -> list[Any]:
        if text_of(node) != "throw":
            raise Unsupported(node)
        raise Thrown(self._variables["_"])

    # Expressions, which have one value

    def _value(self, node: Node) -> Any:
        while node.type not in self._expressions:
            if node.type == "array_literal_expression" and len(node.named_children) > 1:
                return [self._value(each) for each in node.named_children]
            if node.type == "logical_expression" and [text_of(each) for each in node.children[1:2]] == ["-and"]:
                return self._value(node.children[0]) and self._value(node.children[2])
            if node.child_count != 1:
                raise Unsupported(node)
            node = node.children[0]
        return self._expressions[node.type](node)

    def _look_up(self, node: Node) -> Any:
        name = text_of(node)[1:]
        if name.startswith("env:"):
            return self.environ.get(name.removeprefix("env:"))
        return self._variables.get(name.lower())

    def _expand(self, node: Node) -> str:
        found, place = "", node.start_byte + 1
        whole = node.text or b""
        if b"`" in whole:
            raise Unsupported(node)
        for part in node.named_children:
            if part.type != "variable":
                raise Unsupported(part)
            found += whole[place - node.start_byte : part.start_byte - node.start_byte].decode()
            found += str(self._value(part))
            place = part.end_byte
        return found + whole[place - node.start_byte : -1].decode()

    def _hashtable(self, node: Node) -> Members:
        made = Members()
        for entry in (each for body in node.named_children for each in body.named_children):
            name, value = entry.named_children
            made[text_of(name)] = one_or_all(self._outputs(value))
        return made

    def _member(self, node: Node) -> Any:
        whole, name = node.named_children
        value = self._value(whole)
        return value[text_of(name)] if isinstance(value, Members) else None

    def _invoke(self, node: Node) -> Any:
        target, name, arguments = node.named_children
        given = [self._value(each) for listed in arguments.named_children for each in listed.named_children]
        if target.type != "type_literal":
            return self._value(target)[text_of(name)](*given)
        method = f"{text_of(target)}::{text_of(name)}"
        if method not in STATIC:
            raise Unsupported(method)
        return STATIC[method](*given)

    def _not(self, node: Node) -> bool:
        operator, operand = node.children
        if text_of(operator) != "-not":
            raise Unsupported(node)
        return not self._value(operand)

    # Commands, which read pipeline input and output values

    def _call(self, node: Node, given: list[Any]) -> list[Any]:
        name = text_of(node.named_children[0])
        words = [
            each
            for elements in node.named_children[1:]
            for each in elements.named_children
            if each.type != "command_argument_sep"
        ]
        if name.lower() in self._functions:
            return self._call_function(self._functions[name.lower()], [self._value(each) for each in words])
        if name.lower() in self._commands:
            places, names = self._arguments(words)
            return [*self._commands[name.lower()](given, *places, **names)]
        if "-" in name:
            raise Unsupported(node)
        return self._call_program(name, words, given)

    def _call_program(self, name: str, words: list[Node], given: list[Any]) -> list[str]:
        arguments = [text_of(word) if word.type == "command_parameter" else str(self._value(word)) for word in words]
        if self._edition.is_windows:
            # PowerShell 5.1 does not escape embedded double quotes, so the program treats them as delimiters.
            arguments = [each.replace('"', "") for each in arguments]
        reads, prints = self._encodings
        text = "".join(f"{line}\r\n" for line in given)
        return self._run([name, *arguments], text.encode(reads, errors="replace")).decode(prints).splitlines()

    def _arguments(self, words: list[Node]) -> tuple[list[Any], dict[str, Any]]:
        """Returns the positional and the named arguments. `@json` expands the hashtable `$json` (splatting)."""
        places: list[Any] = []
        names: dict[str, Any] = {}
        left = iter(words)
        for word in left:
            if word.type == "command_parameter":
                name = text_of(word)[1:].lower()
                names[name] = True if name in SWITCHES else self._value(next(left))
            elif text_of(word).startswith("@") and text_of(word)[1:].isidentifier():
                names |= {name.lower(): value for name, value in self._variables[text_of(word)[1:].lower()].items()}
            else:
                places.append(self._value(word))
        return places, names

    def _call_function(self, function: Node, arguments: list[Any]) -> list[Any]:
        outside = self._variables
        self._variables = outside.new_child()
        (parameters,) = (each for each in function.named_children if each.type == "function_parameter_declaration")
        (body,) = (each for each in function.named_children if each.type == "script_block")
        try:
            for place, parameter in enumerate(parameters.named_children[0].named_children):
                (name,) = (each for each in parameter.named_children if each.type == "variable")
                default = [each for each in parameter.named_children if each.type == "script_parameter_default"]
                value = arguments[place] if place < len(arguments) else self._value(default[0].named_children[0])
                self._variables[text_of(name)[1:].lower()] = value
            return self._outputs(body)
        finally:
            self._variables = outside

    def _for_each(self, given: list[Any], block: Node) -> Iterator[Any]:
        for each in given:
            self._variables["_"] = each
            yield from self._outputs(block.named_children[0])
