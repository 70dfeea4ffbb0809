"""Defines `Operation`, which describes one API endpoint. Routes, access checks, metrics and docs are built from it.

    lock = Operations("lock")

    @lock.answers("lock.release", post("/lock/release"), names=fields("key"), refuses=WRITE, example={...})
    async def release(call: Call, body: ReleaseBody) -> Released | NotHeld | NotKept:
        '''Release a lock.

        Further details for API users.
        '''

The type annotations of the function declare the request body and the responses. The first paragraph of its
docstring is the summary in the API docs, and the rest is the description. There is one decorator per kind of
function:

    answers   a coroutine that returns one struct
    events    an async generator of lists of events; an empty list means that nothing happened for a while
    file      an async generator that yields a `File` and then the bytes of the file
"""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from types import MappingProxyType, UnionType
from typing import Any, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

from msgspec import Raw, Struct

#: The lowest role that may call an operation. "public" needs no access token.
Right = Literal["public", "reader", "client", "admin"]

GET, POST = "GET", "POST"


class Kind(Enum):
    """The form of an operation's response."""

    ANSWER = "answer"
    EVENTS = "events"
    FILE = "file"


class Path(NamedTuple):
    """The HTTP method and paths of an operation."""

    method: str
    path: str
    #: Alternative paths of the same operation.
    aliases: tuple[str, ...] = ()
    #: Paths that users may try because other products have them. The response is a 404 that suggests `path`.
    elsewhere: tuple[str, ...] = ()


def get(path: str) -> Path:
    """Returns a GET route, for a read-only operation. The client passes the request fields as query parameters."""
    return Path(GET, path)


def post(path: str, *aliases: str, elsewhere: tuple[str, ...] = ()) -> Path:
    return Path(POST, path, aliases, elsewhere)


#: The `Path` of an operation that has no HTTP route and is available only over a WebSocket.
BY_STREAM = Path("", "")


def default_role(method: str) -> Right:
    return "reader" if method in ("GET", "HEAD") else "client"


class Names(NamedTuple):
    """The names in a request that must begin with a prefix of its access token, such as `billing/`."""

    #: Returns the locks, queues, schedules or tags in a body, with None for an omitted field.
    read: Callable[[Any], Iterable[str | None]] = lambda body: ()
    #: An additional check, for example of a message id. It gets the call and the body, and raises a 403 `ApiError`.
    check: Callable[[Any, Any], Awaitable[None]] | None = None


#: Allows every token. If the response has names, the operation must filter them by `Call.prefixes`.
NO_NAMES = Names()


def fields(*names: str) -> Names:
    """Declares that each of these fields of the body has a name, or None."""
    return Names(lambda body: [getattr(body, name) for name in names])


class Event(NamedTuple):
    """One event of a streaming operation."""

    name: str
    data: Struct
    #: The cursor with which a client can resume after this event. Empty if it cannot resume here.
    position: str = ""
    #: Called if the node knows that the event has not reached the client.
    undo: Callable[[], None] | None = None


class File(NamedTuple):
    """The name and content type of the bytes that follow."""

    name: str
    content_type: str


class Text(NamedTuple):
    """A response that is not JSON."""

    content_type: str
    body: bytes


