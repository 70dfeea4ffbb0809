"""Checks the layers of the design and a few style rules.

The tests parse the source with `ast` and import nothing. Module names are written without `mufakat_server.`.
"""

import ast
import re
import sys
from collections.abc import Callable, Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
LIBRARY = ROOT / "clients" / "python"
PACKAGES = ("raft", "common", "services")
SERVICES = ("lock", "queue", "cache")

#: The layers from top to bottom. A package imports only packages of the lines below its own.
LAYERS = (
    ("services.cli", "services.world"),
    ("services.launcher", "services.simulation"),
    ("services.app", "services.offline"),
    ("services.web_app", "services.process_file"),
    ("services.redis", "services.sqs"),
    ("services.http",),
    ("services.operations",),
    ("services.version0",),
    ("services.lock", "services.queue", "services.cache"),
    ("services.api",),
    ("services.node",),
    ("services.replicated", "services.version"),
    ("raft",),
    ("common",),
)

FUNCTION_LINES_MAX = 70
MODULE_LINES_MAX = 500

#: All that the consensus core may use besides itself: no clock, socket, file, task or logger. (Each write makes a
#: dozen objects, and msgspec's cost a fraction of a dataclass's.)
CORE_MAY_IMPORT = (
    "__future__", "abc", "bisect", "collections", "dataclasses", "enum", "functools", "itertools", "math", "msgspec",
    "operator", "random.Random", "typing",
)  # fmt: skip
#: What a replicated machine must not reach, however indirectly: clocks, chance, the environment, the network. Apply
#: is a pure function of the log (known bug 77).
IMPURE = ("aiohttp", "asyncio", "datetime", "os", "random", "secrets", "socket", "threading", "time", "uuid")
#: What differs from run to run, and the one module that a node has it from (services/node/environment.py). A
#: simulation gives a node its chance, its wall clock and its threads: what a module took by itself would not be under
#: its seed.
FROM_OUTSIDE = {
    "common.randomness": ("random", "secrets", "uuid", "os.urandom", "os.getrandom"),
    "common.clock": ("time.time", "time.time_ns", "datetime"),
    "common.threads": ("threading", "queue", "_thread"),
}
#: What of it anyone may name: types, and no source.
NO_SOURCE = {"random", "random.Random", "queue", "queue.Empty", "queue.Full"}
#: What runs beside nodes or before them.
NO_PART_OF_A_NODE = (
    "services.launcher", "services.cli", "services.offline", "services.simulation.python",
    "services.simulation.cluster",
)  # fmt: skip


@cache
def modules(packages: tuple[str, ...] = PACKAGES) -> dict[str, Path]:
    """Returns the paths of the modules in these packages, by dotted name."""
    found = {}
    for package in packages:
        base = LIBRARY if package.startswith("mufakat") else ROOT
        for path in sorted((base / package).rglob("*.py")):
            parts = path.relative_to(base).with_suffix("").parts
            found[".".join(parts[:-1] if parts[-1] == "__init__" else parts)] = path
    return found


def all_modules() -> dict[str, Path]:
    """Returns the modules of the server and of the client library."""
    return modules((*PACKAGES, "mufakat", "mufakat_cli"))


@cache
def tree(module: str) -> ast.Module:
    return ast.parse(all_modules()[module].read_text("utf-8"))


def nodes_of(node: ast.AST, *, types: bool) -> Iterator[ast.AST]:
    """The whole tree; without `types`, less what is for type checkers only."""
    yield node
    for child in ast.iter_child_nodes(node):
        if types or not (isinstance(child, ast.If) and ast.unparse(child.test) == "TYPE_CHECKING"):
            yield from nodes_of(child, types=types)


def names_in(node: ast.AST, *, types: bool = True) -> frozenset[str]:
    """What it names of other modules, in full: `os.urandom`, however it was imported."""
    modules_by_name: dict[str, str] = {}
    found: set[str] = set()
    nodes = list(nodes_of(node, types=types))
    for each in nodes:
        if isinstance(each, ast.Import):
            modules_by_name.update({alias.asname or alias.name: alias.name for alias in each.names})
            found.update(alias.name for alias in each.names)
        elif isinstance(each, ast.ImportFrom):
            assert each.level == 0, "imports are absolute"
            found.update(f"{each.module}.{alias.name}" for alias in each.names)
    for each in nodes:
        if isinstance(each, ast.Attribute) and (module := modules_by_name.get(ast.unparse(each.value))):
            found.add(f"{module}.{each.attr}")
    return frozenset(name.removeprefix("mufakat_server.") for name in found)


@cache
def names(module: str, *, types: bool = True) -> frozenset[str]:
    """What a module of ours names of others."""
    return names_in(tree(module), types=types)


