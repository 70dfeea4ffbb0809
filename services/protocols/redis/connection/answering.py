"""Turns the outcomes of a connection's commands into replies, and records them in the metrics and the slow log."""

from time import perf_counter
from typing import Any

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.services.base.api.errors import from_raft, refused

from ..resp.errors import Unblocked, from_api
from ..resp.replies import NO_ARRAY, RedisError, Replies
from ..session import SLOW_WORDS_MAX, Session
from ..table import Arguments, Command, metric_name_of
from .local_hits import Hits

log = SparseLog(get_logger("services.redis"))

ClientCommand = tuple[Command, Arguments]


class Answering(Hits):
    """The part of `services.protocols.redis.connection.connection.RedisConnection` that replies to all commands
    except local hits."""

    _turn_bytes: int
    #: When the running command began to wait for data, as `BLPOP` does. 0 if it has not waited.
    _blocked_s = 0.0

    async def _answer(self, session: Session, arguments: Arguments) -> None:
        name, queue, began = metric_name_of(arguments), session.queue, perf_counter()
        # An `AUTH` in a transaction changes the token after the other commands have run.
        session.last_command, token = name, session.call.token
        try:
            try:
                reply = await self._answer_within_budget(session, arguments)
            except Unblocked:
                reply = NO_ARRAY
        except Exception as error:
            seconds = perf_counter() - began
            self._reply_error(session, name, error, seconds)
        else:
            seconds = perf_counter() - began
            self._counts.replied(name, reply, seconds)
            if self._blocked_s:
                self._counts.waited(name, began + seconds - self._blocked_s)
            self._reply(session, reply)
        if self._blocked_s:
            seconds, self._blocked_s = self._blocked_s - began, 0.0
        # An unknown command may be a mistyped `AUTH`. A client without a token must not push entries out of the log.
        if seconds >= self._slow.threshold_s and name != "unknown" and session.is_authenticated:
            words = _with_commands(arguments, queue) if queue and name == "exec" else arguments
            session.log_slow(words, seconds, token or session.call.token)

    def _reply_all(
        self, session: Session, batch: list[ClientCommand], outcomes: list[Any], began: float
    ) -> list[ClientCommand]:
        """Buffers a reply for each outcome (result or exception). Returns the commands that must still run."""
        seconds = perf_counter() - began
        if self._monitors:
            session.show(batch[: len(outcomes)])
        if seconds >= self._slow.threshold_s:
            self._log_slow_batch(session, batch[: len(outcomes)], seconds)
        for position, outcome in enumerate(outcomes):
            command = batch[position][0]
            session.last_command = command.name
            if isinstance(outcome, Exception):
                self._reply_error(session, command.name, outcome, seconds)
                if session.is_ending:
                    break
            else:
                self._counts.done(command.name).observe(seconds)
                self._reply(session, outcome)
        return [] if session.is_ending else batch[len(outcomes) :]

    def _log_slow_batch(self, session: Session, batch: list[ClientCommand], seconds: float) -> None:
        """The commands of a batch share its duration. One entry per name keeps a pipeline from filling the log."""
        distinct = {command.name: (command, words) for command, words in batch}.values()
        for _, words in distinct if self._slow.threshold_us else batch:
            session.log_slow(words, seconds, session.call.token)

    def _reply_error(self, session: Session, name: str, error: Exception, seconds: float) -> None:
        """Buffers the error reply to a command.

        If the outcome is unknown, closes the connection instead, because Redis clients assume that a command with
        an error reply had no effect. A blocking command that `_end_wait` has cancelled gets no reply either.
        """
        rejection = error if isinstance(error, ApiError | RedisError) else from_raft(error)
        if rejection is None:
            log.error("a command failed", repr(type(error)), command=name, exc_info=error)
            rejection = refused("internal")
        self._counts.rejected(name, rejection, seconds)
        if isinstance(rejection, RedisError):
            self._reply(session, rejection)
        elif rejection.reason in ("outcome_unknown", "cancelled"):
            session.is_ending = True
        else:
            self._reply(session, from_api(rejection))

    def _reply(self, session: Session, reply: Any) -> None:
        # As in Redis, `CLIENT REPLY` does not drop the confirmations of subscriptions.
        size = 0 if session.dropped_replies and type(reply) is not Replies else self._buffer(reply, session.protocol)
        if session.dropped_replies:
            session.dropped_replies -= 1
        self._reserved_bytes = 0
        if self._backlog:
            self._check_overdraft(session)
        self._turn_commands += 1
        self._turn_bytes += size
        self.usage.requests += 1


def _with_commands(arguments: Arguments, queue: list[ClientCommand]) -> Arguments:
    """Adds the name and the first key of each queued command to `EXEC`, which alone would tell the reader nothing."""
    named = ([words[0], *command.keys_of(words)[:1]] for command, words in queue[:SLOW_WORDS_MAX])
    return [*arguments, *(word for words in named for word in words)]
