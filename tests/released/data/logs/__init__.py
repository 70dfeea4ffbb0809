"""Logs recorded with the state machines of a release, including some snapshots and the result of each entry.

    RELEASE-GROUP.msgpack.xz   the recordings (`recording` defines the format)
    lock.py queue.py cache.py  the workloads that generated the logs
    redis_commits.py           the part of the cache workload that uses the features for Redis clients
    GROUP_version_9.py         the parts of the workloads that log version 9 added
    versions_10_to_14.py       scripts for the rules of these log versions
    versions_15_and_16.py      the same for these versions
    versions_17_and_18.py      the same for these versions
    versions_19_to_22.py       the same for these versions, with the queue's cases in queue_versions_19_to_22.py
    key_archive.py             a script for the idempotency keys of all groups
    record.py                  applies the workloads with the code of a release
    test_logs.py               applies the recorded logs with the current code

Each release adds its own files. Extend the workloads with its new commands and fields, add the release to
`tests.released.RELEASES`, and run this command in the repository root::

    python -m tests.released.data.logs.record RELEASE CHECKOUT

Never replace a recording. If the current code gives a different result, the current code is wrong.
"""
