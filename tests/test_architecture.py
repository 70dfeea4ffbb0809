"""Checks the layers of the design, determinism, and patterns that have caused bugs.

The tests parse the source with `ast` and import nothing. Module names are written without `mufakat_server.`.
"""

import ast
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib.util import resolve_name
from itertools import repeat
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

ROOT = Path(__file__).parent.parent
LIBRARY = ROOT / "clients" / "python"
PACKAGES = ("raft", "common", "services")
SERVICES = ("lock", "queue", "cache")

#: The layers from top to bottom. A package imports only packages of the lines below its own.
LAYERS = (
    ("services.cli",),
    ("services.tools", "services.simulation"),
    ("services.app",),
    ("services.server",),
    ("services.protocols",),
    ("services.operations",),
    ("services.compat",),
    ("services.lock", "services.queue", "services.cache"),
    ("services.base",),
    ("raft",),
    ("common",),
)
#: The same for the modules and folders of a service. "*" stands for all that are not listed.
SERVICE_LAYERS = {
    "services.lock": ("*", "local", "answers", "replicated"),
    "services.cache": ("*", "local", "replica", "replicated", "databases"),
    "services.queue": ("service", "api", "local", "replica", "replicated"),
    "services.queue.replicated": (
        "machine",
        "handlers persistence",
        "features",
        "batches inspection moves schedules sweeps",
        "life_cycle",
        "admission",
        "storage",
        "delivery",
        "indexes",
        "model",
    ),
}

#: The only imports that the Raft core may use: no clock, socket, file, task or logger. `msgspec` is allowed because
#: each write creates a dozen objects, and its structs are much cheaper than dataclasses.
CORE_MAY_IMPORT = (
    "__future__", "abc", "array", "bisect", "collections", "dataclasses", "enum", "functools", "itertools", "math",
    "msgspec", "operator", "random.Random", "typing",
)  # fmt: skip
#: A state machine must not import these, even indirectly, because `apply` is a pure function of the log (known bug
#: 77).
IMPURE = ("aiohttp", "asyncio", "datetime", "os", "random", "secrets", "socket", "threading", "time", "uuid")
#: Sources of nondeterminism, and the only module that may import each. The simulation replaces them through
#: `services/base/node/environment.py`. A direct import would make a seed unrepeatable.
NONDETERMINISTIC = {
    "common.randomness": ("random", "secrets", "uuid", "os.urandom", "os.getrandom"),
    "common.clock": ("time.time", "time.time_ns", "datetime"),
    "common.threads": ("threading", "queue", "_thread"),
}
#: Types from these modules, which every module may import.
NO_SOURCE = {"random", "random.Random", "queue", "queue.Empty", "queue.Full"}
#: Tools that run outside a node.
NO_PART_OF_A_NODE = (
    "services.tools",
    "services.cli",
    "services.simulation.stdlib_patches",
    "services.simulation.cluster",
)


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
    """Parses a module, and makes its relative imports absolute."""
    path = all_modules()[module]
    root = ast.parse(path.read_text("utf-8"))
    package = module if path.name == "__init__.py" else module.rpartition(".")[0]
    for node in nodes_of(root, types=True):
        if isinstance(node, ast.ImportFrom) and node.level:
            node.module = resolve_name("." * node.level + (node.module or ""), package)
    return root


@cache
def nodes_of(root: ast.AST, *, types: bool) -> list[ast.AST]:
    """Returns all nodes of the tree. Skips `if TYPE_CHECKING` blocks unless `types` is true."""
    nodes = [root]
    for node in nodes:
        if types or not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
            nodes += ast.iter_child_nodes(node)
    return nodes


def walk(importers: Iterable[str]) -> Iterator[tuple[str, ast.AST]]:
    return ((module, node) for module in importers for node in nodes_of(tree(module), types=True))


