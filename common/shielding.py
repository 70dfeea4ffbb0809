"""Protects a shared future or a task from the cancellation of one of its waiters."""

import asyncio


def shield[Result](inner: asyncio.Future[Result]) -> asyncio.Future[Result]:
    """Returns a future with the outcome of `inner`. Cancelling it does not affect `inner`.

    Use this function instead of `asyncio.shield`. That one logs a traceback if `inner` fails after
    the waiter has left, even if the owner of `inner` handles the exception.
    """
    if inner.done():
        return inner
    outer: asyncio.Future[Result] = inner.get_loop().create_future()

    def pass_on(_: object) -> None:
        if inner.cancelled():
            outer.cancel()
            return
        error = inner.exception()
        if outer.done():
            return
        if error is None:
            outer.set_result(inner.result())
        else:
            outer.set_exception(error)

    inner.add_done_callback(pass_on)
    # A long-lived future must not collect the callbacks of waiters that have left.
    outer.add_done_callback(lambda _: inner.remove_done_callback(pass_on))
    return outer
