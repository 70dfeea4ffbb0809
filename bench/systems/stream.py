"""Runs the operations of `bench.systems.mufakat` over Mufakat's WebSocket stream.

All users of a node share one socket. Each user has at most one pending request.
"""

import asyncio
from collections.abc import AsyncIterator, Generator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import count

import msgspec
from aiohttp import ClientSession, ClientWebSocketResponse, WSMsgType

from bench.systems.mufakat import PIECES, Piece, check
from bench.users import Address, User, Work
from mufakat_server.raft.requests.flow_control import ACTIVITY_SECONDS

#: Largest frame that a node accepts.
_FRAME_BYTES_MAX = 1_000_000

_decode = msgspec.json.Decoder(list[tuple[int, int, msgspec.Raw]]).decode


def ask(operation: str, body: bytes) -> Generator[bytes, bytes, bytes]:
    return check((yield b'"%b",%b' % (operation.encode(), body)))


def _by_stream(piece: Piece, value: bytes, address: Address) -> Work:
    return piece(value, ask)


#: The equivalent of `Mufakat.works` for the users that `connected` creates.
WORKS = {name: partial(_by_stream, piece) for name, piece in PIECES.items()}


@asynccontextmanager
async def connected(addresses: Sequence[Address], users: int) -> AsyncIterator[Sequence[User]]:
    """Yields `users` users, spread evenly over the addresses, with one socket per address."""
    # Wait until the nodes forget the previous client. Otherwise they throttle this client in its favour.
    await asyncio.sleep(ACTIVITY_SECONDS)
    async with AsyncExitStack() as stack:
        session = await stack.enter_async_context(ClientSession())
        streams = []
        for host, port in addresses:
            socket = await session.ws_connect(
                f"ws://{host}:{port}/stream", decode_text=False, compress=0, max_msg_size=0
            )
            streams.append(_Stream(socket, (host, port)))
            await stack.enter_async_context(streams[-1])
        yield [streams[number % len(streams)].add_user() for number in range(users)]


class _Stream:
    """One socket. Requests from the same event loop iteration are sent in one frame."""

    def __init__(self, socket: ClientWebSocketResponse[bool], address: Address) -> None:
        self._socket = socket
        self._address = address
        self._users: list[User] = []
        #: Request id -> the user that waits for the response.
        self._asked: dict[int, User] = {}
        self._ids = count(1)
        self._requests: list[bytes] = []
        self._has_requests = asyncio.Event()

    async def __aenter__(self) -> None:
        # Skip the node's greeting frame.
        await self._socket.receive()
        self._tasks = [asyncio.create_task(self._send()), asyncio.create_task(self._receive())]

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._socket.close()

    def add_user(self) -> User:
        user = User(self._address)
        user.send = partial(self._ask, user)
        self._users.append(user)
        return user

    def _ask(self, user: User, request: bytes) -> None:
        number = next(self._ids)
        self._asked[number] = user
        if not self._requests:
            self._has_requests.set()
        self._requests.append(b"[%d,%b]" % (number, request))

    async def _send(self) -> None:
        while True:
            await self._has_requests.wait()
            self._has_requests.clear()
            requests, self._requests = self._requests, []
            while requests:
                fitting = max(1, _FRAME_BYTES_MAX // max(map(len, requests)))
                await self._socket.send_frame(b"[%b]" % b",".join(requests[:fitting]), WSMsgType.TEXT)
                del requests[:fitting]

    async def _receive(self) -> None:
        async for message in self._socket:
            for number, _, answer in _decode(message.data):
                self._asked.pop(number).go_on(bytes(answer))
        for user in self._users:
            user.lose(None)