def names_in(node: ast.AST, *, types: bool = True) -> frozenset[str]:
    """Returns the full names, such as `os.urandom`, that this code uses from other modules."""
    modules_by_name: dict[str, str] = {}
    found: set[str] = set()
    nodes = nodes_of(node, types=types)
    for each in nodes:
        if isinstance(each, ast.Import):
            modules_by_name.update({alias.asname or alias.name: alias.name for alias in each.names})
            found.update(alias.name for alias in each.names)
        elif isinstance(each, ast.ImportFrom):
            found.update(f"{each.module}.{alias.name}" for alias in each.names)
    for each in nodes:
        if isinstance(each, ast.Attribute) and isinstance(each.value, ast.Name | ast.Attribute):
            owner = each.value.id if isinstance(each.value, ast.Name) else ast.unparse(each.value)
            if module := modules_by_name.get(owner):
                found.add(f"{module}.{each.attr}")
    return frozenset(name.removeprefix("mufakat_server.") for name in found)


@cache
def names(module: str, *, types: bool = True) -> frozenset[str]:
    if not types and "TYPE_CHECKING" not in all_modules()[module].read_text("utf-8"):
        return names(module)
    return names_in(tree(module), types=types)


@cache
def module_of(name: str) -> str:
    """Returns our module that defines this name, or "" if the name is not ours."""
    while name and name not in all_modules():
        name = name.rpartition(".")[0]
    return name


@cache
def reached(module: str) -> frozenset[str]:
    """Returns the names that `module` uses at run time, directly or through our other modules."""
    seen, found, todo = set(), set(), [module]
    while todo:
        current = todo.pop()
        if current in modules() and current not in seen:
            seen.add(current)
            found |= names(current, types=False)
            todo += [current.rpartition(".")[0], *map(module_of, names(current, types=False))]
    return frozenset(found)


def within(name: str, *packages: str) -> bool:
    return name in packages or ("." in name and within(name.rpartition(".")[0], *packages))


def is_ours(name: str) -> bool:
    return within(name, *PACKAGES, "tests", "bench")


def modules_in(*packages: str, but: tuple[str, ...] = ()) -> list[str]:
    return [module for module in modules() if within(module, *packages) and not within(module, *but)]


def offenders(importers: list[str], is_wrong: Callable[[str], bool], of: Callable = names) -> dict[str, set[str]]:
    """Returns the forbidden names that each importer uses. Omits importers that use none."""
    found = {module: {name for name in of(module) if is_wrong(name)} for module in importers}
    return {module: wrong for module, wrong in found.items() if wrong}


def names_at_runtime(module: str) -> frozenset[str]:
    return names(module, types=False)


def is_in(*packages: str) -> Callable[[str], bool]:
    return lambda name: within(name, *packages)


MACHINES = [module for module, path in modules().items() if path.name in ("machine.py", "commands.py")]
#: The code of a running node, without its assembly. The tools work on the files of a stopped node.
USERS_OF_REPLICAS = modules_in(
    "services", but=("services.app", "services.simulation", "services.tools", "services.cli")
)
#: All that services may import from `raft`, apart from constants.
RAFT_INTERFACE = (
    "raft.replica",
    "raft.capabilities",
    "raft.events",
    "raft.hooks",
    "raft.state_machine",
    "raft.errors",
    "raft.core.errors",
    "raft.core.types",
    "raft.core.quorum",
    "raft.payload_refs",
    "raft.admission.group_identity",
    "raft.reporting.status.NodeStatus",
    "raft.requests.flow_control",
    "raft.requests.deadlines.StepTimer",
    "raft.requests.deadlines.step_timeout",
    "raft.health.verdict.Verdict",
    "raft.storage.disk_limits",
)
#: Code that operates the node may also use these. Partitions and data directories belong to no replica.
OPERATORS = ("services.operations", "services.base.node", "services.server", "services.compat.detection")
RAFT_FOR_OPERATORS = (
    "raft.administration",
    "raft.host_settings",
    "raft.host_state",
    "raft.messaging.peer_messages.MemberChange",
    "raft.reporting.election_history.ElectionRecord",
    "raft.reporting.election_history.StepName",
    "raft.storage",
    "raft.admission.joining.is_empty",
    "raft.core.membership.decode_configuration",
    "raft.transport.partition",
    "raft.health.sickness",
    "raft.readiness",
)


def is_raft_beyond(*allowed: str) -> Callable[[str], bool]:
    return lambda name: within(name, "raft") and not within(name, *allowed) and not name.rpartition(".")[2].isupper()


