"""Checks that the client's access token may use the queue of a message, of a declared schedule or of a move (a job
that moves messages).

A token may be limited to queue names with certain prefixes. A request names only an id, so the queue is looked up
before the command is proposed. An operator may move the message to a forbidden queue between these two steps. This
race is harmless: at worst the request removes the message, which the client was allowed to do a moment earlier.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from mufakat_server.services.base.api.access import out_of_bounds
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Names

from ..replica import store_of
from ..replicated.machine import QueueMachine
from ..replicated.model.messages import IN_FLIGHT
from ..replicated.schedules.state import Scheduled
from ..replicated.storage.store import QueueStore
from .bodies import AckItem, message_id_of

#: A message id, and the receipt of one of its deliveries if the request has one.
Named = tuple[int, str | None]


def messages_in(
    messages: Callable[[Any], Iterable[Any]], queues: Callable[[Any], Iterable[str]] = lambda body: ()
) -> Names:
    """Declares the messages and queues of a request. A message is an id, or a struct with `msg_id` and `receipt`."""

    async def check(call: Call[QueueMachine], body: Any) -> None:
        items = [AckItem(each) if isinstance(each, str) else each for each in messages(body)]
        await check_messages(call, [(message_id_of(each.msg_id), each.receipt) for each in items if each.msg_id])

    return Names(queues, check)


async def check_messages(call: Call[QueueMachine], messages: Sequence[Named]) -> None:
    """Raises a 403 `ApiError` if the request could affect a message in a queue outside the token's prefixes."""
    token = call.token
    if token is None or not token.is_limited:
        return
    if all(_is_allowed(store_of(call.node()), token.prefixes, *each) for each in messages):
        return
    # This node may be behind and not know where the message is now. Catch up, and check again.
    store = (await call.linearizable()).store
    for message_id, receipt in messages:
        if not _is_allowed(store, token.prefixes, message_id, receipt):
            raise out_of_bounds(token, f"the message {message_id}")


def _is_allowed(store: QueueStore, prefixes: tuple[str, ...], message_id: int, receipt: str | None) -> bool:
    message = store.messages.get(message_id)
    # Allow the id of a removed message: ids are never reused. Forbid an id not yet issued: any queue may get it.
    if message_id < store.next_id if message is None else message.queue.startswith(prefixes):
        return True
    # Allow a forbidden id with an outdated receipt: the request has no effect, since receipts are never reused.
    # Rejecting it would fail a whole batch of acks if one message had moved to another team's dead letter queue.
    is_current = message is not None and message.state == IN_FLIGHT and receipt == str(message.receipt)
    return receipt is not None and message_id_of(receipt) < store.next_receipt and not is_current


async def check_move(call: Call[QueueMachine], move_id: int) -> None:
    """Raises a 403 `ApiError` unless the move is known and its source queue has one of the token's prefixes."""
    token = call.token
    if token is not None and token.is_limited:
        move = (await call.linearizable()).features.moves.get(move_id)
        if move is None or not move.said.queue.startswith(token.prefixes):
            raise out_of_bounds(token, f"the move {move_id}")


def is_foreign_schedule(schedule: Scheduled, prefixes: tuple[str, ...]) -> bool:
    """Returns True for a declared schedule of a queue outside the prefixes.

    Nobody has chosen its name, so the name grants nothing: `shop:` covers `shop:report`, but not the queue `shop`.
    """
    return schedule.said.declared and not schedule.said.queue.startswith(prefixes)


async def check_schedule(call: Call[QueueMachine], name: str) -> None:
    """Raises a 403 `ApiError` if the name belongs to a declared schedule of a queue outside the token's prefixes."""
    token = call.token
    if token is not None and token.is_limited:
        schedule = (await call.linearizable()).features.schedules.get(name)
        if schedule is not None and is_foreign_schedule(schedule, token.prefixes):
            raise out_of_bounds(token, f"the queue of the schedule `{name}`")
