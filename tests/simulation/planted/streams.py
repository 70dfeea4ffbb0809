"""Planted bugs in the client stream (WebSocket): undelivered responses, and requests of disconnected clients."""

from tests.simulation.planted import Planted

_STREAM = "services.http.stream.stream:Stream"
_OUTBOX = "services.http.stream.outbox:Outbox"

PLANTED = [
    Planted(
        "unwritten_answers_count_as_told",
        "a delivery stays out that was made to a stream which had closed",
        "queue",
        (
            (f"{_OUTBOX}.drop", "if undo is not None:", "if False:"),
            (f"{_OUTBOX}._write_one", "if not is_delivered:", "if False:"),
        ),
    ),
    Planted(
        "end_of_a_stream_ends_with_its_connection",
        "what a closed stream leaves behind is not taken back",
        "queue",
        (
            (
                f"{_STREAM}.run",
                'await asyncio.shield(self.context.background.start("end a stream", self._end()))',
                "await self._end()",
            ),
        ),
    ),
    Planted(
        "streams_close_before_the_nodes_stop",
        "a node that stops answers nobody who waits on a stream",
        "queue",
        (
            (
                "services.app:create_app",
                "    app.on_shutdown.append(_stop_nodes)\n",
                "    app.on_shutdown.append(_leave_streams)\n    app.on_shutdown.append(_stop_nodes)\n",
            ),
        ),
    ),
]
