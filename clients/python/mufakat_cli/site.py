"""Queries every node of a site (all nodes of a cluster, in all Raft groups) and combines the responses.

The first node that responds becomes the gateway. It lists all nodes and relays a stream to each of them, so one
reachable port is enough. A node that does not respond is reported as `Away`.

The members of a group are taken from its most up-to-date node, so a member is listed even if it does not respond.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Any

from aiohttp import WSServerHandshakeError

from mufakat._arguments import trusting
from mufakat._link import NodeLost, Unreachable
from mufakat._nodes import open_session
from mufakat._websocket import NoWebSocket, WebSocketLink, open_websocket
from mufakat_cli.asking import Here
from mufakat_cli.errors import TOKEN_WANTED, CommandFailed, NoCluster

#: A node that takes longer to respond is shown as `away`.
ANSWER_SECONDS = 2.0
#: Maximum number of nodes that are tried in turn as the gateway.
DOORS_MAX = 2

_HANDSHAKE = {401: TOKEN_WANTED, 403: "The node does not accept this host name (MUFAKAT_ALLOWED_HOSTS)."}


@dataclass(frozen=True, slots=True)
class Away:
    """A node that did not respond.

    Attributes:
        why: the reason, as a phrase that follows the node's name, such as "does not answer".
    """

    why: str


#: The response of each node, by node id.
Told = Mapping[str, dict[str, Any] | Away]


class Site:
    """Streams to all nodes of a site. Use it with `async with`."""

    def __init__(self, where: Here) -> None:
        self._addresses = [*where.addresses]
        self._headers = {} if where.token is None else {"Authorization": f"Bearer {where.token}"}
        self._trust = trusting(where.ca)
        self._door: WebSocketLink | None = None
        self._streams: dict[str, WebSocketLink] = {}

    async def __aenter__(self) -> "Site":
        self._session = open_session(self._trust)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        streams = (*self._streams.values(), *([] if self._door is None else [self._door]))
        await asyncio.gather(*(each.close() for each in streams))
        await self._session.close()

    @property
    def groups(self) -> tuple[str, ...]:
        """All groups that the current gateway knows, even if their nodes do not respond."""
        return () if self._door is None else tuple(sorted({*self._door.site, *self._door.groups}))

    async def ask_all(self, *operations: str, **body: Any) -> list[Told]:
        """Calls each operation on every node. Returns one mapping per operation, sorted by node id.

        Raises:
            NoCluster: no node can be reached.
            CommandFailed: the token is invalid or does not allow an operation.
        """
        answers: dict[str, list[dict[str, Any] | Away]] = {}
        for _ in range(DOORS_MAX):
            door = await self._open_door()
            nodes = sorted(door.nodes)
            found = await asyncio.gather(*(self._ask(door, node, operations, body) for node in nodes))
            answers = dict(zip(nodes, found, strict=True))
            if not isinstance(answers.get(door.node, [None])[0], Away):
                break
            # The gateway itself does not respond, so it cannot relay. Try another node.
            await asyncio.gather(door.close(), *(each.close() for each in self._streams.values()))
        return [{node: found[index] for node, found in answers.items()} for index in range(len(operations))]

    async def _ask(
        self, door: WebSocketLink, node: str, operations: Sequence[str], body: Mapping[str, Any]
    ) -> list[dict[str, Any] | Away]:
        """Returns the responses of one node, in the order of the operations."""
        stream = door if node == door.node else self._streams.get(node)
        try:
            if stream is None or not stream.is_open:
                stream = self._streams[node] = await open_websocket(self._session, door.address, self._headers, node)
            if stream.node != node:
                return [Away(f"is not at its address: {stream.node} answers there")] * len(operations)
            asked = (stream.ask(operation, body, None, ANSWER_SECONDS) for operation in operations)
            answers = await asyncio.gather(*asked)
        except (NodeLost, Unreachable, NoWebSocket):
            return [Away("does not answer")] * len(operations)
        for answer in answers:
            if answer.status in (401, 403):
                raise CommandFailed(str(answer.body["detail"]), answer.body)
        return [
            answer.body if answer.status == 200 else Away(f"answers: {answer.body['detail']}") for answer in answers
        ]

    async def _open_door(self) -> WebSocketLink:
        """Returns the stream to the gateway, and connects to a new gateway if necessary."""
        if self._door is None or not self._door.is_open:
            self._door = await self._first_of(self._addresses)
            scheme = self._door.address.partition("://")[0]
            others = {f"{scheme}://{each}" for addresses in self._door.site.values() for each in addresses}
            self._addresses += sorted(others - {*self._addresses})
        return self._door

    async def _first_of(self, addresses: Iterable[str]) -> WebSocketLink:
        """Connects to all addresses concurrently and returns the first stream that opens."""
        trying = [asyncio.create_task(open_websocket(self._session, each, self._headers)) for each in addresses]
        trouble: CommandFailed | None = None
        found: WebSocketLink | None = None
        try:
            for each in asyncio.as_completed(trying):
                try:
                    found = await each
                    break
                except WSServerHandshakeError as error:
                    trouble = CommandFailed(_HANDSHAKE[error.status])
                except Unreachable as error:
                    trouble = trouble or NoCluster(f"No node can be reached ({error}).")
                except NoWebSocket as error:
                    why = "it is of an earlier release that has no streams, or a proxy on the way lets none through"
                    trouble = trouble or NoCluster(f"No node can be asked ({error}: {why}).")
        finally:
            # Collect the other tasks, also on cancellation. Otherwise asyncio would print their exceptions.
            for task in trying:
                task.cancel()
            for stream in await asyncio.gather(*trying, return_exceptions=True):
                if isinstance(stream, WebSocketLink) and stream is not found:
                    await stream.close()
        if found is None:
            assert trouble is not None, "every attempt failed"
            raise trouble
        return found


@dataclass(frozen=True, slots=True)
class Seat:
    """One node in one Raft group.

    Attributes:
        state: `running` (ready for requests), `unready` (see `why`), `removed` (running, but no longer a member) or
            `away` (not responding).
        member: `voter`, `learner` or `none`.
        known: the node's `/status` of the group; None if the node did not report it.
    """

    node: str
    group: str
    state: str
    member: str
    why: str
    known: Mapping[str, Any] | None


def seats_of(told: Told) -> list[Seat]:
    """Returns an entry for each node in each of its groups, ordered by group and then by node."""
    views = _views(told)
    answers = [answer for answer in told.values() if isinstance(answer, dict)]
    # A group with damaged data is listed under `refused`, not under `groups`.
    groups = dict.fromkeys(group for answer in answers for group in (*answer["groups"], *answer["refused"]))
    seats = []
    for group in groups:
        view = views.get(group, {"voters": (), "learners": ()})
        for node, answer in told.items():
            member = "voter" if node in view["voters"] else "learner" if node in view["learners"] else "none"
            if isinstance(answer, Away):
                if member != "none":
                    seats.append(Seat(node, group, "away", member, answer.why, None))
            elif group in answer["groups"] or group in answer["refused"]:
                why = answer["not_ready"].get(group, "")
                state = "removed" if member == "none" and view["voters"] else "unready" if why else "running"
                seats.append(Seat(node, group, state, member, why, answer["groups"].get(group)))
    return seats


def leader_of(seats: Sequence[Seat], group: str) -> str | None:
    """Returns the leader of the group's latest term, or None if there is no leader or it does not respond."""
    known = [seat.known for seat in seats if seat.group == group and seat.known is not None]
    latest = max((each["term"] for each in known), default=0)
    leaders = {each["leader"] for each in known if each["term"] == latest and each["leader"]}
    running = {seat.node for seat in seats if seat.group == group and seat.state != "away"}
    return next(iter(sorted(leaders & running)), None)


def _views(told: Told) -> dict[str, Mapping[str, Any]]:
    """Returns the best status of each group. Prefers a leader, then the highest term, then the highest commit
    index."""
    best: dict[str, Mapping[str, Any]] = {}
    for answer in told.values():
        for group, known in answer["groups"].items() if isinstance(answer, dict) else ():
            if known["voters"] and (group not in best or _rank(known) > _rank(best[group])):
                best[group] = known
    return best


def _rank(known: Mapping[str, Any]) -> tuple[bool, int, int]:
    return known["role_name"] == "leader", known["term"], known["commit_index"]
