"""Tests `mufakat import` and `mufakat export` between a real Redis server and real nodes."""

import socket
from contextlib import closing

import pytest
import redis

from bench.transfer import FILL, digest_of, in_steps, redis_in
from mufakat_server.services.tools.launcher.redis_ports import redis_port
from mufakat_server.services.tools.transfer import target, writer
from tests.cluster.tools import ask, free_port, kill_process_of, mufakat, running_cluster, wait_raised
from tests.tiers import REDIS_7_4, needs_redis, needs_redis_7_4

pytestmark = [pytest.mark.cluster, needs_redis, pytest.mark.long]

KEYS = 3_000


class Nodes:
    def __init__(self, cluster):
        self.cluster = cluster

    def run(self, *words):
        return mufakat(self.cluster.surroundings.home, *map(str, words))

    def client(self, database=0, node="node1"):
        port = redis_port(self.cluster.surroundings.home.cluster(), self.cluster.backend.topology.node(node))
        return redis.Redis(port=port, db=database)

    def policy(self):
        return ask(self.cluster.port("node1"), "/cache/eviction")[1]["policy"]

    def set_limits(self, **limits):
        assert ask(self.cluster.port("node1"), "/admin/limits", {"group": "cache", "limits": limits})[0] == 200


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("home"), {"MUFAKAT_CACHE_VALUE_BYTES_MAX": "1048576"}) as running:
        wait_raised(running.port("node1"))
        yield running


@pytest.fixture
def nodes(cluster):
    cluster.start("node1", "node2", "node3")
    found = Nodes(cluster)
    found.set_limits(lines_max=None, bytes_max=None)
    found.client().flushall()
    assert ask(cluster.port("node1"), "/cache/set_eviction", {"policy": "copies-lru"})[0] == 200
    return found


@pytest.fixture
def source(tmp_path):
    with redis_in(tmp_path, "redis-server", free_port()) as client:
        client.url = "redis://{host}:{port}".format(**client.get_connection_kwargs())
        yield client


def test_keys_of_all_types_survive_a_leader_kill_and_the_way_back(nodes, source, tmp_path, monkeypatch):
    in_steps(source, FILL, KEYS)
    send, killed = writer.Writer._send, []

    def send_and_kill(self):
        send(self)
        if not killed and self._sent[0][0] == b"SELECT":
            killed.append(nodes.cluster.leader("cache"))
            kill_process_of(nodes.cluster, killed[0])

    monkeypatch.setattr(writer.Writer, "_send", send_and_kill)
    imported = nodes.run("import", source.url)
    (tmp_path / "new").mkdir()
    exported = nodes.run("export", tmp_path / "new" / "dump.rdb")

    assert (imported.exit_code, exported.exit_code, len(killed)) == (0, 0, 1), imported.output + exported.output
    assert "Compared 3,000 keys" in imported.output
    assert imported.output.endswith("All are equal.\n")
    with redis_in(tmp_path / "new", "redis-server", free_port()) as copy:
        assert digest_of(copy, KEYS) == digest_of(source, KEYS)


def test_commands_find_the_cache_in_the_separated_topology(source, tmp_path, monkeypatch):
    source.set("key", "value")
    with running_cluster(tmp_path / "home", topology="separated") as separated:
        nodes = Nodes(separated)
        wait_raised(separated.port("cache1"))
        imported = nodes.run("import", source.url, "--configure")
        exported = nodes.run("export", tmp_path / "out.rdb", "--node", f"http://127.0.0.1:{separated.port('queue1')}")

        assert (imported.exit_code, exported.exit_code) == (0, 0), imported.output + exported.output
        assert nodes.client(node="cache1").info()["maxmemory_policy"] == "noeviction"
        assert "out.rdb: 1 key" in exported.output

        for node in ("cache1", "cache2", "cache3"):
            kill_process_of(separated, node)
        monkeypatch.setattr("mufakat_cli.connection.TIMEOUT_SECONDS", 0.5)
        stopped = nodes.run("export", tmp_path / "out.rdb")
        assert (stopped.exit_code, "No cache node can be reached" in stopped.output) == (4, True), stopped.output


@needs_redis_7_4
def test_expiries_of_hash_fields_move_in_and_out(nodes, tmp_path):
    with redis_in(tmp_path, REDIS_7_4, free_port()) as source:
        source.hset("cart", mapping={"tea": 1, "rice": 2})
        source.hpexpireat("cart", 4_000_000_000_123, "tea")
        imported = nodes.run("import", "redis://{host}:{port}".format(**source.get_connection_kwargs()))
    assert (imported.exit_code, nodes.run("export", tmp_path / "dump.rdb").exit_code) == (0, 0), imported.output
    with redis_in(tmp_path, REDIS_7_4, free_port()) as copy:
        assert copy.hpexpiretime("cart", "tea", "rice") == [4_000_000_000_123, -1]


