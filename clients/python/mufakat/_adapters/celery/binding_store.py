"""Stores the exchange bindings of kombu (Celery's messaging library) in the cluster, where all programs see them.

Each binding is a *label* (a name and a value) on the empty queue `kombu.bindings.1.EXCHANGE`. Labels are as durable
as messages, writing them needs no admin token, and the cluster never deletes a queue that has labels. Such a queue
is a *page*. Its labels have a size limit, so a large exchange continues on `kombu.bindings.2.EXCHANGE`, and so on.
The functions take a `prefix`, which starts all queue names in the cluster. A binding names its queue without it.

A binding may have a *lease*: it expires unless it is renewed. A label's name is a hash of the binding and its expiry
time, so a renewal creates a new label. Another program that removes the expired label thus cannot undo the renewal.
"""

from collections.abc import Iterable
from contextlib import suppress
from hashlib import blake2b
from itertools import count
from math import inf
from time import time
from typing import NamedTuple

import msgspec
from kombu.exceptions import ChannelError

import mufakat

#: Maximum number of bindings of one exchange. Each message to the exchange reads all of them.
BINDINGS_PER_EXCHANGE_MAX = 5_000
#: A page of this size counts as full. The node's limit is 128 KiB; the difference is room for concurrent writers.
PAGE_BYTES_MAX = 96 << 10
#: Bytes that a node counts for each label, in addition to its name and value.
LABEL_OVERHEAD_BYTES = 200
#: A longer exchange name is replaced by its hash, so that the name of the page stays a valid queue name.
EXCHANGE_BYTES_MAX = 200
#: Maximum number of queues in one response of `queue.list`.
LIST_MAX = 1_000

PAGE_PREFIX = "kombu.bindings."
#: A page has a label with this name if another page follows.
CONTINUED = "continued"

#: The labels of each page, by the name of its queue.
Pages = dict[str, dict[str, str]]


class Binding(msgspec.Struct, frozen=True, omit_defaults=True):
    """A rule that routes the messages of an exchange to a queue."""

    #: The type of the exchange. It is stored for publishers that have not declared the exchange themselves.
    type: str
    #: The routing key or topic pattern, and the queue. Both are empty for a fanout exchange, because its messages
    #: go through the cluster's cache and not through queues.
    key: str = ""
    queue: str = ""
    #: The connection that owns the queue, if the queue is exclusive.
    owner: str = ""
    #: True if the direct exchange, the key and the queue have the same name. Celery and `SimpleQueue` create such
    #: a binding for every queue name.
    is_plain: bool = False
    #: The Unix time at which the lease ends. None for a permanent binding.
    until_s: float | None = None

    @property
    def end_s(self) -> float:
        return inf if self.until_s is None else self.until_s

    @property
    def is_active(self) -> bool:
        """True until the lease ends. Always True with `is_plain`: such a binding works until it is removed."""
        return self.is_plain or time() < self.end_s

    def until(self, until_s: float | None) -> Binding:
        return msgspec.structs.replace(self, until_s=until_s)


class Entry(NamedTuple):
    """A stored binding and its location."""

    page: str
    label: str
    binding: Binding


async def read(client: mufakat.Client, prefix: str, exchange: str) -> Pages:
    """Returns the pages of an exchange, with a linearizable read."""
    pages: Pages = {}
    for number in count(1):
        page = _page_name(prefix, exchange, number)
        pages[page] = (await client.ask("queue.stats", {"queue": page}, changes=False))["settings"]["labels"]
        if CONTINUED not in pages[page]:
            break
    return pages


async def read_all(client: mufakat.Client, prefix: str) -> Pages:
    """Returns the pages of all exchanges."""
    pages: Pages = {}
    body = {"prefix": prefix + PAGE_PREFIX, "limit": LIST_MAX}
    while True:
        listed = await client.ask("queue.list", body, changes=False)
        pages |= {row["queue"]: row["settings"]["labels"] for row in listed["queues"]}
        if listed["next"] is None:
            return pages
        body["after"] = listed["next"]


def entries_in(pages: Pages) -> list[Entry]:
    entries = []
    for page, labels in pages.items():
        for label, text in labels.items():
            # Skip `CONTINUED`, and any label that an operator has added.
            with suppress(msgspec.DecodeError):
                entries.append(Entry(page, label, msgspec.json.decode(text, type=Binding)))
    return entries