#: Takes a `Call` and a body. Returns a successful response without waiting, or None if it has done nothing.
AtOnce = Callable[[Any, Any], Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    #: For example `lock.acquire`. The name is the same in all protocols.
    name: str
    #: The Raft group that serves the operation. Empty if every node serves it.
    group: str
    at: Path
    right: Right
    #: If None, a token with prefixes cannot call the operation. That makes a new operation safe by default.
    names: Names | None
    kind: Kind
    #: The struct with the fields of the request body or the query.
    body: type[Struct]
    #: True if the body has the field `wait`: the seconds for which the request may stay open.
    has_wait: bool
    #: `answers` has the possible response structs. A streaming operation has `events` instead: event name -> struct.
    answers: tuple[type, ...]
    events: Mapping[str, type[Struct]]
    #: The media types of responses that are not JSON.
    media_types: tuple[str, ...]
    #: The error reasons that the operation can return (keys of `services.base.api.errors.REFUSALS`).
    refuses: tuple[str, ...]
    #: An example of a valid request body.
    example: Mapping[str, Any]
    #: The one-sentence summary and the longer description.
    sentence: str
    text: str
    #: True if the route also accepts HEAD.
    has_head: bool
    #: The function that implements the operation. It takes a `Call` and a body.
    carry_out: Callable[[Any, Any], Any]
    #: An optional shortcut for `carry_out`, which saves a task on a stream.
    at_once: AtOnce | None
    #: By default, true for an administrative operation that changes something or hands out data.
    is_audited: bool

    @property
    def paths(self) -> tuple[str, ...]:
        return (self.at.path, *self.at.aliases) if self.at.path else ()


class Operations:
    """The operations of one Raft group, in the order of the docs. If `group` is empty, every node serves them."""

    def __init__(self, group: str = "") -> None:
        self._group = group
        self._rows: dict[str, Operation] = {}

    def __iter__(self) -> Iterator[Operation]:
        return iter(self._rows.values())

    def __getitem__(self, name: str) -> Operation:
        return self._rows[name]

    def answers[Answering: Callable[..., Awaitable[Any]]](
        self,
        name: str,
        at: Path,
        *,
        example: Mapping[str, Any] = MappingProxyType({}),
        refuses: Iterable[str] = (),
        right: Right | None = None,
        has_head: bool = True,
        media_types: Iterable[str] = (),
        is_audited: bool = True,
        names: Names | None = None,
        at_once: AtOnce | None = None,
    ) -> Callable[[Answering], Answering]:
        """Registers a coroutine as an operation with one response. `right` defaults to `default_role` of the
        method. Set `media_types` if the operation can return a `Text`."""
        return self._row(
            name,
            at,
            Kind.ANSWER,
            example,
            refuses,
            right,
            has_head=has_head,
            media_types=media_types,
            is_audited=is_audited,
            names=names,
            at_once=at_once,
        )

    def events[Streaming: Callable[..., AsyncIterator[Any]]](
        self,
        name: str,
        at: Path,
        *,
        of: Mapping[str, type[Struct]],
        example: Mapping[str, Any],
        refuses: Iterable[str] = (),
        right: Right | None = None,
        names: Names | None = None,
    ) -> Callable[[Streaming], Streaming]:
        """Registers an async generator as a streaming operation. If the operation has an HTTP path, its body needs
        the field `since`: the cursor after which a reconnecting client resumes."""
        return self._row(name, at, Kind.EVENTS, example, refuses, right, events=of, names=names)

    def file[Streaming: Callable[..., AsyncIterator[Any]]](
        self,
        name: str,
        at: Path,
        *,
        media_type: str,
        example: Mapping[str, Any],
        refuses: Iterable[str] = (),
        right: Right | None = None,
    ) -> Callable[[Streaming], Streaming]:
        """Registers an async generator as an operation that sends a file."""
        return self._row(name, at, Kind.FILE, example, refuses, right, media_types=(media_type,))

    def _row(
        self,
        name: str,
        at: Path,
        kind: Kind,
        example: Mapping[str, Any],
        refuses: Iterable[str],
        right: Right | None = None,
        *,
        has_head: bool = False,
        media_types: Iterable[str] = (),
        events: Mapping[str, type[Struct]] = MappingProxyType({}),
        is_audited: bool = True,
        names: Names | None = None,
        at_once: AtOnce | None = None,
    ) -> Callable[[Any], Any]:
        def add(carry_out: Any) -> Any:
            assert name not in self._rows, f"the operation {name} is registered twice"
            hints = get_type_hints(carry_out)
            is_resumed = kind is not Kind.EVENTS or not at.path or "since" in hints["body"].__struct_fields__
            assert is_resumed, f"{name} cannot be resumed"
            sentence, _, text = (inspect.getdoc(carry_out) or "").partition("\n\n")
            self._rows[name] = Operation(
                name=name,
                group=self._group,
                at=at,
                right=right or default_role(at.method),
                names=names,
                kind=kind,
                body=hints["body"],
                has_wait="wait" in getattr(hints["body"], "__struct_fields__", ()),
                answers=_members(hints["return"]) if kind is Kind.ANSWER else (),
                events=MappingProxyType(dict(events)),
                media_types=tuple(media_types),
                refuses=tuple(dict.fromkeys(refuses)),
                example=dict(example),
                sentence=" ".join(sentence.split()),
                text=text,
                has_head=has_head and at.method == GET,
                carry_out=carry_out,
                at_once=at_once,
                is_audited=is_audited and right == "admin" and (at.method != GET or kind is Kind.FILE),
            )
            return carry_out

        return add


def _members(annotation: Any) -> tuple[type, ...]:
    """Returns the structs of a union. Omits `Raw`, which a handler uses to return an already encoded response."""
    members = get_args(annotation) if get_origin(annotation) in (Union, UnionType) else (annotation,)
    return tuple(member for member in members if member is not Raw)
