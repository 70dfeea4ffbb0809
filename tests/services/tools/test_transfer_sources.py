"""Tests how `mufakat import` reads its sources and compares their keys, without a cluster."""

import gzip
import lzma
import subprocess
from io import BytesIO
from types import SimpleNamespace

import pytest

from bench.transfer import redis_in
from mufakat_server.services.cache.databases import name_in
from mufakat_server.services.protocols.redis.rdb.files import Record, write_file
from mufakat_server.services.tools.launcher.errors import ClusterError, UsageError
from mufakat_server.services.tools.transfer import survey
from mufakat_server.services.tools.transfer.sources import Certificates, open_source
from tests.cluster.tools import free_port
from tests.tiers import needs_redis
from tests.tls import Authority

RECORDS = [Record(0, b"key", b"value")]


def read(source, *files):
    return list(open_source(str(source), Certificates(*files)).records())


@pytest.fixture
def server(tmp_path):
    with redis_in(tmp_path, "redis-server", free_port()) as client:
        client.address = "{host}:{port}".format(**client.get_connection_kwargs())
        client.set("key", "value")
        yield client


@needs_redis
def test_parts_of_an_append_only_file_and_other_formats_are_rejected(server, tmp_path):
    server.save()
    (tmp_path / "dump.rdb.xz").write_bytes(lzma.compress((tmp_path / "dump.rdb").read_bytes()))
    # Redis marks the base file with this property. The checksum 0 is always accepted.
    base = b"REDIS0010\xfa\x08aof-base\xc0\x01\xff" + bytes(8)
    (tmp_path / "appendonly.aof.1.base.rdb").write_bytes(base)

    assert read(tmp_path / "dump.rdb") == RECORDS
    with pytest.raises(ClusterError, match=r"lacks the later writes.*import the URL"):
        read(tmp_path / "appendonly.aof.1.base.rdb")
    with pytest.raises(ClusterError, match=r"not an RDB file.*unpack it"):
        read(tmp_path / "dump.rdb.xz")
    with pytest.raises(UsageError, match="not a regular file"):
        read(tmp_path)


@needs_redis
def test_dump_that_redis_cli_has_piped_is_read_with_and_without_gzip(server, tmp_path):
    server.config_set("repl-diskless-sync-delay", 0)
    command = "redis-cli", "-u", f"redis://{server.address}", "--rdb", "-"
    data = subprocess.run(command, capture_output=True, check=True, timeout=60).stdout
    (tmp_path / "piped").write_bytes(data)
    (tmp_path / "packed").write_bytes(gzip.compress(data))

    assert read(tmp_path / "piped") == read(tmp_path / "packed") == RECORDS


@needs_redis
def test_compressed_strings_are_read_from_a_server_and_its_file(server, tmp_path):
    server.set("key", "a" * 100)
    server.save()

    assert read(f"redis://{server.address}") == read(tmp_path / "dump.rdb") == [Record(0, b"key", b"a" * 100)]


def test_damaged_gzip_file_is_rejected(tmp_path):
    write_file(plain := BytesIO(), RECORDS)
    data, file = gzip.compress(plain.getvalue()), tmp_path / "dump.rdb.gz"
    cut = [data[:size] for size in range(2, len(data))]

    for damaged in (*cut, data[:10] + b"\xff" + data[11:], data[:-8] + bytes(8), data + b"more"):
        file.write_bytes(damaged)
        with pytest.raises(ClusterError, match="gzip data is damaged"):
            read(file)


@needs_redis
def test_error_names_acl_rules_that_are_sufficient(server):
    server.execute_command("ACL", "SETUSER", "mover", "on", "nopass", "+@read")
    url = f"redis://mover:@{server.address}"
    with pytest.raises(ClusterError, match="NOPERM") as caught:
        read(url)

    server.execute_command("ACL", "SETUSER", "mover", *str(caught.value).partition("ACL rules: ")[2].split())

    assert read(url) == RECORDS


@needs_redis
def test_server_that_requires_a_client_certificate(server, tmp_path):
    authority, port = Authority(tmp_path), free_port()
    own, client = authority.issue("127.0.0.1"), authority.issue("mover", file="client")
    files = "tls-cert-file", own.cert, "tls-key-file", own.key, "tls-ca-cert-file", own.ca
    server.execute_command("CONFIG", "SET", *files, "tls-port", port)
    url = f"rediss://127.0.0.1:{port}"

    assert read(url, client.ca, client.cert, client.key) == RECORDS
    with pytest.raises(ClusterError, match="--source-cert"):
        read(url, client.ca)
    with pytest.raises(UsageError, match="--source-key"):
        read(url, client.ca, client.cert)


def test_expiries_within_the_tolerance_are_equal_when_the_key_is_almost_due(monkeypatch):
    monkeypatch.setattr(survey, "wall_us", lambda: 0)
    wanted, stored = (Record(0, b"key", b"1", survey.EXPIRY_TOLERANCE_MS + late_ms) for late_ms in (1, -1))
    snapshot = SimpleNamespace(lines={name_in(0, b"key"): stored}, record=lambda line: line)
    found = survey.Survey()

    survey._add(found, wanted, 1, snapshot)

    assert (found.keys.total(), found.missing, found.different) == (1, set(), set())