#: Each rule has the modules to check, a predicate for forbidden names, and a function that lists the used names.
RULES: dict[str, tuple[list[str], Callable[[str], bool], Callable]] = {
    "the core imports only allowed modules": (
        modules_in("raft.core"), lambda name: not within(name, "raft.core", *CORE_MAY_IMPORT), names
    ),
    "services import only the interface of Raft": (
        [each for each in USERS_OF_REPLICAS if not within(each, *OPERATORS)], is_raft_beyond(*RAFT_INTERFACE), names
    ),
    "the application imports only the host and its settings": (
        ["services.app"], lambda name: within(name, "raft") and not within(name, "raft.host", "raft.host_settings"),
        names,
    ),
    "no part of a replica knows its node": (
        modules_in("raft", but=("raft.node", "raft.host", "raft.administration", "raft.health", "raft.transport")),
        is_in("raft.node"),
        names,
    ),
    "operations import no part of a replica": (
        USERS_OF_REPLICAS, is_raft_beyond(*RAFT_INTERFACE, *RAFT_FOR_OPERATORS), names
    ),
    "only the application, import and export use the Redis protocol": (
        modules_in(*PACKAGES, but=("services.protocols.redis", "services.app", "services.tools.transfer")),
        is_in("services.protocols.redis"),
        names,
    ),
    "the Redis protocol uses only the cache": (
        modules_in("services.protocols.redis"), is_in("services.lock", "services.queue"), names
    ),
    "operations do not import aiohttp": (
        modules_in(
            "services",
            but=(
                "services.protocols.http", "services.app", "services.server.web_app", "services.protocols.sqs.call",
                "services.protocols.sqs.route",
            ),
        ),
        is_in("aiohttp"),
        names_at_runtime,
    ),
    "calls do not load aiohttp": (
        modules_in("services.base.api", but=("services.base.api.other_nodes",)), is_in("aiohttp"), reached
    ),
    "core and storage do not load aiohttp": (modules_in("raft.core", "raft.storage"), is_in("aiohttp"), reached),
    "state machines are pure": (MACHINES, is_in(*IMPURE), reached),
    # Size limits and error handling live in one module.
    "one module imports msgpack": (modules_in(*PACKAGES, but=("common.wire",)), is_in("msgpack"), names),
    # Reading a pickle runs code.
    "nothing is unpickled": (modules_in(*PACKAGES), is_in("pickle", "marshal", "shelve", "dill"), names),
    # See common/shielding.py.
    "no abandoned task logs a handled error": (list(all_modules()), is_in("asyncio.shield"), names),
    "the client library does not import the server": (list(all_modules().keys() - modules().keys()), is_ours, names),
    "the product imports no test code": (modules_in(*PACKAGES), is_in("tests", "bench"), names),
    **{
        f"only {gateway} imports its source": (
            modules_in(*PACKAGES, but=(gateway, *NO_PART_OF_A_NODE)),
            lambda name, sources=sources: name not in NO_SOURCE and within(name, *sources),
            names,
        )
        for gateway, sources in NONDETERMINISTIC.items()
    },
    # Only the wiring code imports these concrete classes.
    **{
        f"{known} is imported only by the wiring": (modules_in(*PACKAGES, but=wiring), is_in(known), names_at_runtime)
        for known, wiring in {
            "raft.core.raft": ("raft",),
            "raft.host": ("services.app",),
            "raft.node": ("raft", "services.simulation.skipping"),
            "raft.storage.disk_queue": ("raft",),
            "raft.transport": ("raft",),
            **{
                f"services.{service}.{part}": (f"services.{service}", "services.operations", "services.compat")
                for service in SERVICES
                for part in ("replicated.machine", "api.operations" if service == "queue" else "operations")
            },
        }.items()
    },
}  # fmt: skip


@pytest.mark.parametrize("rule", RULES)
def test_modules_avoid_forbidden_imports(rule):
    importers, is_wrong, of = RULES[rule]

    assert importers
    assert offenders(importers, is_wrong, of) == {}


def find_cycle(graph: dict[str, set[str]]) -> list[str]:
    """Returns one import cycle, with its first module repeated at the end, or an empty list."""
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


def test_there_is_no_import_cycle():
    """Imports inside functions and imports for type checkers count, too."""
    graph = {module: {*map(module_of, names(module))} - {module, ""} for module in all_modules()}

    assert find_cycle(graph) == []


