"""Makes mypy reject `result.get("field")` and `"field" in result` if the TypedDict has no such field.

mypy itself checks only `result["field"]`. The fields of a command's result are optional, so the other two forms are
common, and a misspelled name would silently count as a missing field. tests/test_types.py tests this plugin.
"""

from collections.abc import Callable
from functools import partial

from mypy.nodes import StrExpr
from mypy.plugin import MethodContext, Plugin
from mypy.plugins.default import DefaultPlugin
from mypy.types import Type, TypedDictType, get_proper_type

Hook = Callable[[MethodContext], Type]


def check_field(builtin: Hook | None, call: MethodContext) -> Type:
    owner, key = get_proper_type(call.type), call.args[0][0] if call.args and call.args[0] else None
    if isinstance(owner, TypedDictType) and isinstance(key, StrExpr) and key.value not in owner.items:
        # While mypy checks `in`, its watchers discard all errors.
        errors = call.api.msg.errors
        watchers, errors._watchers = errors._watchers, []
        call.api.msg.typeddict_key_not_found(owner, key.value, key)
        errors._watchers = watchers
    return call.default_return_type if builtin is None else builtin(call)


class TypedFields(Plugin):
    def get_method_hook(self, fullname: str) -> Hook | None:
        if fullname not in ("typing.Mapping.get", "typing.Mapping.__contains__"):
            return None
        # mypy runs only the first hook that it finds.
        return partial(check_field, DefaultPlugin(self.options).get_method_hook(fullname))


def plugin(version: str) -> type[Plugin]:
    return TypedFields
