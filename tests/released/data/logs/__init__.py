"""Logs recorded by the state machines of a release, with the result of each entry and some snapshots.

    RELEASE-GROUP.msgpack.xz   the recordings (`recording` has the format)
    lock.py queue.py cache.py  the workloads that generated the logs
    record.py                  applies the workloads with the code of a release
    test_logs.py               applies the recorded logs with today's code

Each release adds its files. Extend the workloads with its new commands and fields, add it to `RELEASES` in
`test_logs.py`, and run this in the root of the repository::

    python -m tests.released.data.logs.record RELEASE CHECKOUT

A recording is never replaced: if today's code gives another result, today's code is wrong.
"""