def test_file_is_imported_and_a_damaged_one_writes_nothing(nodes, source, tmp_path):
    in_steps(source, FILL, 200)
    source.save()
    (tmp_path / "cut.rdb").write_bytes((tmp_path / "dump.rdb").read_bytes()[:-20])

    damaged = nodes.run("import", tmp_path / "cut.rdb")
    assert (damaged.exit_code, nodes.client().dbsize()) == (1, 0)
    assert "cannot be imported" in damaged.output

    assert nodes.run("import", tmp_path / "dump.rdb").exit_code == 0
    assert nodes.client(1).hgetall("key:56") == {b"name": b"user 56", b"visits": b"56", b"plan": b"free"}


def test_data_that_does_not_fit_is_written_only_with_the_proposed_settings(nodes, source):
    source.mset({f"key:{number}": "x" * 1000 for number in range(1000)})
    source.config_set("maxmemory-policy", "allkeys-lfu")
    nodes.set_limits(bytes_max=1 << 20)

    rejected, dry = nodes.run("import", source.url), nodes.run("import", source.url, "--configure", "--dry-run")
    assert (rejected.exit_code, dry.exit_code, nodes.client().dbsize()) == (3, 0, 0)
    assert "does not fit" in rejected.output
    assert "run `mufakat cache eviction allkeys-lru`" in dry.output
    assert nodes.client().config_get("maxmemory") == {"maxmemory": str(1 << 20)}

    assert nodes.run("import", source.url, "--configure").exit_code == 0
    settings = nodes.client().config_get("maxmemory*")
    assert (settings["maxmemory"], settings["maxmemory-policy"]) == (str(64 << 20), "noeviction")
    assert nodes.client().dbsize() == 1000


def test_import_into_a_cache_full_of_copies_keeps_the_default_policy_and_all_other_data(nodes, source):
    source.mset({f"key:{number}": 1 for number in range(80)})
    nodes.set_limits(lines_max=100)
    items = [{"key": "only here", "val": 1}, *({"key": f"copy:{n}", "val": 1, "evictable": True} for n in range(99))]
    assert ask(nodes.cluster.port("node1"), "/cache/mput", {"items": items})[0] == 200

    imported = nodes.run("import", source.url)
    configured = nodes.run("import", source.url, "--configure")

    assert (imported.exit_code, configured.exit_code) == (0, 0), imported.output + configured.output
    assert imported.output.endswith("All are equal.\n") and "policy stays" not in imported.output
    assert (len(nodes.client().keys("key:*")), nodes.client().exists("only here")) == (80, 1)
    assert nodes.policy() == "copies-lru"


def test_configure_protects_the_keys_of_a_source_that_evicts_none(nodes, source):
    source.set("key", 1)
    nodes.client().config_set("maxmemory-policy", "allkeys-lru")

    assert nodes.run("import", source.url, "--configure").exit_code == 0
    assert nodes.policy() == "noeviction"


def test_second_run_copies_only_what_is_missing_and_overwrites_only_on_request(nodes, source):
    source.mset({"same": 1, "missing": 2, "other": 3, "timed": 4})
    source.expire("timed", 1000)
    nodes.client().mset({"same": 1, "other": "mine", "timed": 4, "own": 5})

    rejected = nodes.run("import", source.url)
    assert (rejected.exit_code, nodes.client().mget("missing", "other")) == (3, [None, b"mine"])
    assert 'With another value or expiry in the cluster: 2 keys ("other", "timed").' in rejected.output

    replaced = nodes.run("import", source.url, "--replace")
    assert nodes.client().mget("same", "missing", "other", "own") == [b"1", b"2", b"3", b"5"]
    assert nodes.client().pexpiretime("timed") == source.pexpiretime("timed")
    assert "Copied 3 keys" in replaced.output
    assert 'Only in the cluster, and kept: 1 key ("own").' in replaced.output


def test_data_that_cannot_be_stored_is_reported_and_skipped_only_on_request(nodes, source):
    source.mset({"small": 1, "large\x1b[0m": bytes(2 << 20)})
    source.function_load("#!lua name=mine\nredis.register_function('one', function() return 1 end)")

    rejected = nodes.run("import", source.url)
    assert (rejected.exit_code, nodes.client().dbsize()) == (3, 0)
    assert "Cannot be stored: a library of functions." in rejected.output
    assert '(MUFAKAT_CACHE_VALUE_BYTES_MAX): 1 key ("large\\u001b[0m").' in rejected.output

    skipped = nodes.run("import", source.url, "--skip-unsupported")
    assert (skipped.exit_code, nodes.client().keys(), "All are equal" in skipped.output) == (0, [b"small"], False)
    assert "Not copied: a library of functions." in skipped.output


def test_replica_without_its_primary_is_copied_only_if_that_gap_is_accepted(nodes, source):
    source.set("old", 1)
    source.replicaof("127.0.0.1", free_port())

    for options in ([], ["--dry-run"], ["--skip-unsupported", "--replace", "--configure"], ["--accept", "shard"]):
        rejected = nodes.run("import", source.url, *options)
        assert (rejected.exit_code, nodes.client().dbsize()) == (3, 0)
        assert "Warning: The source is a replica without contact" in rejected.output
        assert "add --accept stale-replica" in rejected.stderr

    result = nodes.run("import", source.url, "--accept", "stale-replica")

    assert (result.exit_code, nodes.client().keys(), "All are equal" in result.output) == (0, [b"old"], False)
    assert "Warning: The source is a replica without contact" in result.output.partition("Copied 1 key")[2]
    assert "It was not compared with its primary" in result.output.partition("Copied 1 key")[2]


