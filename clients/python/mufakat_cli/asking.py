"""Where a command finds its cluster, and how it asks.

    --node, MUFAKAT_NODES ──else──> the cluster that runs on this machine ──else──> a sentence

The rule of the file: a command asks through the library, which tries again and finds the nodes that serve.
"""

import functools
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import click

from mufakat_cli.errors import TOKEN_WANTED, BadUsage, CommandFailed, Conflict, NoCluster, UnknownOutcome
from mufakat_cli.showing import Number, note, print_json

if TYPE_CHECKING:
    from asyncio import Runner

    from mufakat import Client, MufakatError

#: The entry points by which the server tells of this machine: `here` returns where its cluster is reached, a `Here`,
#: or None where none runs; `examine` is for `mufakat doctor`.
GROUP = "mufakat.clusters"
#: How long a question may take beyond what it lets the cluster wait: enough for an election.
TIMEOUT_SECONDS = 5.0
#: Rows that one question may ask for.
PAGE_MAX = 1_000

Found = TypeVar("Found")


class Here(NamedTuple):
    """A cluster on this machine: where it is reached, a token where it asks for one, and the file with the
    authorities of its certificates where it names one."""

    addresses: tuple[str, ...]
    token: str | None
    ca: str | None = None


def find_here() -> Here | None:
    """The cluster on this machine, as far as somebody is installed who knows it."""
    from importlib.metadata import entry_points

    for each in entry_points(group=GROUP, name="here"):
        find: Callable[[], Here | None] = each.load()
        return find()
    return None


@contextmanager
def _given_by(option: str) -> Iterator[None]:
    """Name the option whose value the library refuses."""
    try:
        yield
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint=option) from None


class Cluster:
    """A cluster, as one command asks it.

    Args:
        nodes: addresses, each text perhaps several with commas between them; none: the cluster on this machine.
    """

    def __init__(self, nodes: tuple[str, ...], token: str | None, ca: str | None = None) -> None:
        #: Whether answers are printed as JSON.
        self.is_json = False
        #: Whether the user said which cluster is meant.
        self.is_named = bool(nodes)
        self._nodes = nodes
        self._token = token
        self._ca = ca
        self._runner: Runner | None = None

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._runner is not None:
            self._runner.close()

    @functools.cached_property
    def where(self) -> Here:
        """How the cluster is reached.

        Raises:
            NoCluster: nobody says it.
            click.BadParameter: one is no address, the token is none, or nobody is trusted.
        """
        # Imported here: it takes a moment, and help needs none of it.
        from mufakat._arguments import addresses_of, ssl_context_for, token_of

        here = None if self._nodes else find_here()
        if here is None and not self._nodes:
            raise NoCluster(
                "No cluster runs here. Start one with `mufakat up`, or say where yours is: --node http://HOST:PORT, "
                "or MUFAKAT_NODES in the environment."
            )
        ca = self._ca or (here.ca if here else None)
        with _given_by("--node"):
            addresses = addresses_of(",".join(self._nodes if here is None else here.addresses))
        with _given_by("--token"):
            token_of(self._token or None)
        with _given_by("--ca"):
            ssl_context_for(ca)
        return Here(tuple(addresses), self._token or (here.token if here else None), ca)

    @functools.cached_property
    def client(self) -> "Client":
        """Of the library. Raises as `where`."""
        from mufakat import Client

        where = self.where
        return Client(
            where.addresses, token=where.token, ca=where.ca, timeout=TIMEOUT_SECONDS, parse_float=Number
        )

    def run(self, work: "Callable[[Client], Coroutine[Any, Any, Found]]") -> Found:
        """What comes of work with the library.

        Raises:
            CommandFailed: a `MufakatError`, in the words of commands.
            click.UsageError: the library does not take what the user gave.
        """
        client = self.client
        from mufakat import MufakatError

        try:
            return self.finish(work(client))
        except MufakatError as error:
            raise ended_by(error) from error
        except UnicodeEncodeError:
            raise
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def finish(self, work: "Coroutine[Any, Any, Found]") -> "Found":
        """What comes of a coroutine. All of one command run in one event loop."""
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
        """The answer to an operation, whose `ok` may be false. Fields that are None are left out.

        Raises:
            CommandFailed: there is none.
        """
        body = {name: value for name, value in fields.items() if value is not None}
        if wait:
            body["wait"] = wait
        answer = self.run(
            lambda client: client.ask(operation, body, changes=changes, wait=wait, key=idempotency_key)
        )
        # Nodes of an earlier release answer with a value or a message, or with none, and do not say `ok`.
        return {"ok": bool(answer.get("hit") or answer.get("msg_id")), **answer}

    def read(self, operation: str, **fields: Any) -> dict[str, Any]:
        """As `ask`, for what only looks."""
        return self.ask(operation, changes=False, **fields)

    def listed(
        self, operation: str, rows: str, limit: int, *, page_max: int | None = None, **fields: Any
    ) -> dict[str, Any]:
        """An answer with up to so many rows, from as many pages as that takes; `next` is where more follow."""
        found: list[Any] = []
        after = fields.pop("after", None)
        while True:
            answer = self.read(operation, limit=min(limit - len(found), page_max or PAGE_MAX), after=after, **fields)
            found += answer[rows]
            # Nodes of an earlier release show some lists in one page, and say nothing of a next one.
            after = answer.get("next")
            if after is None or len(found) >= limit:
                return {**answer, rows: found, "next": after}

    def tell(self, answer: Mapping[str, Any], people: Callable[[], object]) -> None:
        """Print the answer: as JSON where that is asked for, else as `people` prints it, and where a list goes on."""
        if self.is_json:
            print_json(answer)
            return
        people()
        if answer.get("next") is not None:
            note(f"There are more: --after {answer['next']}")


