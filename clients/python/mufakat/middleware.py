"""The hook for tracing, metrics and error reports. `_client/hooks.py` runs it."""

from contextlib import AbstractContextManager, nullcontext
from typing import Any

from ._client.hooks import Send as Send
from .messages import Message


class Middleware:
    """Wraps each send and each job of a client. Override any methods, and pass an instance to `connect`::

        class Tenant(mufakat.Middleware):
            @contextmanager
            def around_send(self, send):
                send.headers["tenant"] = tenant.get()
                yield

    The same class serves both clients, and all kinds of workers. `around_send` and `around_job` may run in the
    client's event loop, so they must not block. They share their context variables with the sender or the job, but
    not with a child process. The first middleware of the list is the outermost.

    A middleware only observes. If it raises an error, that error is logged, and the send or the job continues. It
    cannot suppress an error either.
    """

    def around_send(self, send: Send, /) -> AbstractContextManager[object]:
        """Returns a context manager that encloses one request with its retries, and sees its error.

        The requests are those of `send`, `send_all`, `Message.ack(then=...)` and each batch of `send_many`. If such
        an `ack` returns False, the context manager sees `Refused`. A `Batch` has one request for its final jobs, and
        its members share requests. Such a request has the context variables of one of the block's sends.
        """
        return nullcontext()

    def around_job(self, message: Message[Any], /) -> AbstractContextManager[object]:
        """Returns a context manager that encloses one attempt of a job, and sees its exception.

        At its exit, `message.outcome` says what happens to the message.
        """
        return nullcontext()

    def around_call(self, message: Message[Any], /) -> AbstractContextManager[object]:
        """Returns a context manager that encloses the worker function in its own task, thread or child process.

        Use it for thread-local state, such as a database connection. It runs inside `around_job`, which can pass
        values to it in `message.notes`. Each child process gets a copy of this object, made with `pickle`.
        """
        return nullcontext()
