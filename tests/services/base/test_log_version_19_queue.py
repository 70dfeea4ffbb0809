"""Tests that queue entries and snapshots of log version 19 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, Enqueue, Nack, Reject
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_19_queue.msgpack")
TWO_WEEKS_MS = 14 * 86_400_000
QUEUES = ("old", "chosen", "unset")

COMMANDS = (
    RaiseVersion(18),
    SetLimits((("dead_bytes_max", 128 << 20),)),
    Configure("old", dead_ttl_ms=TWO_WEEKS_MS, retry_ms=0),
    RaiseVersion(19),
    Configure("chosen", max_dead=100_000, dead_ttl_ms=TWO_WEEKS_MS, retry_ms=0),
    Configure("unset", max_bytes=1, max_dead=0, dead_ttl_ms=1, retry_ms=9),
    Configure("unset", unset=("max_bytes", "max_dead", "dead_ttl_ms", "retry_ms")),
    *(Enqueue(name, b"1") for name in QUEUES * 2),
    *(Dequeue(name, 2) for name in QUEUES),
    *(Reject(message_id) for message_id in (1, 2, 3)),
    *(Nack(message_id, backs_off=True) for message_id in (4, 5, 6)),
    *(Dequeue(name) for name in QUEUES),
    *(Nack(message_id, backs_off=True) for message_id in (4, 5, 6)),
)


def test_chosen_settings_and_the_default_backoff_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks
    log = log.restored()
    queues = log.machine.inner.store.queues

    delayed = [len(queues[name].delayed) for name in QUEUES]
    log.advance(TWO_WEEKS_MS)

    assert (delayed, [len(queues[name].dead) for name in QUEUES]) == ([1, 0, 1], [1, 0, 1])
    assert not log.machine.limits.is_set("dead_bytes_max")


if __name__ == "__main__":
    log = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([log, [*replayed("queue", log).machine.snapshot()]]))