def module_of(name: str) -> str:
    """The module of ours that a name is of; empty if it is none."""
    while name and name not in all_modules():
        name = name.rpartition(".")[0]
    return name


@cache
def reached(module: str) -> frozenset[str]:
    """Everything that is named where `module` is imported, by it and by all of ours that it imports."""
    seen, found, todo = set(), set(), [module]
    while todo:
        current = todo.pop()
        if current in modules() and current not in seen:
            seen.add(current)
            found |= names(current, types=False)
            todo += [current.rpartition(".")[0], *map(module_of, names(current, types=False))]
    return frozenset(found)


def within(name: str, *packages: str) -> bool:
    return any(name == package or name.startswith(package + ".") for package in packages)


def is_ours(name: str) -> bool:
    return within(name, *PACKAGES, "tests", "bench")


def modules_in(*packages: str, but: tuple[str, ...] = ()) -> list[str]:
    return [module for module in modules() if within(module, *packages) and not within(module, *but)]


def of_machines() -> list[str]:
    return [module for module, path in modules().items() if path.name in ("machine.py", "commands.py")]


def offenders(importers: list[str], is_wrong: Callable[[str], bool], of: Callable = names) -> dict[str, set[str]]:
    """What each names and must not, for those that do."""
    found = {module: {name for name in of(module) if is_wrong(name)} for module in importers}
    return {module: wrong for module, wrong in found.items() if wrong}


def names_at_runtime(module: str) -> frozenset[str]:
    return names(module, types=False)


def is_in(*packages: str) -> Callable[[str], bool]:
    return lambda name: within(name, *packages)


#: Who must not name what; and whether what they import counts, too.
RULES: dict[str, tuple[list[str], Callable[[str], bool], Callable]] = {
    "the core uses itself and a short list": (
        modules_in("raft.core"), lambda name: not within(name, "raft.core", *CORE_MAY_IMPORT), names
    ),
    "a node could do without the front for Redis's clients": (
        modules_in(*PACKAGES, but=("services.redis", "services.app")), is_in("services.redis"), names
    ),
    "and that front is the cache's alone": (
        modules_in("services.redis"), is_in("services.lock", "services.queue"), names
    ),
    "operations know no HTTP, and could be asked in any way": (
        modules_in(
            "services",
            but=("services.http", "services.app", "services.web_app", "services.sqs.call", "services.sqs.route"),
        ),
        is_in("aiohttp"),
        names_at_runtime,
    ),
    "nor do they reach it": (modules_in("services.api", but=("services.api.other_nodes",)), is_in("aiohttp"), reached),
    "core and storage do not reach the web": (modules_in("raft.core", "raft.storage"), is_in("aiohttp"), reached),
    "machines are pure": (of_machines(), is_in(*IMPURE), reached),
    # Limits and errors are decided once.
    "msgpack has one door": (modules_in(*PACKAGES, but=("common.wire",)), is_in("msgpack"), names),
    # Reading a pickle runs code.
    "nothing is unpickled": (modules_in(*PACKAGES), is_in("pickle", "marshal", "shelve", "dill"), names),
    # Before Python 3.12 it swallows a cancellation that comes in the turn in which the wait is over: a loop around it
    # then goes on for ever. `asyncio.timeout` does not.
    "no wait loses its cancellation": (modules_in(*PACKAGES), is_in("asyncio.wait_for"), names),
    "what runs needs no test": (modules_in(*PACKAGES), is_in("tests", "bench"), names),
    **{
        f"{door} is the one door": (
            modules_in(*PACKAGES, but=(door, *NO_PART_OF_A_NODE)),
            lambda name, sources=sources: name not in NO_SOURCE and within(name, *sources),
            names,
        )
        for door, sources in FROM_OUTSIDE.items()
    },
    # Concrete classes are known where things are wired.
    **{
        f"{known} is known to few": (modules_in(*PACKAGES, but=wiring), is_in(known), names_at_runtime)
        for known, wiring in {
            "raft.core.raft": ("raft",),
            "raft.disk": ("raft", "services.app"),
            "raft.transport": ("raft", "services.app"),
            **{
                f"services.{service}.{part}": (f"services.{service}", "services.operations", "services.version0")
                for service in SERVICES
                for part in ("replicated.machine", "operations")
            },
        }.items()
    },
}  # fmt: skip


@pytest.mark.parametrize("rule", RULES)
def test_nobody_names_what_he_must_not(rule):
    importers, is_wrong, of = RULES[rule]

    assert importers
    assert offenders(importers, is_wrong, of) == {}


def ring(graph: dict[str, set[str]]) -> list[str]:
    """Modules that know each other in a ring, the first one again at its end; empty where there is no ring."""
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


