"""Data written by earlier releases, with the expected results. Every later version must get the same results.

    fc3f489-GROUP.history      a log of commands with digests of the results (`histories`)
    logs/                      logs of the later releases, with snapshots and the result of each entry
    RELEASE-VARIANT.tar.xz     data directories, backups, and the release's API responses for this data (`store`)

A release that changes a format or a rule adds its own files; `logs` and `store` describe the commands. Never
replace an existing file.
"""
