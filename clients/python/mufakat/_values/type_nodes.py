"""Describes a type as a graph of the nodes of `msgspec.inspect`, also inside the classes of pydantic."""

from _thread import RLock
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec import inspect as types

CLASSES = (types.DataclassType, types.StructType, types.NamedTupleType)

#: msgspec can crash if two threads analyze a new type at once. gevent does not replace this class, whose objects then
#: work across system threads.
analysis_lock = RLock()


def node_of(annotation: Any) -> types.Type:
    with analysis_lock:
        return types.type_info(annotation)


def class_of(node: Any) -> Any:
    """Returns the class of a node without the arguments of a generic type, or None if it has none."""
    kind = getattr(node, "cls", None)
    return getattr(kind, "__origin__", kind)


def converts_keys(node: types.Type) -> bool:
    """Returns True for a dict whose keys are not text."""
    return hasattr(node, "key_type") and not isinstance(node.key_type, types.StrType | types.AnyType)


def parts_of(node: types.Type) -> Iterator[types.Type]:
    yield from (getattr(node, name) for name in ("type", "item_type", "value_type") if hasattr(node, name))
    yield from getattr(node, "types", ())
    yield from getattr(node, "item_types", ())
    yield from (field.type for field in getattr(node, "fields", ()))


def nodes_in(root: types.Type, until: tuple[type, ...] = ()) -> Iterator[types.Type]:
    """Yields the node and its parts at any depth, except those inside `until`. A type may contain itself."""
    pending, seen = [root], set()
    while pending:
        if id(node := pending.pop()) not in seen:
            seen.add(id(node))
            yield node
            pending += () if isinstance(node, until) else parts_of(node)


class PydanticClass(types.DataclassType):
    """A model or a dataclass that pydantic creates. A field is listed once for each key under which it is read."""


def node_of_pydantic(kind: Any) -> types.Type:
    """Translates the core schema of a class. Raises pydantic's error if an annotation cannot be resolved."""
    definitions: dict[str, Mapping[str, Any]] = {}
    named: dict[str, types.Metadata] = {}

    def translated(schema: Mapping[str, Any]) -> types.Type:
        inner = schema.get("schema", {})
        match schema.get("type"):
            case "definitions":
                definitions.update((each["ref"], each) for each in schema["definitions"])
                return translated(inner)
            case "definition-ref":
                if (name := schema["schema_ref"]) not in named:
                    named[name] = types.Metadata(types.AnyType())
                    named[name].type = translated(definitions[name])
                return named[name]
            case "default" | "nullable" | "function-after" | "function-before" | "function-wrap":
                return translated(inner)
            case "json-or-python":
                return translated(schema["json_schema"])
            case "lax-or-strict":
                return translated(schema["lax_schema"])
            case "union" | "tagged-union":
                choices = schema["choices"].values() if isinstance(schema["choices"], dict) else schema["choices"]
                return types.UnionType(
                    tuple(translated(each[0] if isinstance(each, tuple) else each) for each in choices)
                )
            case "list" | "set" | "frozenset" | "deque":
                return types.ListType(translated(schema.get("items_schema", {})))
            case "tuple":
                items = tuple(map(translated, schema["items_schema"]))
                return types.ListType(items[0]) if schema.get("variadic_item_index") == 0 else types.TupleType(items)
            case "named-tuple":
                return types.TupleType(tuple(translated(each["schema"]) for each in schema["fields"]))
            case "call":
                # pydantic 2.12 describes a named tuple in this way.
                fields = schema["arguments_schema"].get("arguments_schema", ())
                return types.TupleType(tuple(translated(each["schema"]) for each in fields))
            case "dict" | "ordered-dict":
                is_text = schema.get("keys_schema", {}).get("type", "any") in ("str", "any")
                key = types.StrType() if is_text else types.CustomType(object)
                return types.DictType(key, translated(schema.get("values_schema", {})))
            case "typed-dict":
                return types.TypedDictType(schema.get("cls", dict), fields_in(schema))
            case "model" if schema.get("root_model"):
                return PydanticClass(schema["cls"], (types.Field("root", "", translated(inner)),))
            case "model" | "dataclass":
                return PydanticClass(schema["cls"], fields_in(inner))
        # This is a scalar, or a plain validator of the program decides what the value means.
        return types.AnyType()

    def fields_in(schema: Mapping[str, Any]) -> tuple[types.Field, ...]:
        if "fields" not in schema:
            return fields_in(schema["schema"]) if "schema" in schema else ()
        fields = schema["fields"]
        found = []
        for name, field in fields.items() if isinstance(fields, dict) else ((each["name"], each) for each in fields):
            is_required = field.get("required", field["schema"]["type"] != "default")
            node = translated(field["schema"])
            found += [types.Field(name, key, node, is_required) for key in _keys_of(name, field)]
        return tuple(found)

    return translated(kind.__pydantic_core_schema__)


def _keys_of(name: str, field: Mapping[str, Any]) -> list[str]:
    """An alias is a key, a path, or a list of paths. pydantic's configuration decides whether the name works too."""
    alias = field.get("validation_alias", name)
    paths = [[alias]] if isinstance(alias, str) else [alias] if isinstance(alias[0], str) else alias
    return [*dict.fromkeys([*(path[0] for path in paths if len(path) == 1), name])]