def test_there_is_no_import_cycle():
    """Imports inside functions and imports for type checkers count, too."""
    graph = {module: {*map(module_of, names(module))} - {module, ""} for module in all_modules()}

    assert ring(graph) == []


@pytest.mark.parametrize("package", [package for layer in LAYERS for package in layer])
def test_a_package_imports_only_lower_layers(package):
    depth = next(depth for depth, layer in enumerate(LAYERS) if package in layer)
    allowed = [package, *(lower for layer in LAYERS[depth + 1 :] for lower in layer)]

    assert modules_in(package)
    assert offenders(modules_in(package), lambda name: is_ours(name) and not within(name, *allowed)) == {}


def test_every_module_belongs_to_a_layer():
    assert modules_in(*PACKAGES, but=tuple(package for layer in LAYERS for package in layer)) == ["services"]


def test_the_client_library_does_not_import_the_server():
    library = [module for module in all_modules() if module not in modules()]

    assert offenders(library, is_ours) == {}


@pytest.mark.parametrize("module", modules_in("raft.core"))
def test_the_core_makes_no_chance_file_or_task_of_its_own(module):
    """`random` lends its type only: a generator of the core's own would not be under the simulator's seed."""
    nodes = list(ast.walk(tree(module)))
    calls = {ast.unparse(node.func) for node in nodes if isinstance(node, ast.Call)}

    assert not {"Random", "open", "print", "input", "hash", "id"} & calls
    assert not any(isinstance(node, ast.AsyncFunctionDef | ast.Await) for node in nodes)


def unseeded(node: ast.Module) -> list[int]:
    """Lines on which a `Random` is made that begins by itself: it asks the system."""
    calls = [each for each in ast.walk(node) if isinstance(each, ast.Call) and not each.args]
    return [each.lineno for each in calls if ast.unparse(each.func) in ("Random", "random.Random")]


def test_no_generator_of_a_node_begins_by_itself():
    nodes = modules_in(*PACKAGES, but=NO_PART_OF_A_NODE)

    assert {module: lines for module in nodes if (lines := unseeded(tree(module)))} == {}


#: An import of a server module without `mufakat_server.`. In a clone, it would load a second copy of the module.
SHORT_IMPORT = re.compile(r"^\s*(from|import) (raft|common|services)\b[\w.]*( import |$)", re.MULTILINE)
#: These files contain programs that use released names, or that have their own packages with these names.
MAY_USE_SHORT_IMPORTS = ("tests/released/programs/", "tests/released/data/histories.py", "tests/test_installed.py")


def test_server_modules_are_imported_by_their_full_name():
    folders = (*PACKAGES, "bench", "clients", "docker", "docs", "tests")
    paths = {path.relative_to(ROOT).as_posix(): path for folder in folders for path in (ROOT / folder).rglob("*.py")}

    wrong = [name for name, path in paths.items() if SHORT_IMPORT.search(path.read_text("utf-8"))]

    assert "tests/released/data/histories.py" in wrong
    assert [name for name in wrong if not name.startswith(MAY_USE_SHORT_IMPORTS)] == []


def test_commands_have_one_way_into_the_log():
    """services/replicated/envelope.py: what not every member of the group knows is held up there. What raises the
    version that they know goes another way, which is raft's (services/node/versions.py)."""
    services = {module: list(ast.walk(tree(module))) for module in modules_in("services")}

    proposing = {
        module
        for module, nodes in services.items()
        if any(isinstance(node, ast.Attribute) and node.attr == "propose" for node in nodes)
    }
    encoding = {module for module in services if any(name.endswith(".encode_command") for name in names(module))}

    assert proposing == {"services.replicated.envelope"}
    assert encoding == {"services.node.versions"}


def test_third_parties_are_declared():
    """A package that is imported stands in pyproject.toml (docs/dependencies.md says why)."""
    declared = (ROOT / "pyproject.toml").read_text("utf-8").replace("-", "_")
    #: aiohttp brings the first two along, and its headers are made of them; `mufakat` brings its command.
    brought_along = {"multidict", "yarl", "mufakat_cli"}

    used = {name.split(".")[0] for module in modules() for name in names(module, types=False)}
    foreign = used - set(PACKAGES) - sys.stdlib_module_names - brought_along

    assert {name for name in foreign if f'"{name}' not in declared} == set()


