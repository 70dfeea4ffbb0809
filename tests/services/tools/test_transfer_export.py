"""Tests that `mufakat export` names the keys that its file cannot hold exactly, without a cluster."""

import json
from types import SimpleNamespace

import pytest

from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.protocols.redis.rdb.files import Record
from mufakat_server.services.protocols.redis.rdb.values import ZERO_ID, Hash, Stream
from mufakat_server.services.protocols.redis.resp.values import to_json
from mufakat_server.services.tools.transfer.exporting import export_keys
from mufakat_server.services.tools.transfer.sources import FileSource
from tests.services.cache.tools import cache
from tests.services.protocols.redis.rdb.random_values import stream_id
from tests.services.protocols.redis.rdb.samples import LATER_MS, real_server
from tests.services.tools.cache_snapshots import TAKEN_MS, snapshot_of
from tests.tiers import needs_redis


@pytest.fixture
def export(tmp_path, capsys):
    def run(snapshot, server="redis", stream_encoding=None):
        file = tmp_path / "dump.rdb"
        export_keys(SimpleNamespace(snapshot=lambda: snapshot), file, server, stream_encoding)
        source = FileSource(file)
        records = [*source.records()]
        output = capsys.readouterr().out
        return SimpleNamespace(output=output, data=file.read_bytes(), records=records, gaps=source.gaps)

    return run


def holding(**values):
    """Returns a snapshot with collections."""
    lines = {key: SimpleNamespace(key=key.encode(), value=value, tags=()) for key, value in values.items()}
    return SimpleNamespace(lines=lines, taken_ms=TAKEN_MS, record=lambda line: Record(0, line.key, line.value))


def stream_with(*fields):
    return Stream({stream_id(1, 0): fields}, stream_id(1, 0), ZERO_ID, 1)


@pytest.mark.parametrize(
    "stored",
    [
        *(b"false", b"null", b"1.5", b"[1,2]", b'{"name":"Ani"}', b'"40115"', b"%d" % 2**63, b'"\\ud800"'),
        *(b'{"$bytes":"aGk="}', b'{"$bytes": "/w=="}', b"-7", b'"false"', b'"007"', b'""', b'"Zo\\u00eb"'),
    ],
)
def test_value_is_reported_exactly_if_an_import_would_change_its_json(export, tmp_path, stored):
    log = cache()
    log.apply(Put("key", stored, "node1"))

    result = export(snapshot_of(log, tmp_path))

    changes = json.loads(to_json(result.records[0].value)) != json.loads(stored)
    assert ('clients: 1 key ("key")' in result.output, "`mufakat restore`" in result.output) == (changes, changes)
    assert len(result.gaps) == changes


def test_lost_tags_are_reported(export, tmp_path):
    log = cache()
    log.apply(Put("tagged", b"1", "node1", tags=("users",)))
    log.apply(Put("plain", b"1", "node1"))

    result = export(snapshot_of(log, tmp_path))

    assert 'lacks those of some keys: 1 key ("tagged")' in result.output
    assert "the tags of 1 key" in result.gaps[0].text


@needs_redis
def test_redis_loads_a_file_that_records_a_loss(export, tmp_path):
    log = cache()
    log.apply(Put("enabled", b"false", "node1"))

    assert export(snapshot_of(log, tmp_path)).gaps
    with real_server("redis-server", tmp_path) as client:
        assert client.get("enabled") == b"false"


def test_file_for_an_old_redis_omits_the_expiry_of_fields_and_the_expired_fields(export):
    fields = {b"due": b"1", b"later": b"2"}
    snapshot = holding(cart=Hash(fields, {b"due": TAKEN_MS, b"later": LATER_MS}), gone=Hash({b"a": b""}, {b"a": 1}))

    old, new = export(snapshot, "old-redis"), export(snapshot)

    assert (old.data[:9], old.records) == (b"REDIS0009", [Record(0, b"cart", Hash({b"later": b"2"}))])
    assert 'omits their expiry: 1 key ("cart")' in old.output
    assert (new.records[0].value.deadlines_ms, "Warning" in new.output) == ({b"later": LATER_MS}, False)


@pytest.mark.parametrize(
    ("server", "encoding", "back_length", "remedy"),
    [
        ("redis", None, b"\x00\xff\xff", "new"),
        ("redis", "new", b"\x7f\xff", "old"),
        ("valkey", None, b"\x7f\xff", "old"),
        ("valkey", "old", b"\x00\xff\xff", "new"),
    ],
)
def test_stream_that_crashes_some_servers_is_named_with_the_remedy(export, server, encoding, back_length, remedy):
    snapshot = holding(events=stream_with(b"body", b"y" * 16_378), safe=stream_with(b"x" * 16_377, b"x" * 16_379))

    result = export(snapshot, server, encoding)

    assert b"y" + back_length in result.data
    assert 'crash on some streams of this file: 1 key ("events")' in result.output
    assert f"`--stream-encoding {remedy}`" in result.output


def test_field_names_and_larger_values_can_crash_a_server_too(export):
    snapshot = holding(name=stream_with(b"y" * 16_378, b""), large=stream_with(b"body", b"y" * 2_097_146))

    assert '2 keys ("name", "large")' in export(snapshot).output
