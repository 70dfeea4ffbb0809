"""Finds the cluster for a command and sends requests to it.

`--node` or MUFAKAT_NODES gives the addresses. Without them, the command uses the cluster on this host, or the
settings of a node in its environment. Requests go through the client library, which retries them and finds the nodes
that can serve them.
"""

import functools
import os
import shlex
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple

import click
from click.core import ParameterSource

from .advice import suggest
from .errors import TOKEN_WANTED, BadUsage, CommandFailed, Conflict, NoCluster, NotFound, UnknownOutcome
from .output import Number, note, print_json, visible

if TYPE_CHECKING:
    from asyncio import Runner
    from importlib.metadata import EntryPoint

    from mufakat._client.base import ClientBase
    from mufakat.errors import MufakatError

#: The entry point group in which the server package registers three functions. `here` and `node` implement
#: `find_here` and `find_of_node`. `examine` checks a data directory for `mufakat doctor`.
GROUP = "mufakat.clusters"
#: Timeout of a request. It covers an election. If the request asks to wait, as for a lock, that time is added.
TIMEOUT_SECONDS = 5.0
#: Maximum number of rows in one request.
PAGE_MAX = 1_000
#: The errors whose exit code depends on their reason, and not on their class in the library.
_BY_REASON: dict[str, type[CommandFailed]] = {
    "bad_request": BadUsage,
    "too_large": BadUsage,
    "batch_closed": Conflict,
    "batch_cancelled": Conflict,
    "no_such_batch": NotFound,
}


class ConnectionInfo(NamedTuple):
    """The addresses of a cluster, with its access token and its CA file if it needs them."""

    addresses: tuple[str, ...]
    token: str | None
    ca: str | None = None


def server_hook(name: str) -> EntryPoint | None:
    """Returns an entry point of `GROUP`, or None if the server package is not installed."""
    from importlib.metadata import entry_points

    return next(iter(entry_points(group=GROUP, name=name)), None)


def has_server() -> bool:
    """Returns True if the server package is installed, which adds commands such as `up` and `logs`."""
    return server_hook("here") is not None


def find_here() -> ConnectionInfo | None:
    """Returns the cluster on this host, or None if no cluster is running or the server package is not installed."""
    if home := _home_if_up():
        from .shortcut import read_shortcut

        if (shortcut := read_shortcut(home)) and (addresses := shortcut.responding()):
            return ConnectionInfo(addresses, shortcut.token, shortcut.ca)
    return hook.load()() if (hook := server_hook("here")) else None


def find_of_node(given: tuple[str, ...] = ()) -> ConnectionInfo | None:
    """Returns the cluster of the node whose settings are in the environment, if it has the `given` addresses."""
    hook = server_hook("node") if os.environ.get("MUFAKAT_CLUSTER", "").strip() else None
    addresses = [address.strip() for text in given for address in text.split(",") if address.strip()]
    return hook.load()(addresses) if hook else None


def _home_if_up() -> str | None:
    """Returns the home folder if it has the file that marks its cluster as up."""
    home = os.environ.get("MUFAKAT_HOME") or ".mufakat"
    home = home if os.path.lexists(home) else os.path.expanduser(home)
    return home if os.path.exists(os.path.join(home, "up")) else None


def _note_choice(addresses: list[str]) -> None:
    """Lets the server package tell the user if MUFAKAT_NODES hides a running cluster on this host."""
    # The server is slow to import, so first rule out the common cases.
    if home := _home_if_up():
        from .shortcut import read_shortcut

        shortcut = read_shortcut(home)
        if not (shortcut and shortcut.has_all(addresses)) and (hook := server_hook("here")):
            import_module(hook.module).note_remote_choice()


@contextmanager
def _as_bad_parameter(option: str) -> Iterator[None]:
    """Reports a `ValueError` as an invalid value of `option`."""
    try:
        yield
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint=option) from None


