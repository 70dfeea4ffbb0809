"""Tests that the asyncio and sync clients reject invalid arguments before they send a request."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from inspect import isawaitable
from math import inf, nan
from typing import Any

import pytest

import mufakat
import mufakat.sync

#: Calls that take a duration, each with the name of that argument.
TIMES: list[tuple[str, Callable[[Any, Any], Any]]] = [
    ("timeout", lambda mk, time: type(mk)("a", timeout=time)),
    ("ttl", lambda mk, time: mk.lock("a", ttl=time)),
    ("wait", lambda mk, time: mk.lock("a", wait=time)),
    ("visibility", lambda mk, time: mk.queue("q", visibility=time)),
    ("lease", lambda mk, time: mk.cache().cached(key="a", lease=time)),
    ("ttl", lambda mk, time: mk.cache().put("a", 1, ttl=time)),
    ("ttl", lambda mk, time: mk.cache().incr("a", ttl=time)),
    ("delay", lambda mk, time: mk.queue("q").send(1, delay=time)),
    ("ttl", lambda mk, time: mk.queue("q").send_many([1], ttl=time)),
    ("wait", lambda mk, time: mk.queue("q").take(wait=time)),
    ("wait", lambda mk, time: mk.ask("lock.status", wait=time)),
]


async def load(number: int, short: bool = False) -> int:
    return number


#: Exception type, message pattern, and a call that raises it.
WRONG: list[tuple[type[Exception], str, Callable[[Any], Any]]] = [
    *(
        (TypeError, f"`{name}` is .*number of seconds", partial(lambda call, time, mk: call(mk, time), call, time))
        for name, call in TIMES
        for time in ("3", timedelta(seconds=3), True)
    ),
    # JSON has no infinity. The cluster would grant the lock forever, and the client would fail on the response.
    *((ValueError, "ttl", partial(lambda ttl, mk: mk.lock("a", ttl=ttl), ttl)) for ttl in (0, -1, inf, nan)),
    (ValueError, "at most 300 seconds", lambda mk: mk.cache().cached(key="a", lease=301)),
    # The message would expire before its delivery.
    (ValueError, "longer than `delay`", lambda mk: mk.queue("q").send(1, delay=5, ttl=5)),
    (ValueError, "longer than `delay`", lambda mk: mk.queue("q").send_many([1], delay=5, ttl=4)),
    # A naive datetime means different times on different hosts.
    (ValueError, "must have a time zone", lambda mk: mk.queue("q").send(1, at=datetime(2026, 12, 21, 8))),
    (ValueError, "cannot be combined", lambda mk: mk.queue("q").send_many([1], at=datetime.now(UTC), delay=1)),
    (TypeError, "must be a datetime", lambda mk: mk.queue("q").send(1, at="08:00")),
    (ValueError, "requires a `dedup_id`", lambda mk: mk.queue("q").send(1, dedup="window")),
    (TypeError, "`headers` .* must be a mapping", lambda mk: mk.queue("q").send(1, headers=["a"])),
    (TypeError, "`headers` is 1, but must be a string", lambda mk: mk.queue("q").send_many([1], headers={1: "a"})),
    (ValueError, "requires an exclusive lock", lambda mk: mk.lock("a", slots=3).lead()),
    (ValueError, "requires at least one key", lambda mk: mk.locks()),
    (ValueError, "`slots`", lambda mk: mk.lock("a", take=2)),
    (ValueError, "`slots`", lambda mk: mk.lock("a", slots=0)),
    (ValueError, "`slots`", lambda mk: mk.lock("a", slots=2, take=3)),
    (ValueError, "`slots`", lambda mk: mk.lock("a", slots=2, take=0)),
    (ValueError, "`slots`", lambda mk: mk.lock("a", slots=2, shared=True)),
    (TypeError, "`ids` is .* must be a string", lambda mk: mk.queue("q").cancel(["12"])),
    # A string must not be treated as a list of characters. Regression: `tags="users"` set the tags `u`, `s`, `e`
    # and so on, so invalidating `users` left a stale value.
    (TypeError, r'tags=\["users"\]', lambda mk: mk.cache().put("a", 1, tags="users")),
    (TypeError, r'tags=\["users"\]', lambda mk: mk.cache().cached(key="a", tags="users")),
    (TypeError, r'keys=\["abc"\]', lambda mk: mk.cache().get_many("abc")),
    (TypeError, r'keys=\["abc"\]', lambda mk: mk.cache().delete_many("abc")),
    (TypeError, r'payloads=\["abc"\]', lambda mk: mk.queue("q").send_many("abc")),
    (TypeError, r'ids=\["12"\]', lambda mk: mk.queue("q").dead.redrive("12")),
    # Regression: an invalid key made the node close the connection, which failed all other pending requests.
    (TypeError, "`key` is", lambda mk: mk.queue("q").send(1, key=4711)),
    *(
        (ValueError, "`key` is", partial(lambda key, mk: mk.ask("queue.push", key=key), key))
        for key in ("", "ü", "a\n", "x" * 129)
    ),
    *(
        (error, "concurrency", partial(lambda count, mk: mk.queue("q").consume(concurrency=count), count))
        for count, error in ((1.5, TypeError), (0, ValueError), (10**9, ValueError))
    ),
    (ValueError, "concurrency", lambda mk: mk.queue("q").worker(concurrency=0)),
    *(
        (TypeError, "must be a string", call)
        for call in (
            lambda mk: mk.lock(1),
            lambda mk: mk.queue(1),
            lambda mk: mk.cache().get(1),
            lambda mk: mk.cache().delete(1),
            lambda mk: mk.cache().invalidate(1),
        )
    ),
    # Regression: an invalid key template failed only at the first call, possibly in production.
    *(
        (ValueError, r"available: \{number\}, ", partial(lambda key, mk: mk.cache().cached(key=key)(load), key))
        for key in ("{numbr}", "{}", "{0}")
    ),
]


@pytest.mark.long
@pytest.mark.parametrize("library", [mufakat, mufakat.sync], ids=["asyncio", "sync"])
@pytest.mark.parametrize(("error", "pattern", "call"), WRONG, ids=[pattern for _, pattern, _ in WRONG])
async def test_invalid_argument_raises_a_helpful_error(library, error, pattern, call, nowhere):
    mk = library.connect(nowhere, timeout=0.1)
    with pytest.raises(error, match=pattern):
        made = call(mk)
        if isawaitable(made):
            await made
    closing = mk.close()
    if closing is not None:
        await closing


async def test_key_template_supports_format_specs_and_conversions(other):
    cache = other.cache()

    await cache.cached(key="formatted-{number:03}-{short!r}-{{}}")(load)(7, True)

    assert await cache.get("formatted-007-True-{}") == 7


@pytest.mark.parametrize(
    ("address", "error"),
    [
        *((each, ValueError) for each in ("http://a:8000/api", "http://a:8000;http://b:8000", "a:8000;b:8000")),
        *((each, ValueError) for each in ("http://a:8000 http://b:8000", "a b", "http://a:99999", "a:abc", "a:0")),
        *((each, ValueError) for each in ("ftp://a", "http://a?b", "", [])),
        *((each, TypeError) for each in (None, 8000, [None])),
    ],
)
def test_invalid_address_is_rejected_immediately(address, error):
    """Regression: the mistake showed only after ten seconds, as an unreachable node."""
    with pytest.raises(error, match="http://localhost:8000"):
        mufakat.connect(address)


@pytest.mark.parametrize(
    ("given", "used"),
    [
        ("a:8000/, http://[::1]:8000,", ["http://a:8000", "http://[::1]:8000"]),
        (("a:8000", "https://b"), ["http://a:8000", "https://b"]),
        ("a", ["http://a"]),
    ],
)
def test_addresses_are_accepted_in_several_formats(given, used):
    assert mufakat.connect(given)._addresses == used


def test_invalid_ca_file_is_rejected_immediately(tmp_path, monkeypatch, nowhere):
    """Otherwise the first call would misleadingly report that no node is reachable."""
    empty = tmp_path / "empty.pem"
    empty.touch()

    with pytest.raises(ValueError, match=r"`ca` is set to .*empty.pem, .*no certificate found"):
        mufakat.connect(nowhere, ca=empty)
    monkeypatch.setenv("MUFAKAT_TLS_CA", "/no/such")
    with pytest.raises(ValueError, match=r"MUFAKAT_TLS_CA is set to /no/such, .*No such file"):
        mufakat.sync.connect(nowhere)
