"""Lists the values on which a call of a cached function depends: its arguments, and the variables that it captures.

Another decorator below `cached` shows the signature of the function, but may pass other arguments to it. So such a
call also depends on the decorator's variables, and on all arguments as the caller has passed them.
"""

import inspect
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import CellType, FunctionType, MethodType
from typing import Any

from .functions import Captured, captured_by, classes_in, layers_of, name_of, resolved, signature_of, unbound
from .identities import Identify, digest, identity_of_code, is_listed
from .key_templates import fields_in, value_at, variable_in

#: This entry of `ignore` states that the other decorators change neither the arguments nor the result.
DECORATORS = "@decorators"
#: A generated key shows this many characters of the function's name, and this many digits of its version.
NAME_CHARACTERS_MAX = 80
VERSION_DIGITS = 16

#: An annotation of one of these classes also allows the others.
_PROMOTED = {float: (int,), complex: (int, float)}


class Variables:
    """The parameters and the captured variables of one cached function.

    Raises:
        TypeError: `given` is not callable.
        ValueError: `key` and `ignore` do not match the parameters.
    """

    def __init__(self, given: Callable[..., Any], key: str | None, ignore: Sequence[str]) -> None:
        if isinstance(given, str):
            raise TypeError(f"`cached` takes its template by name. Write key={given!r}.")
        if not callable(given):
            raise TypeError(f"`cached` needs a function, not a {type(given).__name__}. Put it below that decorator.")
        self._given, self.key, self.ignore = given, key, ignore
        self._function, self._bound_args, self._bound_options = unbound(given)
        self._layers = layers_of(self._function)
        code = [identity_of_code(each.__code__) for each in self._layers if type(each) is FunctionType]
        self.function_name = name_of(self._function)
        if self.function_name.endswith("<lambda>"):
            self.function_name += digest(code[-1])[:VERSION_DIGITS]
        self.shown_name = re.sub(r"[^\w.<>]", "_", self.function_name[-NAME_CHARACTERS_MAX:], flags=re.ASCII)

        self._signature = signature_of(self._function)
        self._parameters = parameters = self._signature.parameters
        self._positional = [name for name, each in parameters.items() if each.kind <= each.VAR_POSITIONAL]
        is_plain = all(each.kind <= each.POSITIONAL_OR_KEYWORD for each in parameters.values())
        #: The names of the parameters, if each takes one positional argument.
        self._positions = tuple(parameters) if is_plain and self._function is given else None
        #: The defaults such as `MISSING = object()`, which only show that an argument was omitted.
        self._markers = {name: each.default for name, each in parameters.items() if type(each.default) is object}
        outer = self._function.__qualname__.rpartition(".")[0].rpartition(".")[2]
        #: The class in which a method is defined, or "".
        self._class_name = outer if outer.isidentifier() and next(iter(parameters), "") in ("self", "cls") else ""
        #: The parameters, or the placeholders of the template, that identify a call.
        self.paths = (
            [each for each in parameters if each not in ignore] if key is None else [f.path for f in fields_in(key)]
        )
        self._named = {*map(variable_in, self.paths)}
        #: Two functions can have one name, for example during a deploy.
        self.version = digest(ascii((self.function_name, code, key, self.paths)))[:VERSION_DIGITS]
        self._read_captured()

    def _read_captured(self) -> None:
        *wrappers, inner = self._layers
        parameters, ignore = self._parameters, self.ignore
        # A `partial`, a bound method or another object has state that neither the signature nor a cell shows.
        hidden = [each for each in wrappers if isinstance(each, partial | MethodType)]
        hidden += [] if type(inner) is FunctionType else [inner]
        own = [Captured("__wrapped__", CellType(each)) for each in hidden] + captured_by(inner)
        foreign = [each for wrapper in wrappers for each in captured_by(wrapper)]
        #: A name means the parameter, or else the innermost variable.
        self._captured = {each.name: each for each in foreign + own if each.name not in parameters}
        self.names = (*parameters, *self._captured)
        self._check_names(is_decorated=bool(wrappers))
        covered = {id(each.cell) for name, each in self._captured.items() if name in self._named or name in ignore}
        #: The captured variables that neither `key` nor `ignore` names.
        self._own = [each for each in own if id(each.cell) not in covered]
        self._foreign = [each for each in foreign if id(each.cell) not in covered]
        self._wrappers = [] if DECORATORS in ignore else wrappers
        #: True if the `paths` alone identify a call.
        self.is_all_named = not self._own and not self._wrappers

    def _check_names(self, *, is_decorated: bool) -> None:
        key, ignore, known = self.key, self.ignore, self.names
        for name in sorted(self._named.difference(known)):
            available = ", ".join(f"{{{each}}}" for each in known) or "none"
            raise ValueError(
                f"`key` names {{{name}}}, but the function has no such argument; available: {available}."
            )
        # A decorator may keep a variable elsewhere, such as in an attribute.
        for name in () if is_decorated else sorted({*ignore}.difference(known, [DECORATORS])):
            available = ", ".join(known) or "none"
            raise ValueError(
                f"`ignore` lists `{name}`, but the function has no such argument; available: {available}."
            )
        omitted = [each for each in self._parameters if each not in self._named and each not in ignore]
        if key is not None and omitted:
            complete = key + "".join(f":{{{each}.id}}" if each == "self" else f":{{{each}}}" for each in omitted)
            raise ValueError(
                f"The key {key!r} of {self.function_name} omits {', '.join(f'`{each}`' for each in omitted)}, so "
                f"different calls would share a result. Write key={complete!r}, or ignore={[*ignore, *omitted]!r} if "
                "the result does not depend on that."
            )

    def classes_of(self, path: str) -> frozenset[type]:
        """Returns the classes that the annotation of a parameter allows."""
        annotation = self._parameters[path].annotation if path in self._parameters else Any
        return classes_in(resolved(annotation, self._function))

    def of_call(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the arguments and the captured variables by name. Raises `TypeError` if the call does not fit."""
        if self._positions is not None and len(args) == len(self._positions) and not options:
            # `bind` would take a tenth of a hit's time.
            variables = dict(zip(self._positions, args, strict=True))
            return self._with_captured(variables) if self._captured else variables
        try:
            return self._bind(self._signature.bind, args, options)
        except TypeError as error:
            raise TypeError(f"{error}. If another decorator changes the arguments, put `cached` below it.") from None

    def of_invalidation(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> dict[str, Any]:
        """Works like `of_call`, but needs only the arguments that identify the call, and checks their types."""
        variables = self._bind(self._signature.bind_partial, args, options)
        method = f"`{self.function_name.rpartition('.')[2]}.invalidate`"
        if self._class_name and (first := next(iter((*self._bound_args, *args)), None)) is not None:
            classes = (first if isinstance(first, type) else type(first)).__mro__
            if all(each.__name__ != self._class_name for each in classes):
                raise TypeError(f"{method} is not bound: pass the object first, or name the arguments.")
        for name, parameter in self._parameters.items():
            if name in self._named and name not in variables:
                raise TypeError(f"{method} needs the argument `{name}`, which is part of the key.")
            if name in self.paths and not self._allows(parameter, variables[name]):
                expected = " or ".join(sorted(f"`{each.__name__}`" for each in self.classes_of(name)))
                raise TypeError(
                    f"{method} got a `{type(variables[name]).__name__}` for `{name}`, which is annotated as "
                    f"{expected}. Convert it, or correct the annotation if the calls pass this type too."
                )
        return variables

    def _allows(self, parameter: inspect.Parameter, value: Any) -> bool:
        classes = [each for kind in self.classes_of(parameter.name) for each in (kind, *_PROMOTED.get(kind, ()))]
        # A decorator may convert the arguments. Another class may only describe them, as pydantic's `EmailStr` does.
        if self._wrappers or not all(map(is_listed, classes)):
            return True
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            values = value.values() if parameter.kind is parameter.VAR_KEYWORD else value
            return all(isinstance(each, tuple(classes)) for each in values)
        return value is parameter.default or isinstance(value, tuple(classes))

    def _bind(self, bind: Callable[..., Any], args: tuple[Any, ...], options: Mapping[str, Any]) -> dict[str, Any]:
        bound = bind(*self._bound_args, *args, **{**self._bound_options, **options})
        bound.apply_defaults()
        return self._with_captured(bound.arguments)

    def _with_captured(self, variables: dict[str, Any]) -> dict[str, Any]:
        return variables | {name: value for name, each in self._captured.items() for value in each.content}

    def values_in(self, variables: Mapping[str, Any]) -> list[Any]:
        """Returns the values of the `paths`."""
        return [value_at(path, variables) for path in self.paths]

    def identity_of(self, name: str, value: Any, identify: Identify) -> str:
        return "omitted" if name in self._markers and value is self._markers[name] else identify(value)

    def unnamed(self, args: tuple[Any, ...], options: Mapping[str, Any]) -> list[tuple[str, Any]]:
        """Returns the other values that identify a call. Each has the entry of `ignore` that would omit it."""
        found: list[tuple[str, Any]] = [*self._contents(self._own)]
        if self._wrappers:
            # The first argument of a method is its object, whatever a decorator does with the others.
            first = bool(self._class_name)
            passed = (*self._bound_args, *args)[first:]
            for name in filter(self.ignore.__contains__, self._positional[first : first + len(passed)]):
                raise TypeError(
                    f"Another decorator may move an argument to the position of `{name}`. If it changes neither the "
                    f"arguments nor the result, pass ignore={[*self.ignore, DECORATORS]!r}. Otherwise put `cached` "
                    "below it."
                )
            named = [each for each in {**self._bound_options, **options}.items() if each[0] not in self.ignore]
            settings = [
                (each.__defaults__, each.__kwdefaults__) if type(each) is FunctionType else each
                for each in self._wrappers
            ]
            found.append((DECORATORS, (passed, named, settings, self._contents(self._foreign))))
        return found

    def released_contents(self) -> list[tuple[Any, ...]]:
        """Returns the contents of the captured variables that `released_tags` needs."""
        return [content for _, content in self._contents(self._foreign + self._own)]

    def _contents(self, captured: Sequence[Captured]) -> list[tuple[str, tuple[Any, ...]]]:
        found = []
        for each in captured:
            content = each.content
            if not any(map(self._is_itself, content)):
                found.append((each.name, content))
            elif attributes := {name: value for name, value in vars(*content).items() if not _is_standard(name)}:
                found.append((each.name, (attributes,)))
        return found

    def _is_itself(self, value: Any) -> bool:
        """A wrapper captures the next layer, and a recursive function captures the wrapper of `cached`."""
        if type(value) is not FunctionType:
            return False
        return value in self._layers or getattr(value, "__wrapped__", None) is self._given


def _is_standard(attribute: str) -> bool:
    return attribute.startswith("__") or attribute == "invalidate"