class Cluster:
    """The connection of one command to a cluster.

    Args:
        nodes: addresses; each item may be a comma-separated list. If empty, the cluster on this host is used.
    """

    def __init__(self, nodes: tuple[str, ...], token: str | None, ca: str | None = None) -> None:
        self.is_json = False
        #: True if the user gave the addresses of the cluster.
        self.has_addresses = bool(nodes)
        #: True if these addresses come from MUFAKAT_NODES.
        self.is_from_environment = False
        self._nodes = nodes
        self._token = token
        self._ca = ca
        self._runner: Runner | None = None

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        if self._runner is not None:
            self._runner.close()

    @functools.cached_property
    def connection_info(self) -> ConnectionInfo:
        """The validated addresses, token and CA file.

        Raises:
            NoCluster: no address was given, and no cluster is running on this host.
            click.BadParameter: an address, the token or the CA file is invalid.
        """
        # Imported late, so that `--help` stays fast.
        from mufakat._connection.ca_file import ca_file_of
        from mufakat._values.arguments import addresses_of, token_of

        here = find_of_node(self._nodes) or (None if self._nodes else find_here())
        if here is None and not self._nodes:
            how = "--node http://HOST:PORT, or MUFAKAT_NODES in the environment."
            if not has_server():
                raise NoCluster(f"Specify the address of a node: {how}")
            raise NoCluster(
                "No cluster is running in this folder or in MUFAKAT_HOME. "
                f"Start one with {suggest('up')}, or specify an address: {how}"
            )
        ca = self._ca or (here.ca if here else None)
        with _as_bad_parameter("--node"):
            addresses = addresses_of(",".join(self._nodes if here is None else here.addresses))
        with _as_bad_parameter("--token"):
            token_of(self._token or None)
        with _as_bad_parameter("--ca"):
            ca_file_of(ca)
        if self.is_from_environment:
            _note_choice(addresses)
        return ConnectionInfo(tuple(addresses), self._token or (here.token if here else None), ca)

    @functools.cached_property
    def client(self) -> ClientBase:
        """The client of the command. Raises the same errors as `connection_info`.

        It has the retries, the failover and the errors of `mufakat.Client`, but imports much less. A command that
        needs a `Lock`, a `Queue` or a `Cache` imports that class, and passes this client to it.
        """
        from mufakat._client.base import ClientBase

        return self.connect(ClientBase)

    def connect[AnyClient: ClientBase](self, kind: type[AnyClient]) -> AnyClient:
        info = self.connection_info
        return kind(info.addresses, token=info.token, ca=info.ca, timeout=TIMEOUT_SECONDS, parse_float=Number)

    def run[Found](self, work: Callable[[ClientBase], Coroutine[Any, Any, Found]]) -> Found:
        """Calls `work` with the library client and returns its result.

        Raises:
            CommandFailed: the library raised a `MufakatError`.
            click.UsageError: the library rejected an argument.
        """
        client = self.client
        from mufakat import MufakatError

        try:
            return self.finish(work(client))
        except MufakatError as error:
            raise to_command_error(error) from error
        except UnicodeEncodeError:
            raise
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def finish[Found](self, work: Coroutine[Any, Any, Found]) -> Found:
        """Runs a coroutine and returns its result. All calls of one command share an event loop."""
        from asyncio import Runner

        self._runner = self._runner or Runner()
        return self._runner.run(work)

    def ask(
        self,
        operation: str,
        *,
        changes: bool = True,
        wait: float = 0.0,
        idempotency_key: str | None = None,
        **fields: Any,
    ) -> dict[str, Any]:
        """Calls an operation and returns the response, in which `ok` may be false. Omits fields that are None.
        Raises `CommandFailed` if the request fails."""
        body = {name: value for name, value in fields.items() if value is not None}
        if wait:
            body["wait"] = wait
        return self.run(lambda client: client.ask(operation, body, changes=changes, wait=wait, key=idempotency_key))

    def read(self, operation: str, **fields: Any) -> dict[str, Any]:
        """Like `ask`, for a read-only operation."""
        return self.ask(operation, changes=False, **fields)

    def pages(
        self, operation: str, rows: str, limit: int | None, *, page_max: int | None = None, **fields: Any
    ) -> Iterator[dict[str, Any]]:
        """Yields pages with up to `limit` items in total, or with all. `rows` names the field of the items."""
        after, page_max = fields.pop("after", None), page_max or PAGE_MAX
        while True:
            response = self.read(operation, limit=min(limit or page_max, page_max), after=after, **fields)
            after = response.get("next")
            yield response
            if after is None or (limit is not None and (limit := limit - len(response[rows])) <= 0):
                return

    def read_pages(self, operation: str, rows: str, limit: int | None, **fields: Any) -> dict[str, Any]:
        """Merges the result of `pages` into one response."""
        return merged(self.pages(operation, rows, limit, **fields), rows)

    def print_response(self, response: Mapping[str, Any], print_text: Callable[[], object]) -> None:
        """With `--json`, prints the response. Otherwise calls `print_text` and mentions the next page, if any."""
        if self.is_json:
            print_json(response)
            return
        print_text()
        if response.get("next") is not None:
            note(f"More rows are available: --after {shlex.quote(visible(str(response['next'])))}")


