"""Checks that a message or a move belongs to a queue that the client's token may use.

An id does not name its queue, so the checks look it up before the command is proposed. In between, an operator may
move the message to another queue. The token then affects a message that it could have removed a moment earlier.
"""

from collections.abc import Sequence

from mufakat_server.services.api.access import out_of_bounds
from mufakat_server.services.api.call import Call
from mufakat_server.services.queue.local.consuming import store_of
from mufakat_server.services.queue.replicated.store import QueueStore


async def check_messages(call: Call, message_ids: Sequence[int]) -> None:
    """Raises a 403 `ApiError` if one of the messages is in a queue outside the token's prefixes."""
    token = call.token
    if token is None or not token.is_limited:
        return
    if _first_foreign(store_of(call.node()), token.prefixes, message_ids) is None:
        return
    # This node may not have applied the entry that enqueued or moved the message.
    foreign = _first_foreign((await call.linearizable()).store, token.prefixes, message_ids)
    if foreign is not None:
        raise out_of_bounds(token, f"the message {foreign}")


def _first_foreign(store: QueueStore, prefixes: tuple[str, ...], message_ids: Sequence[int]) -> int | None:
    for message_id in message_ids:
        message = store.messages.get(message_id)
        # An id is never reused, so a removed message is harmless. An unused id may go to any queue at any moment.
        if message_id >= store.next_id if message is None else not message.queue.startswith(prefixes):
            return message_id
    return None


async def check_move(call: Call, move_id: int) -> None:
    """Raises a 403 `ApiError` unless the move is known and its source queue has one of the token's prefixes."""
    token = call.token
    if token is not None and token.is_limited:
        move = (await call.linearizable()).store.moves.get(move_id)
        if move is None or not move.said.queue.startswith(token.prefixes):
            raise out_of_bounds(token, f"the move {move_id}")