def test_gap_that_appears_during_the_copy_fails_the_import(nodes, source, monkeypatch):
    source.set("old", 1)
    finish = writer.Writer.finish
    monkeypatch.setattr(
        writer.Writer, "finish", lambda self: (finish(self), source.replicaof("127.0.0.1", free_port()))
    )

    result = nodes.run("import", source.url)

    assert (result.exit_code, "The keys were copied. Data may be missing." in result.stderr) == (1, True)


def test_json_that_changes_its_type_is_reported_on_both_ways(nodes, tmp_path):
    ask(nodes.cluster.port("node1"), "/cache/put", {"key": "enabled", "value": False})

    exported = nodes.run("export", tmp_path / "dump.rdb", "--stream-encoding", "new")
    nodes.client().flushall()
    rejected = nodes.run("import", tmp_path / "dump.rdb")
    imported = nodes.run("import", tmp_path / "dump.rdb", "--accept", "lost-types")

    assert (exported.exit_code, rejected.exit_code, imported.exit_code) == (0, 3, 0)
    assert '1 key ("enabled")' in exported.output
    assert "dropped the JSON type or the tags of 1 key" in imported.output
    assert "All are equal" not in imported.output


def test_comparison_finds_a_write_during_the_copy(nodes, source, monkeypatch):
    source.mset({"a": 1, "b": 2})
    finish = writer.Writer.finish
    monkeypatch.setattr(writer.Writer, "finish", lambda self: (finish(self), source.mset({"b": 3, "c": 4})))

    result = nodes.run("import", source.url)

    assert result.exit_code == 1
    assert 'Missing in the cluster: 1 key ("c").' in result.output
    assert 'With another value or expiry in the cluster: 1 key ("b").' in result.output


def test_export_has_the_keys_of_other_protocols_and_does_not_count_as_a_backup(nodes, tmp_path):
    ask(nodes.cluster.port("node1"), "/cache/put", {"key": "user", "value": {"name": "Arya"}, "ttl": 1000})

    assert nodes.run("export", tmp_path / "dump.rdb").exit_code == 0

    with redis_in(tmp_path, "redis-server", free_port()) as copy:
        assert copy.get("user") == nodes.client().get("user")
        assert 900 < copy.ttl("user") <= 1000
    logs = [record for node in ("node1", "node2", "node3") for record in nodes.cluster.log_records(node)]
    assert not [record for record in logs if "backup taken" in record.values()]


def test_export_explains_that_it_cannot_create_its_files(nodes, tmp_path, monkeypatch):
    # The name of the temporary file is too long, so even its removal fails, as on a read-only file system.
    too_long = nodes.run("export", tmp_path / ("x" * 250))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    no_folder = nodes.run("export", tmp_path / "dump.rdb")

    assert (too_long.exit_code, "No backup was written" in too_long.output) == (1, True), too_long.output
    assert (no_folder.exit_code, "Set TMPDIR" in no_folder.output) == (1, True), no_folder.output
    assert not list(tmp_path.iterdir())


def test_errors_of_the_source_name_the_remedy_and_no_password(nodes, source, monkeypatch):
    source.config_set("requirepass", "se/cret")
    address = source.url.removeprefix("redis://")
    with closing(socket.create_server(("127.0.0.1", 0))) as silent:
        monkeypatch.setattr("mufakat_server.services.tools.transfer.link.CONNECT_SECONDS", 0.2)
        for text, expected in (
            (source.url, "REDISCLI_AUTH"),
            (f"redis://:cret@{address}", "WRONGPASS"),
            (f"redis://:cret@{address}?ssl=true", "use rediss://"),
            (f"redis://:se/cret@{address}", "Percent-encode"),
            (f"redis://:cret@127.0.0.1:{free_port()}", "connection refused"),
            (f"redis://127.0.0.1:{silent.getsockname()[1]}", "did not respond"),
            (f"redis://127.0.0.1:{nodes.cluster.port('node1')}", "cannot be read"),
            (f"redis://127.0.0.1:{nodes.client().get_connection_kwargs()['port']}", "is a Mufakat node"),
            ("localhost:6379", "There is no such file"),
        ):
            result = nodes.run("import", text)
            assert (result.exit_code != 0, expected in result.output, "cret" in result.output) == (True, True, False)
    assert nodes.run("import", f"redis://:se%2Fcret@{address}").exit_code == 0


def test_import_gives_up_if_no_node_accepts_commands(nodes, source, monkeypatch):
    monkeypatch.setattr(writer, "FIRST_CONTACT_SECONDS", 0)
    monkeypatch.setattr(target.Target, "redis_endpoints", lambda _: [target.Endpoint("127.0.0.1", free_port())])

    result = nodes.run("import", source.url)

    assert (result.exit_code, "No cache node accepts" in result.output) == (4, True)