def test_the_folders_have_no_import_cycle():
    """An import counts for the two entries, files or folders, of the deepest folder that contains both modules."""
    graph = defaultdict(set)
    for module in all_modules():
        for used in {*map(module_of, names(module))} - {""}:
            ours, theirs = module.split("."), used.split(".")
            depth = sum(ours[:end] == theirs[:end] for end in range(1, min(len(ours), len(theirs)) + 1))
            if depth < min(len(ours), len(theirs)):
                graph[".".join(ours[: depth + 1])].add(".".join(theirs[: depth + 1]))

    assert "services.protocols.http" in graph["services.protocols.sqs"]
    assert find_cycle(graph) == []


def test_no_folder_of_the_queue_service_has_more_than_20_modules():
    sizes = Counter(modules()[module].parent for module in modules_in("services.queue"))

    assert {folder: size for folder, size in sizes.items() if size > 20} == {}


def test_the_indexes_of_delivery_are_private():
    """Then only that package can decide whether a message may be delivered."""
    package, indexes = "services.queue.replicated.delivery", "services.queue.replicated.indexes"
    public = [f"{package}.{each}" for each in ("dispatcher", "group_views", "moving", "records", "views")]
    hidden = [package, *(f"{indexes}.{each}" for each in ("buckets", "fifo", "lanes", "message_groups", "scopes"))]
    outside = modules_in("services", but=(package, indexes))
    private = re.compile(r"(queue|queues\[.*\])\.(lanes|groups|scopes)|dispatcher\.(limiter|group_turns|turns|store)")
    users = [module for module in outside if any(within(name, "services.queue") for name in (module, *names(module)))]

    assert offenders(outside, lambda name: within(name, *hidden) and not within(name, *public)) == {}
    assert [
        f"{module}:{node.lineno}"
        for module, node in walk(users)
        if isinstance(node, ast.Attribute) and private.search(ast.unparse(node))
    ] == []


def component_of(module: str) -> list[str]:
    """Returns the package within which imports are relative, such as `raft` or `services.protocols.redis`."""
    parts = module.split(".")
    if within(module, "services.base", "services.protocols", "services.tools"):
        return parts[:3]
    return parts[: 2 if parts[0] == "services" else 1]


def test_imports_are_relative_exactly_within_a_component():
    """An absolute import then always leads to a lower layer. An editor never sees one class under two names, through
    a relative import and through a link in `mufakat_server/`. `python -m` may run `__main__` under a short name."""
    wrong = [
        f"{module}:{node.lineno}"
        for module, node in walk(module for module in all_modules() if not module.endswith("__main__"))
        if isinstance(node, ast.ImportFrom)
        and bool(node.level) != (component_of(node.module.removeprefix("mufakat_server.")) == component_of(module))
    ]

    assert wrong == []


@pytest.mark.parametrize("package", [package for layer in LAYERS for package in layer])
def test_a_package_imports_only_lower_layers(package):
    depth = next(depth for depth, layer in enumerate(LAYERS) if package in layer)
    allowed = [package, *(lower for layer in LAYERS[depth + 1 :] for lower in layer)]

    assert modules_in(package)
    assert offenders(modules_in(package), lambda name: is_ours(name) and not within(name, *allowed)) == {}


def is_above(name: str, importer: str) -> bool:
    """Returns whether the name is in another part of the importer's service, which is not in a lower layer."""
    for package, layers in SERVICE_LAYERS.items():
        if importer != package and within(importer, package) and within(module_of(name), package):
            depths = {part: depth for depth, layer in enumerate(layers) for part in layer.split()}
            ours, theirs = (each.removeprefix(f"{package}.").split(".")[0] for each in (importer, module_of(name)))
            assert "*" in depths or ours in depths, f"add `{ours}` to the SERVICE_LAYERS of {package}"
            ours, theirs = (each if each in depths else "*" for each in (ours, theirs))
            if module_of(name) != package and ours != theirs and depths.get(theirs, 0) <= depths[ours]:
                return True
    return False