def merged(pages: Iterable[Mapping[str, Any]], *fields: str) -> dict[str, Any]:
    """Returns the last page, with the items that all pages have in `fields`."""
    found = [*pages]
    return {**found[-1], **{name: [item for page in found for item in page[name]] for name in fields}}


def with_cluster(command: Callable[..., None]) -> Callable[..., None]:
    """Decorator that adds the connection options and passes a `Cluster` as the first positional argument."""

    @click.option(
        "--node",
        "--nodes",
        "nodes",
        metavar="URL",
        multiple=True,
        envvar="MUFAKAT_NODES",
        help="Any node, or a comma-separated list. Default: MUFAKAT_NODES, then the cluster on this host.",
    )
    @click.option("--token", "password", envvar="MUFAKAT_TOKEN", help="Access token. Default: MUFAKAT_TOKEN.")
    @click.option(
        "--ca",
        metavar="FILE",
        envvar="MUFAKAT_TLS_CA",
        help="CA certificates for https:// addresses. Default: MUFAKAT_TLS_CA, then those of the system.",
    )
    @functools.wraps(command)
    def call(*passed: Any, nodes: tuple[str, ...], password: str | None, ca: str | None, **given: Any) -> None:
        with Cluster(nodes, password, ca) as cluster:
            source = click.get_current_context().get_parameter_source("nodes")
            cluster.is_from_environment = source is ParameterSource.ENVIRONMENT
            command(cluster, *passed, **given)

    return call


def with_cluster_and_json(command: Callable[..., None]) -> Callable[..., None]:
    """Like `with_cluster`, but also adds `--json`."""

    @click.option("--json", "is_json", is_flag=True, help="Print the whole response as JSON.")
    @with_cluster
    @functools.wraps(command)
    def call(cluster: Cluster, *passed: Any, is_json: bool, **given: Any) -> None:
        cluster.is_json = is_json
        try:
            command(cluster, *passed, **given)
        except CommandFailed as ended:
            if is_json:
                print_json(ended.response)
            raise

    return call


def to_command_error(error: MufakatError) -> CommandFailed:
    """Converts an error of the library to the command error that has the right exit code."""
    from mufakat import Deadlock, Fenced, OutcomeUnknown, Unavailable, VersionMismatch

    response = {"ok": False, "reason": error.reason, "detail": error.detail, **error.facts}
    kinds: tuple[tuple[tuple[type[MufakatError], ...], type[CommandFailed]], ...] = (
        ((Deadlock, Fenced, VersionMismatch), Conflict),
        ((Unavailable,), NoCluster),
        ((OutcomeUnknown,), UnknownOutcome),
    )
    if error.reason in _BY_REASON:
        return _BY_REASON[error.reason](error.detail, response)
    for kind, ended in kinds:
        if isinstance(error, kind):
            return ended(error.detail, response)
    return CommandFailed(TOKEN_WANTED if error.reason == "unauthenticated" else error.detail, response)
