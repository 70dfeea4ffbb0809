"""Uses a lock, a queue and the cache of the node in the first argument. Runs with an installed library."""

import sys
from uuid import uuid4

import mufakat.sync


def main(address: str) -> None:
    name = f"release-{uuid4()}"
    with mufakat.sync.connect(address) as client:
        with client.lock(name) as lock:
            assert lock.token > 0
        with client.locks(f"{name}-a", f"{name}-b") as held:
            assert held.safe()

        queue = client.queue(name)
        queue.send("hello")
        # This schedule needs the node's time zone data and its parser for cron expressions.
        queue.schedule(name, payload="never", cron="0 8 29 2 *", zone="Asia/Jakarta")
        queue.schedule("often", payload="tick", every=1)
        for payload in ("hello", "tick"):
            message = queue.take(wait=30)
            assert message is not None and message.payload == payload, message
            message.ack()
        assert queue.unschedule("often")

        client.cache().put(name, {"name": "Arya"})
        assert client.cache().get(name) == {"name": "Arya"}


if __name__ == "__main__":
    main(sys.argv[1])