def reaches(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the options that say whom it asks, and the cluster as its first argument. What click passes by
    place comes behind that."""

    @click.option(
        "--node",
        "--nodes",
        "nodes",
        metavar="URL",
        multiple=True,
        envvar="MUFAKAT_NODES",
        help="Any node of the cluster; several with commas between them. Else MUFAKAT_NODES, else what runs here.",
    )
    @click.option("--token", "password", envvar="MUFAKAT_TOKEN", help="If the cluster wants one. Else MUFAKAT_TOKEN.")
    @click.option(
        "--ca",
        metavar="FILE",
        envvar="MUFAKAT_TLS_CA",
        help="File with the authorities to trust at https:// addresses. Else MUFAKAT_TLS_CA, else the system's.",
    )
    @functools.wraps(command)
    def call(*passed: Any, nodes: tuple[str, ...], password: str | None, ca: str | None, **given: Any) -> None:
        with Cluster(nodes, password, ca) as cluster:
            command(cluster, *passed, **given)

    return call


def asks(command: Callable[..., None]) -> Callable[..., None]:
    """As `reaches`, for a command that can print its answer as JSON."""

    @click.option("--json", "is_json", is_flag=True, help="Print the whole answer as JSON.")
    @reaches
    @functools.wraps(command)
    def call(cluster: Cluster, *passed: Any, is_json: bool, **given: Any) -> None:
        cluster.is_json = is_json
        try:
            command(cluster, *passed, **given)
        except CommandFailed as ended:
            if is_json:
                print_json(ended.answer)
            raise

    return call


def ended_by(error: "MufakatError") -> CommandFailed:
    """How a command ends for which the library raised this."""
    from mufakat import Deadlock, Fenced, OutcomeUnknown, Unavailable, VersionMismatch

    answer = {"ok": False, "reason": error.reason, "detail": error.detail, **error.facts}
    kinds: tuple[tuple[tuple[type[MufakatError], ...], type[CommandFailed]], ...] = (
        ((Deadlock, Fenced, VersionMismatch), Conflict),
        ((Unavailable,), NoCluster),
        ((OutcomeUnknown,), UnknownOutcome),
    )
    if error.reason in ("bad_request", "too_large"):
        return BadUsage(error.detail, answer)
    for kind, ended in kinds:
        if isinstance(error, kind):
            return ended(error.detail, answer)
    return CommandFailed(TOKEN_WANTED if error.reason == "unauthenticated" else error.detail, answer)