def copies_in(pages: Pages, binding: Binding) -> list[Entry]:
    """Returns the entries that differ from `binding` only in their lease."""
    return [entry for entry in entries_in(pages) if entry.binding.until(binding.until_s) == binding]


async def write(client: mufakat.Client, prefix: str, exchange: str, pages: Pages, binding: Binding) -> None:
    """Stores a binding, and removes its older versions (`copies_in`) and the expired bindings of the exchange.

    Raises:
        ChannelError: the exchange has `BINDINGS_PER_EXCHANGE_MAX` bindings.
    """
    entries, copies = entries_in(pages), copies_in(pages, binding)
    expired = [entry for entry in entries if not entry.binding.is_active]
    if not copies and len(entries) - len(expired) >= BINDINGS_PER_EXCHANGE_MAX:
        raise ChannelError(
            f"RESOURCE_ERROR - exchange {exchange!r} has {BINDINGS_PER_EXCHANGE_MAX} bindings, which is the limit; "
            "unbind or delete the queues that are not in use",
            (50, 20),
            "Channel.queue_bind",
            "506",
        )
    # A renewed binding stays on its page. Otherwise a sender that reads page by page could miss it.
    page = copies[0].page if copies else await _page_with_room(client, prefix, exchange, pages)
    text = msgspec.json.encode(binding).decode()
    obsolete = [*copies, *expired]
    labels = dict.fromkeys(entry.label for entry in obsolete if entry.page == page) | {_hash(text): text}
    await client.ask("queue.config", {"queue": page, "labels": labels})
    await remove(client, (entry for entry in obsolete if entry.page != page))


async def remove(client: mufakat.Client, entries: Iterable[Entry]) -> None:
    """Removes bindings. The cluster deletes a page without labels like any other idle queue."""
    by_page: dict[str, dict[str, None]] = {}
    for entry in entries:
        by_page.setdefault(entry.page, {})[entry.label] = None
    for page, labels in by_page.items():
        await client.ask("queue.config", {"queue": page, "labels": labels})


async def clear(client: mufakat.Client, pages: Pages) -> None:
    """Removes all labels of an exchange. Starts at the last page, so that a retry can still find the others."""
    for page, labels in reversed(pages.items()):
        if labels:
            await client.ask("queue.config", {"queue": page, "labels": dict.fromkeys(labels)})


async def sweep(client: mufakat.Client, prefix: str) -> None:
    """Removes the expired bindings of all exchanges.

    A plain binding is removed only if its exchange has no other binding and the cluster has deleted its idle queue.
    """
    pages = await read_all(client, prefix)
    unused = []
    for entry in entries_in(pages):
        binding = entry.binding
        is_candidate = binding.is_plain and binding.end_s <= time() and len(pages[entry.page]) == 1
        if not binding.is_active or (is_candidate and not await _exists(client, prefix + binding.queue)):
            unused.append(entry)
    await remove(client, unused)


async def _exists(client: mufakat.Client, queue: str) -> bool:
    return bool((await client.ask("queue.stats", {"queue": queue}, changes=False))["exists"])


async def _page_with_room(client: mufakat.Client, prefix: str, exchange: str, pages: Pages) -> str:
    for page, labels in pages.items():
        size = sum(LABEL_OVERHEAD_BYTES + len(label) + len(text.encode()) for label, text in labels.items())
        if size < PAGE_BYTES_MAX:
            return page
    last = _page_name(prefix, exchange, len(pages))
    await client.ask("queue.config", {"queue": last, "labels": {CONTINUED: "yes"}})
    return _page_name(prefix, exchange, len(pages) + 1)


def _page_name(prefix: str, exchange: str, number: int) -> str:
    is_short = len(f"{prefix}{exchange}".encode()) <= EXCHANGE_BYTES_MAX
    is_valid = is_short and exchange.isprintable() and exchange == exchange.strip()
    return f"{prefix}{PAGE_PREFIX}{number}.{exchange if is_valid else _hash(exchange)}"


def _hash(text: str) -> str:
    return blake2b(text.encode(), digest_size=10).hexdigest()
