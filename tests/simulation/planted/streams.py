"""Planted bugs in the client stream (WebSocket): undelivered responses, and requests of disconnected clients."""

from tests.simulation.planted import Bug

_STREAM = "services.protocols.http.stream.stream:Stream"
_OUTBOX = "services.protocols.http.stream.outbox:Outbox"

BUGS = (
    Bug(
        "unwritten_answers_count_as_told",
        f"{_OUTBOX}.drop",
        "if undo is not None:",
        "if False:",
        group="queue",
        symptom="a delivery stays out that was made to a stream which had closed",
        also=((f"{_OUTBOX}._write_one", "if not is_delivered:", "if False:"),),
    ),
    Bug(
        "end_of_a_stream_ends_with_its_connection",
        f"{_STREAM}.run",
        'await shield(self.context.background.start("end a stream", self._end()))',
        "await self._end()",
        group="queue",
        symptom="what a closed stream leaves behind is not taken back",
    ),
    Bug(
        "streams_close_before_the_nodes_stop",
        "services.app:create_app",
        "    app.on_shutdown.append(_stop_replicas)\n",
        "    app.on_shutdown.append(_leave_streams)\n    app.on_shutdown.append(_stop_replicas)\n",
        group="queue",
        symptom="a node that stops answers nobody who waits on a stream",
    ),
)