@pytest.mark.parametrize(
    ("attributes", "owner", "of"),
    [
        ({"role", "term", "vote", "leader"}, "raft.core.state", "state"),
        ({"match_index", "next_index", "probe_sent", "snapshot_index"}, "raft.core.progress", "progress"),
    ],
    ids=["role, term, vote and leader", "progress"],
)
def test_state_is_assigned_by_its_owner_alone(attributes, owner, of):
    """Whoever looks for the reason of a change has one file to read."""
    assigned = [
        (module, target)
        for module in modules_in("raft", but=(owner,))
        for node in ast.walk(tree(module))
        for target in (node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)])
        if isinstance(target, ast.Attribute)
    ]

    assert [
        f"{module}:{target.lineno}"
        for module, target in assigned
        if target.attr in attributes and ast.unparse(target.value).endswith(of)
    ] == []


# Size and manners


def test_modules_and_functions_stay_readable():
    """At most 500 lines to a module and 70 to a function."""
    lines = {}
    for module, path in modules().items():
        lines[module] = (len(path.read_text("utf-8").splitlines()), MODULE_LINES_MAX)
        for node in ast.walk(tree(module)):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                lines[f"{module}.{node.name}"] = (node.end_lineno - node.lineno + 1, FUNCTION_LINES_MAX)

    assert {name: count for name, (count, most) in lines.items() if count > most} == {}


def swallows(node: ast.AST) -> bool:
    """Whether errors end here unseen: a bare `except`, or everything is caught only to pass on."""
    everything = {"Exception", "BaseException"}
    if isinstance(node, ast.ExceptHandler):
        silent = all(isinstance(line, ast.Pass | ast.Continue) for line in node.body)
        return node.type is None or (silent and ast.unparse(node.type) in everything)
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("suppress"):
        return bool({ast.unparse(argument) for argument in node.args} & everything)
    return False


def test_no_error_is_swallowed_unseen():
    nodes = [(module, node) for module in modules() for node in ast.walk(tree(module))]

    assert [f"{module}:{node.lineno}" for module, node in nodes if swallows(node)] == []


def test_every_module_says_what_lives_in_it():
    silent = [m for m, path in modules().items() if path.stat().st_size and not ast.get_docstring(tree(m))]

    assert silent == []


#: What a checker is told not to look at, and why. Without a code it would hide the next mistake on its line as well.
REASONED_IGNORE = re.compile(r"# type: ignore\[[a-z, -]+\]  # \S")


def test_a_type_is_left_unchecked_for_one_error_and_with_a_reason():
    lines = [(module, line) for module, path in modules().items() for line in path.read_text("utf-8").splitlines()]

    assert [each for each in lines if "type: ignore" in each[1] and not REASONED_IGNORE.search(each[1])] == []


def test_assertions_are_never_switched_off():
    """Asserts guard the log: nothing of ours starts Python with -O."""
    places = [ROOT / "Makefile", *(ROOT / "docker").rglob("*"), *(ROOT / ".ci").rglob("*")]

    for path in (place for place in places if place.is_file() and place.suffix not in (".whl", ".pyc")):
        text = path.read_text("utf-8")
        assert "PYTHONOPTIMIZE" not in text and "python -O" not in text, path


def test_the_checks_see_what_they_look_for():
    """A check that finds nothing anywhere may be blind: each is shown one offender."""
    swallowing = ast.parse("try:\n    x()\nexcept Exception:\n    pass")
    handling = ast.parse("try:\n    x()\nexcept OSError:\n    pass")
    for_types = ast.parse("if TYPE_CHECKING:\n    import secrets")

    assert any(swallows(node) for node in ast.walk(swallowing))
    assert not any(swallows(node) for node in ast.walk(handling))
    assert REASONED_IGNORE.search("x = 1  # type: ignore[assignment]  # the reason")
    assert not REASONED_IGNORE.search("x = 1  # type: ignore  # the reason")
    assert not REASONED_IGNORE.search("x = 1  # type: ignore[assignment]")
    assert within("raft.core.raft", "raft.core") and not within("raft.corex", "raft.core")
    assert offenders(["services.app"], is_in("aiohttp"), reached).keys() == {"services.app"}
    assert offenders(["common.clock"], is_in("time.time_ns", "time.time")).keys() == {"common.clock"}
    for door, sources in FROM_OUTSIDE.items():
        assert offenders([door], is_in(*sources)), f"{door} is used"
    assert "os.urandom" in names_in(ast.parse("import os as o\no.urandom(1)"))
    assert "secrets.token_hex" in names_in(ast.parse("from secrets import token_hex as name"))
    assert (names_in(for_types), names_in(for_types, types=False)) == ({"secrets"}, set())
    assert unseeded(ast.parse("a = Random(1)\nb = Random()")) == [2]
    assert ring({"a": {"b"}, "b": {"c"}, "c": {"b"}})[1:] in (["c", "b"], ["b", "c"])
    assert ring({"a": {"b", "c"}, "b": {"c"}, "c": set()}) == []
    assert {"raft.core.replication", "raft.core.server"} <= {*map(module_of, names("raft.core.raft"))}