def test_a_part_of_a_service_imports_only_lower_layers():
    used = [(module, name) for module in modules_in(*SERVICE_LAYERS) for name in names(module)]

    assert [(module, name) for module, name in used if is_above(name, module)] == []
    assert [package for package in SERVICE_LAYERS if names(package)] == []


@pytest.mark.parametrize(
    ("importer", "imported"),
    [
        ("queue.replicated.storage.store", "queue.replicated.moves.state"),
        ("queue.replicated.moves.apply", "queue.replicated.sweeps.steps"),
        ("queue.replicated.machine", "queue.local.parts"),
        ("queue.local.leader.moves", "queue.api.answers"),
        ("cache.local.lines", "cache.answers"),
    ],
)
def test_an_upward_import_for_the_type_checker_is_detected(importer, imported):
    (name,) = names_in(ast.parse(f"if TYPE_CHECKING:\n    from mufakat_server.services.{imported} import Name"))

    assert is_above(name, f"services.{importer}")


def test_a_message_leaves_the_store_at_one_place():
    """A rule for the end of a message is then written once."""
    calls = [(module, node) for module, node in walk(modules_in("services")) if isinstance(node, ast.Call)]
    removing = [module for module, call in calls if ast.unparse(call.func).endswith(".messages.remove")]

    assert removing == ["services.queue.replicated.storage.store"]


def test_every_module_belongs_to_a_layer():
    assert modules_in(*PACKAGES, but=tuple(package for layer in LAYERS for package in layer)) == ["services"]


@pytest.mark.parametrize("module", modules_in("raft.core"))
def test_the_core_creates_no_random_generator_file_or_task(module):
    """The core imports `Random` only as a type. Its own generator would ignore the simulator's seed."""
    nodes = list(ast.walk(tree(module)))
    calls = {ast.unparse(node.func) for node in nodes if isinstance(node, ast.Call)}

    assert not {"Random", "open", "print", "input", "hash", "id"} & calls
    assert not any(isinstance(node, ast.AsyncFunctionDef | ast.Await) for node in nodes)


def is_unseeded(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and not node.args and ast.unparse(node.func) in ("Random", "random.Random")


def test_a_node_has_no_unseeded_random_generator():
    nodes = walk(modules_in(*PACKAGES, but=NO_PART_OF_A_NODE))

    assert [f"{module}:{node.lineno}" for module, node in nodes if is_unseeded(node)] == []


#: An import of a server module without `mufakat_server.`. In a clone, it would load a second copy of the module.
SHORT_IMPORT = re.compile(r"^\s*(from|import) (raft|common|services)\b[\w.]*( import |$)", re.MULTILINE)
#: These files contain programs that use released names, or that have their own packages with these names.
MAY_USE_SHORT_IMPORTS = (
    "tests/released/programs/",
    "tests/released/data/histories.py",
    "tests/packaging/test_installed.py",
)


def test_server_modules_are_imported_by_their_full_name():
    folders = (*PACKAGES, "bench", "clients", "docker", "docs", "release", "tests")
    paths = {path.relative_to(ROOT).as_posix(): path for folder in folders for path in (ROOT / folder).rglob("*.py")}

    wrong = [name for name, path in paths.items() if SHORT_IMPORT.search(path.read_text("utf-8"))]

    assert "tests/released/data/histories.py" in wrong
    assert [name for name in wrong if not name.startswith(MAY_USE_SHORT_IMPORTS)] == []


def test_no_test_module_is_imported():
    """An import would also load that module's packages, which may be missing in an earlier tier."""
    importing = re.compile(r"^\s*(from|import) tests\b.*\btest_", re.MULTILINE)

    assert [path for path in ROOT.glob("tests/**/*.py") if importing.search(path.read_text("utf-8"))] == []


def test_services_propose_commands_through_one_function():
    """That function rejects commands that some member does not support. Only the command that raises the log
    version (services/base/node/versions.py) and the entries of the Redis writer bypass it."""
    services = modules_in("services")
    attributes = [(module, node.attr) for module, node in walk(services) if isinstance(node, ast.Attribute)]

    proposing = {module for module, attribute in attributes if attribute == "propose"}
    encoding = {module for module in services if any(name.endswith(".encode_command") for name in names(module))}

    assert proposing == {"services.base.replicated.envelope"}
    # These modules need the size of a command. The Redis writer uses only commands and fields of the floor.
    writes = "services.protocols.redis.writes"
    sized = {"services.cache.replicated.uploads", f"{writes}.writer", f"{writes}.long_write"}
    assert encoding == {"services.base.node.versions", *sized}


def test_only_the_table_of_versions_defines_the_version_of_a_rule():
    defining = re.compile(r"^[A-Z][A-Z_, ]*_SINCE\b[^=\n]*= ", re.MULTILINE)

    found = [module for module in modules_in("services") if defining.search(modules()[module].read_text("utf-8"))]

    assert found == ["services.base.replicated.versions"]


def members_of(*defining: str) -> set[str]:
    """Returns the public methods and attributes of the classes in these modules."""
    found = set()
    for _, node in walk(defining):
        if isinstance(node, ast.ClassDef):
            found |= {each.name for each in node.body if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)}
            found |= {each.target.id for each in node.body if isinstance(each, ast.AnnAssign)}
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) == "self":
            found.add(node.attr)
    return {name for name in found if not name.startswith("_")}


