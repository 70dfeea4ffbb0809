"""Jobs for child processes, which import them from here. Each also works in a thread."""

import asyncio
import ctypes
import logging
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from functools import cache
from pathlib import Path

import mufakat
import mufakat.sync

LOCAL = threading.local()
LEAKED = []


class Panic(BaseException):
    pass


class Picky(Exception):
    """`pickle` cannot create this again."""

    def __init__(self, code, text):
        super().__init__(f"{code} {text}")


class Prefixed(Exception):
    """`pickle` creates this with another text."""

    def __init__(self, text):
        super().__init__(f"remote: {text}")


class PickyReject(mufakat.Reject):
    def __init__(self, code, text):
        super().__init__(f"{code} {text}")


class PickyHold(mufakat.Hold):
    def __init__(self):
        super().__init__(0.01, "queue")


def with_a_lock():
    error = OSError("locked")
    error.lock = threading.Lock()
    return error


ERRORS = {
    "plain": lambda: KeyError("page"),
    "picky": lambda: Picky(7, "broken: twice"),
    "prefixed": lambda: Prefixed("broken"),
    "unpicklable": with_a_lock,
    "panic": lambda: Panic("out of bounds"),
    "exit": lambda: SystemExit(2),
    "clean exit": SystemExit,
    "Ctrl-C": KeyboardInterrupt,
    "cancelled": asyncio.CancelledError,
    "reject": lambda: mufakat.Reject("no"),
    "picky reject": lambda: PickyReject(7, "no"),
    "snooze": lambda: mufakat.Snooze(3_600),
    "picky hold": PickyHold,
    "group": lambda: ExceptionGroup("tasks", [PickyReject(7, "no"), PickyHold()]),
    "cancelled batch": lambda: mufakat.Refused("The batch was cancelled.", reason="batch_cancelled"),
}


def fail(name):
    if name == "returns":
        return mufakat.Reject("no")
    if name == "forgets await":
        mufakat.current_message().reject()
        return None
    raise ERRORS[name]()


@dataclass
class Order:
    day: date
    data: bytes


def describe(order: Order):
    message = mufakat.sync.current_message()
    fields = ("id", "queue", "group", "delivery", "headers", "is_last_attempt", "lost", "has_ended", "sent_at")
    return {"order": order, "day": order.day.weekday(), **{name: getattr(message, name) for name in fields}}


def thread_of(_):
    return threading.get_ident()


@cache
def client_of(address):
    return mufakat.sync.connect(address)


def act(job):
    """Does what `job["does"]` names, and returns the process id."""
    message = mufakat.sync.current_message()
    match job["does"]:
        case "crash":
            # A fork must not hide the crash.
            if not os.fork():
                time.sleep(600)
            ctypes.string_at(0)
        case "quit":
            os._exit(3)
        case "hang":
            hang(Path(job["file"]))
        case "linger":
            # This thread delays the exit of the child.
            threading.Thread(target=time.sleep, args=(600,), daemon=False).start()
        case "leak":
            LEAKED.append(os.urandom(1 << 20) * 100)
        case "progress":
            message.progress({"page": 3})
            while not Path(job["file"]).exists():
                time.sleep(0.01)
        case "ack":
            then = [client_of(job["address"]).queue(job["next"]).draft(Order(date(2027, 1, 1), b"\xff"))]
            assert message.ack(result="early", then=then) and message.has_ended and not message.nack()
        case "fan out":
            client = client_of(job["address"])
            with client.batch() as batch:
                batch.send_many(client.queue(job["next"]), [1, 2])
            assert message.delivery > 1, "the first attempt fails"
        case "log":
            log(logging.getLogger("shop"))
        case "local":
            return LOCAL.note
        case "large":
            return job["text"][::-1]
        case "signals":
            for number in (signal.SIGTERM, signal.SIGINT):
                signal.raise_signal(number)
            with subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE) as other:
                other.terminate()
                return other.wait()
    return os.getpid()


def log(logger):
    logger.debug("hidden")
    logger.info("%d pages", 3, extra={"lock": threading.Lock(), "tenant": "acme"})
    logger.info("%(password)s on %(day)r", {"password": "secret", "day": date(2027, 1, 1)})
    logger.info("%d euros", Decimal(7))
    logger.info("breaks the filter")
    logger.info({"event": "structured"})
    logger.error("failed", exc_info=KeyError("page"))


def hang(file):
    """Starts two subprocesses, records all three ids, and then holds the GIL for ever."""
    others = [subprocess.Popen(["sleep", "600"], start_new_session=each) for each in (False, True)]
    file.with_suffix(".new").write_text(" ".join(map(str, [os.getpid(), *(each.pid for each in others)])))
    file.with_suffix(".new").rename(file)
    while True:
        ctypes.PyDLL(None).sleep(600)


async def in_task(number):
    await asyncio.sleep(0)
    await mufakat.current_message().ack(result=[number, os.getpid()])


async def leaves_a_task(job):
    async def later():
        await asyncio.sleep(0.01)
        if job["does"] == "exit":
            sys.exit(7)
        Path(job["file"]).touch()  # noqa: ASYNC240  # no other job shares this loop

    LEAKED.append(asyncio.create_task(later()))
    await asyncio.sleep(600 if job["does"] == "exit" else 0)


class Local(mufakat.Middleware):
    @contextmanager
    def around_job(self, message):
        message.notes["note"] = f"from {os.getpid()}"
        yield

    @contextmanager
    def around_call(self, message):
        LOCAL.note = message.notes["note"]
        try:
            yield
        finally:
            del LOCAL.note
