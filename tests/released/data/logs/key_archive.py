"""A script for the archive of idempotency keys, which all groups have from log version 9 on."""

from collections.abc import Iterator

from tests.released.data.logs.workload import SNAPSHOT, Request, Step, Workload, request

#: Chosen and automatic keys, each without and with the name of a limited token.
PREFIXES = ("", "~auto.", "team\1", "team\1~auto.")
KEYS = 24


def archived_keys(workload: Workload) -> Iterator[Step]:
    """Repeats random requests just before and after each kind of key expires, and then with a full archive."""
    yield request("set_limits", limits=[("idempotency_keys_max", 1)])
    sent: list[Request] = []
    for number in range(KEYS):
        sent.append(workload.next()._replace(key=f"{PREFIXES[number % len(PREFIXES)]}{number}"))
        yield sent[-1]
    yield from (SNAPSHOT, request("set_limits", limits=())._replace(key=sent[0].key))
    for pause_ms in (119_999, 1, 479_999, 1):
        yield from (pause_ms, *_retries(workload, sent))
    used_bytes = workload.machine.idempotency.archive.bytes
    yield request("set_limits", limits=[("idempotency_archive_bytes_max", used_bytes // 3)])
    yield from (workload.next()._replace(key="last"), *_retries(workload, sent), SNAPSHOT, 601_000, 0)


def _retries(workload: Workload, sent: list[Request]) -> Iterator[Request]:
    return (workload.retry(each)._replace(key=each.key) for each in sent)