def test_services_use_only_the_interface_of_a_replica():
    """mypy cannot check a value of the type `Any`, so this test compares attribute names."""
    hidden = members_of("raft.node.node", "raft.node.driver") - members_of("raft.replica", "raft.capabilities")
    replica = re.compile(r"(node|replica|nodes\[.*\]|node\(\)|replica_of\(.*\)|raft|deadlines)$")
    parts = {"core", "applier", "pulse", "snapshotter"}

    wrong = [
        f"{module}:{node.lineno}"
        for module, node in walk(USERS_OF_REPLICAS)
        if isinstance(node, ast.Attribute)
        and (
            node.attr in parts
            or (node.attr in hidden and replica.search(ast.unparse(node.value)))
            or (node.attr == "admins" and not within(module, *OPERATORS))
            or (node.attr == "_node" and ast.unparse(node.value) != "self")
        )
    ]

    assert parts <= hidden
    assert wrong == []


def test_third_party_imports_are_declared_in_pyproject():
    declared = (ROOT / "pyproject.toml").read_text("utf-8").replace("-", "_")
    #: aiohttp installs the first two, and its headers use their types. `mufakat` installs the third, and
    #: python-neo-lzf the last.
    brought_along = {"multidict", "yarl", "mufakat_cli", "lzf"}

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
def test_state_is_assigned_in_one_module(attributes, owner, of):
    """A reader then finds every change of this state in one file."""
    assigned = [
        (module, target)
        for module, node in walk(modules_in("raft", but=(owner,)))
        for target in (node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)])
        if isinstance(target, ast.Attribute)
    ]

    assert [
        f"{module}:{target.lineno}"
        for module, target in assigned
        if target.attr in attributes and ast.unparse(target.value).endswith(of)
    ] == []


#: The methods that change a list, a set or a dict.
MUTATORS = {
    "add",
    "append",
    "clear",
    "discard",
    "extend",
    "insert",
    "pop",
    "popitem",
    "remove",
    "setdefault",
    "update",
}
#: The names under which code holds the core itself.
CORE_NAMES = ("core", "_core")


def writes_into_core(root: ast.AST) -> list[int]:
    """Returns the lines that change something which they reach through the core, directly or by another name."""
    aliases: set[str] = set()

    def is_of_core(node: ast.AST) -> bool:
        if isinstance(node, ast.Name | ast.Attribute):
            name = ast.unparse(node)
            if name in aliases or name.rpartition(".")[2] in CORE_NAMES:
                return True
        if isinstance(node, ast.Call):
            return getattr(node.func, "attr", "") in ("get", "values", "items") and is_of_core(node.func.value)
        return isinstance(node, ast.Attribute | ast.Subscript) and is_of_core(node.value)

    def bind(target: ast.AST, value: ast.AST) -> None:
        if isinstance(target, ast.Tuple):
            values = value.elts if isinstance(value, ast.Tuple) else repeat(value)
            for pair in zip(target.elts, values, strict=False):
                bind(*pair)
        elif is_of_core(value):
            aliases.add(ast.unparse(target))

    changed = []
    for node in sorted(ast.walk(root), key=lambda each: getattr(each, "lineno", 0)):
        match node:
            case (
                ast.Assign(targets=[target, *_], value=value) | ast.NamedExpr(target, value) | ast.For(target, value)
            ):
                bind(target, value)
            case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
                changed.append(node.value)
            case ast.Call(func=ast.Attribute(owner, method)) if method in MUTATORS:
                changed.append(owner)
            case ast.Call(func=ast.Name("setattr") | ast.Attribute(attr="__setattr__"), args=[owner, *_]):
                changed.append(owner)
    return [each.lineno for each in changed if is_of_core(each)]


