"""Turns the outcomes of a connection's commands into replies, and records them in the metrics and the slow log."""

from time import perf_counter
from typing import Any

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.net.connection_usage import Usage
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.services.base.api.errors import from_raft, refused

from ..parts import local_redis
from ..resp.errors import Unblocked, from_api
from ..resp.replies import NO_ARRAY, RedisError, Replies
from ..session import SLOW_WORDS_MAX, Session
from ..table import COMMANDS, Arguments, Command, metric_name_of
from .flow_control import FlowControl
from .turn import Turn

log = SparseLog(get_logger("services.redis"))

ClientCommand = tuple[Command, Arguments]


class Responder:
    """Replies to all commands of one connection, except local hits."""

    __slots__ = ("_counts", "_flow", "_output", "_session", "_slow", "_turn", "_usage", "blocked_s")

    def __init__(self, session: Session, usage: Usage, flow: FlowControl, turn: Turn) -> None:
        self._session = session
        self._output = session.output
        self._usage = usage
        self._flow = flow
        self._turn = turn
        self._counts = local_redis(session.call.context).counts
        self._slow = session.slow_log
        #: When the running command began to wait for data, as `BLPOP` does. 0 if it has not waited.
        self.blocked_s = 0.0

    async def answer(self, arguments: Arguments) -> None:
        """Runs one command, and buffers its reply."""
        session = self._session
        name, queue, began = metric_name_of(arguments), session.queue, perf_counter()
        # An `AUTH` in a transaction changes the token after the other commands have run.
        session.last_command, token = name, session.call.token
        try:
            try:
                reply = await self._flow.run_within_budget(arguments)
            except Unblocked:
                reply = NO_ARRAY
        except Exception as error:
            seconds = perf_counter() - began
            self._reply_error(name, error, seconds)
        else:
            seconds = perf_counter() - began
            self._counts.replied(name, reply, seconds)
            if self.blocked_s:
                self._counts.waited(name, began + seconds - self.blocked_s)
            self.reply(reply, arguments, queue)
        if self.blocked_s:
            seconds, self.blocked_s = self.blocked_s - began, 0.0
        # An unknown command may be a mistyped `AUTH`. A client without a token must not push entries out of the log.
        if seconds >= self._slow.threshold_s and name != "unknown" and session.is_authenticated:
            words = _with_commands(arguments, queue) if queue and name == "exec" else arguments
            session.log_slow(words, seconds, token or session.call.token)

    def reply_all(self, batch: list[ClientCommand], outcomes: list[Any], began: float) -> list[ClientCommand]:
        """Buffers a reply for each outcome (result or exception). Returns the commands that must still run."""
        session, seconds = self._session, perf_counter() - began
        if session.monitors:
            session.show(batch[: len(outcomes)])
        if seconds >= self._slow.threshold_s:
            self._log_slow_batch(batch[: len(outcomes)], seconds)
        for position, outcome in enumerate(outcomes):
            command = batch[position][0]
            session.last_command = command.name
            if isinstance(outcome, Exception):
                self._reply_error(command.name, outcome, seconds)
                if session.is_ending:
                    break
            else:
                self._counts.done(command.name).observe(seconds)
                self.reply(outcome, batch[position][1])
        return [] if session.is_ending else batch[len(outcomes) :]

    def _log_slow_batch(self, batch: list[ClientCommand], seconds: float) -> None:
        """The commands of a batch share its duration. One entry per name keeps a pipeline from filling the log."""
        distinct = {command.name: (command, words) for command, words in batch}.values()
        for _, words in distinct if self._slow.threshold_us else batch:
            self._session.log_slow(words, seconds, self._session.call.token)

    def _reply_error(self, name: str, error: Exception, seconds: float) -> None:
        """Buffers the error reply to a command.

        If the outcome is unknown, closes the connection instead, because Redis clients assume that a command with
        an error reply had no effect. A blocking command that the connection has cancelled gets no reply either.
        """
        rejection = error if isinstance(error, ApiError | RedisError) else from_raft(error)
        if rejection is None:
            log.error("a command failed", repr(type(error)), command=name, exc_info=error)
            rejection = refused("internal")
        self._counts.rejected(name, rejection, seconds)
        if isinstance(rejection, RedisError):
            self.reply(rejection)
        elif rejection.reason in ("outcome_unknown", "cancelled"):
            self._session.is_ending = True
        else:
            self.reply(from_api(rejection))

    def reply(self, reply: Any, arguments: Arguments | None = None, queue: list[ClientCommand] | None = None) -> None:
        """Buffers the reply to one command. `queue` has the commands of the transaction that was open before it."""
        session, output = self._session, self._output
        # As in Redis, `CLIENT REPLY` does not drop the confirmations of subscriptions.
        is_dropped = session.dropped_replies and type(reply) is not Replies
        size = 0 if is_dropped else output.add_reply(reply, session.protocol)
        if session.dropped_replies:
            session.dropped_replies -= 1
        if output.backlog or self._flow.hold.size:
            self._flow.count_replies(has_effect=arguments is not None and _has_effect(arguments, queue))
        self._turn.commands += 1
        self._turn.reply_bytes += size
        self._usage.requests += 1


def _has_effect(arguments: Arguments, queue: list[ClientCommand] | None) -> bool:
    commands = [command for command, _ in queue] if queue else [COMMANDS[arguments[0].upper()]]
    return any(each.right != "reader" for each in commands)


def _with_commands(arguments: Arguments, queue: list[ClientCommand]) -> Arguments:
    """Adds the name and the first key of each queued command to `EXEC`, which alone would tell the reader nothing."""
    named = ([words[0], *command.keys_of(words)[:1]] for command, words in queue[:SLOW_WORDS_MAX])
    return [*arguments, *(word for words in named for word in words)]
