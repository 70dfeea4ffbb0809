"""Data that releases stored, and their results. Every later version must get the same results.

    fc3f489-GROUP.history      a log of commands, and digests of the results (`histories`)
    logs/                      logs of the later releases, with the result of each entry and snapshots
    RELEASE-VARIANT.tar.xz     data directories and backups, and the answers of the release about them (`store`)

A release that changes a format or a rule adds its own files, with the commands in `logs` and `store`. A file is never
replaced.
"""