def test_only_the_core_assigns_its_fields():
    """A reader can then audit the safety of votes and leases from `raft/core/` alone."""
    outside = modules_in("raft", "services", but=("raft.core", "services.simulation"))
    users = [module for module in outside if "core" in modules()[module].read_text("utf-8")]

    assert [f"{module}:{line}" for module in users for line in writes_into_core(tree(module))] == []


@pytest.mark.parametrize(
    "code",
    [
        "node.core.avoided = sick",
        "self._core.cluster_time.base_ms += 1",
        "core.admission.empty_disks[peer] = disk",
        "core.progress.pop(peer)",
        "now, admission = 0, core.admission; reason, admission.may_found = '', True",
        "self._timeouts = core.timeouts; self._timeouts.was_delayed = False",
        "for peer, each in core.progress.items(): each.advanced_ms = 0",
        "setattr(core, 'held_back', learners)",
    ],
)
def test_a_write_into_the_core_is_detected(code):
    assert writes_into_core(ast.parse(code)) == [1]


def test_no_raft_callback_does_nothing_until_it_is_assigned():
    """Such an assignment can be forgotten without an error. A part gets its callbacks when it is created."""
    assignments = [each for each in walk(modules_in("raft")) if isinstance(each[1], ast.Assign | ast.AnnAssign)]

    assert [f"{module}:{it.lineno}" for module, it in assignments if isinstance(it.value, ast.Lambda)] == []


def test_no_constant_is_raised():
    """A shared exception keeps its traceback for ever, and with it all local variables, such as a whole state."""
    raised = [each for each in walk(modules_in("raft", "services", "common")) if isinstance(each[1], ast.Raise)]

    assert [f"{module}:{it.lineno}" for module, it in raised if getattr(it.exc, "id", "").isupper()] == []


def swallows(node: ast.AST) -> bool:
    """Returns whether the node is a bare `except`, or a handler that catches everything and does nothing."""
    everything = {"Exception", "BaseException"}
    if isinstance(node, ast.ExceptHandler):
        silent = all(isinstance(line, ast.Pass | ast.Continue) for line in node.body)
        return node.type is None or (silent and ast.unparse(node.type) in everything)
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("suppress"):
        return bool({ast.unparse(argument) for argument in node.args} & everything)
    return False


def test_no_error_is_silently_swallowed():
    assert [f"{module}:{node.lineno}" for module, node in walk(modules()) if swallows(node)] == []


#: The usual names of a text for people.
TEXT = re.compile(
    r"(.*[._])?(detail|why|problem|refusal)|.*(\['detail'\]|\.get\('detail'.*\))\)?|str\(error\)|error\.message|.*_reason"
)
#: The modules that may look into such a text, and whose texts they read.
READERS_OF_TEXTS = {
    "mufakat._connection.old_sentences": "nodes of 0.5.0",
    "services.lock.operations": "results that a log version has frozen",
    "services.queue.replicated.admission.capacity": "results that a log version has frozen",
    "common.net.parse_errors": "msgspec and aiohttp",
    "services.protocols.http.large_requests": "msgspec",
    "services.protocols.sqs.errors": "msgspec",
}


def reads_a_text(node: ast.AST) -> bool:
    """Returns whether the node searches in a text for people, or compares one with a constant."""
    match node:
        case ast.Compare(left, [ast.Eq() | ast.NotEq() | ast.In() | ast.NotIn()], [right]):
            sides = [(left, right), (right, left)]
            return any(is_text(one) and is_constant(other) for one, other in sides)
        case ast.Call(ast.Attribute(owner, "startswith" | "endswith" | "find" | "index")):
            return is_text(owner)
        case ast.Call(ast.Attribute(_, "match" | "fullmatch" | "search" | "findall"), [*_, last]):
            return is_text(last)
    return False


def is_text(node: ast.AST) -> bool:
    return not isinstance(node, ast.Constant) and TEXT.fullmatch(ast.unparse(node)) is not None


def is_constant(node: ast.AST) -> bool:
    """Returns whether the node is a string, a name in capitals, or a tuple with one of these."""
    if isinstance(node, ast.Tuple):
        return any(map(is_constant, node.elts))
    return isinstance(getattr(node, "value", None), str) or getattr(node, "id", "").isupper()


def test_no_code_reads_the_text_of_our_own_errors():
    """Rewording an error would then change behaviour. Give the error a code, a field or a type instead."""
    found = [(module, node.lineno) for module, node in walk(all_modules()) if reads_a_text(node)]

    assert [f"{module}:{line}" for module, line in found if module not in READERS_OF_TEXTS] == []
    assert {module for module, _ in found} == READERS_OF_TEXTS.keys()


@pytest.mark.parametrize(
    "code",
    ["'HTTPS' in str(answer.get('detail'))", "error.detail != NOT_UPGRADED", "member.why.startswith('no leader')"],
)
def test_reading_a_text_is_detected(code):
    assert any(map(reads_a_text, ast.walk(ast.parse(code))))


def test_the_library_creates_its_tasks_in_one_function():
    """Otherwise a task would run before its creator continues, if the program uses `asyncio.eager_task_factory`."""
    others = (module for module in modules(("mufakat",)) if module != "mufakat._runtime.tasks")
    calls = [(module, it) for module, it in walk(others) if isinstance(it, ast.Call)]
    creating = re.compile(r"\b(create_task|ensure_future|asyncio\.Task)$")

    assert [f"{module}:{it.lineno}" for module, it in calls if creating.search(ast.unparse(it.func))] == []


def test_assertions_are_never_switched_off():
    """Assertions protect the log, so no script may start Python with -O."""
    places = [ROOT / "Makefile", *ROOT.glob("*/*.mk"), *(ROOT / "docker").rglob("*"), *(ROOT / ".ci").rglob("*")]

    for path in (place for place in places if place.is_file() and place.suffix not in (".whl", ".pyc")):
        text = path.read_text("utf-8")
        assert "PYTHONOPTIMIZE" not in text and "python -O" not in text, path


def test_each_check_detects_a_violation():
    """A check that never finds anything could be broken."""
    assert any(map(swallows, ast.walk(ast.parse("try:\n    x()\nexcept Exception:\n    pass"))))
    assert offenders(["services.app"], is_in("aiohttp"), reached)
    assert all(offenders([gateway], is_in(*sources)) for gateway, sources in NONDETERMINISTIC.items())
    assert "os.urandom" in names_in(ast.parse("import os as o\no.urandom(1)"))
    assert any(map(is_unseeded, ast.walk(ast.parse("Random()"))))
    assert find_cycle({"a": {"b"}, "b": {"c"}, "c": {"b"}})
    assert "raft.core.replication" in map(module_of, names("raft.core.raft"))


def qualified_names(node: ast.AST, prefix: str = "") -> Iterator[str]:
    """Yields the `__qualname__` of every function and class below this node."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            yield prefix + child.name
            separator = "." if isinstance(child, ast.ClassDef) else ".<locals>."
            yield from qualified_names(child, prefix + child.name + separator)
        elif not isinstance(child, ast.expr):
            yield from qualified_names(child, prefix)


def test_the_simulation_names_only_existing_tasks_and_callbacks():
    """The simulation recognizes periodic work by name. After a rename, it would silently stop skipping idle time."""
    assigned = (node for node in tree("services.simulation.skipping").body if isinstance(node, ast.Assign))
    sets = {node.targets[0].id: ast.literal_eval(node.value) for node in assigned if isinstance(node.value, ast.Set)}
    defined = {(module, name) for module in all_modules() for name in qualified_names(tree(module))}
    calls = {name.removeprefix("mufakat_server.") for name in sets["CALLS"] if name.startswith("mufakat")}

    assert sets["TASKS"] - {name for _, name in defined} == set()
    assert calls - {f"{module}.{name}" for module, name in defined} == set()
