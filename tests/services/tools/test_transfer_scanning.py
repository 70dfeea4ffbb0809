"""Tests that `mufakat import` reads all data of an unusual server, or warns that it could not."""

from contextlib import ExitStack

import pytest
from redis import Redis, RedisError

from bench.systems.programs import running
from mufakat_server.services.protocols.redis.rdb.files import Record, Skipped
from mufakat_server.services.protocols.redis.rdb.payloads import encode
from mufakat_server.services.tools.launcher.errors import ClusterError, UsageError
from mufakat_server.services.tools.transfer import scanning
from mufakat_server.services.tools.transfer.link import Link, Rejected
from mufakat_server.services.tools.transfer.sources import Certificates, open_source
from tests.cluster.tools import free_port, wait_until
from tests.tiers import needs_redis

KEY, OTHER_KEY = Record(0, b"key", b"value"), Record(3, b"other", b"value")
FUNCTIONS = Skipped(0, None, "a library of functions")
LIBRARY = "#!lua name=mine\nredis.register_function('one', function() return 1 end)"


@pytest.fixture
def start(tmp_path):
    """Returns a function that starts a server with some options, and without some commands."""

    def start_server(*options, without=()):
        port = free_port()
        (folder := tmp_path / str(port)).mkdir()
        renamed = [word for name in without for word in ("--rename-command", name, "")]
        command = "redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", *options, *renamed
        stack.enter_context(running(command, folder / "log"))
        client = stack.enter_context(Redis("127.0.0.1", port, protocol=2, retry=None))
        client.port = port

        def responds():
            try:
                return client.ping()
            except RedisError:
                return False

        wait_until(responds)
        return client

    with ExitStack() as stack:
        yield start_server


@pytest.fixture
def server(start):
    client = start()
    client.mset({"key": "value", "other": "value"})
    client.move("other", 3)
    return client


def read(server, user=""):
    source = open_source(f"redis://{user}127.0.0.1:{server.port}", Certificates())
    return list(source.records()), " ".join(f"{each.kind}: {each.text}" for each in source.gaps)


def reader_with(server, rules):
    server.execute_command("ACL", "SETUSER", "mover", "on", "nopass", "~*", "+@read", "+@connection", "+info", *rules)
    return "mover:@"


def change_info(monkeypatch, *, hide="-", **fields):
    """Imitates a server whose `INFO` lacks the fields that begin with `hide`, and has other fields."""
    info_of = scanning.info_of

    def changed(*arguments):
        return {name: text for name, text in info_of(*arguments).items() if not name.startswith(hide)} | fields

    monkeypatch.setattr(scanning, "info_of", changed)


def change_commands(monkeypatch, change):
    send = Link.send
    monkeypatch.setattr(Link, "send", lambda link, commands: send(link, [*map(change, commands)]))


@needs_redis
@pytest.mark.parametrize("missing", ["SELECT", "TIME", "PEXPIRETIME", "FUNCTION", "SELECT TIME PEXPIRETIME"])
def test_server_without_optional_commands_is_read_completely(start, missing):
    server = start(without=missing.split())
    server.set("key", "value")
    server.set("timed", "value", pxat=4_000_000_000_000)

    records, warnings = read(server)

    plain, timed = sorted(records)
    assert (plain, warnings) == (KEY, "")
    assert timed.expires_at_ms == pytest.approx(4_000_000_000_000, abs=5_000)


@needs_redis
def test_database_that_cannot_be_selected_is_an_error(start):
    server = start(without=["SELECT"])
    server.set("other", "value")
    server.move("other", 3)

    with pytest.raises(ClusterError, match="keys in database 3, but rejects SELECT"):
        read(server)


@needs_redis
def test_databases_are_found_if_plain_info_has_no_keyspace(server, monkeypatch):
    change_commands(monkeypatch, lambda words: (b"INFO", b"server") if words == (b"INFO",) else words)

    assert read(server) == ([KEY, OTHER_KEY], "")


@needs_redis
def test_databases_are_probed_if_info_lists_none(server, monkeypatch):
    change_info(monkeypatch, hide="db")
    assert read(server) == ([KEY, OTHER_KEY], "")

    records, warnings = read(server, reader_with(server, ["-select"]))
    assert (records, "add the ACL rule +select" in warnings) == ([KEY], True)


@needs_redis
def test_server_that_ignores_select_is_read_once(server, monkeypatch):
    change_info(monkeypatch, hide="db")
    change_commands(monkeypatch, lambda words: (b"SELECT", b"0") if words[0] == b"SELECT" else words)

    records, warnings = read(server)

    assert (records, "Only database 0 was read" in warnings) == ([KEY], True)


@pytest.mark.long
@needs_redis
def test_empty_server_with_many_databases_gets_no_warning(start):
    assert read(start("--databases", "2048")) == ([], "")


@needs_redis
@pytest.mark.parametrize("meanwhile", ["PING", "SAVE", "INCR key:1"])
@pytest.mark.parametrize(("seconds", "claim"), [(None, "100 keys without an expiry"), (1_000, "100 keys")])
def test_keys_that_scan_misses_are_reported(start, monkeypatch, meanwhile, seconds, claim):
    server = start()
    for number in range(100):
        server.set(f"key:{number}", 1, ex=seconds)

    def narrowed(words):
        if words[0] != b"SCAN":
            return words
        server.execute_command(*meanwhile.split())
        return (*words, b"MATCH", b"key:1")

    change_commands(monkeypatch, narrowed)

    assert f"INFO counts {claim} in database 0, but SCAN found 1." in read(server)[1]


@needs_redis
@pytest.mark.parametrize("saves", [False, True])
def test_keys_that_are_replaced_during_the_scan_cause_no_warning(start, monkeypatch, saves):
    server = start()
    for number in range(60):
        server.set(f"old:{number}", 1, ex=1_000)

    def rename_before_dump(words):
        if words[0] == b"DUMP" and words[1].startswith(b"old:"):
            if saves:
                server.save()
            server.rename(words[1], b"new" + words[1])
        return words

    change_commands(monkeypatch, rename_before_dump)
    records, warnings = read(server)

    assert (len(records) < server.dbsize(), warnings) == (True, "")


@pytest.mark.long
@needs_redis
def test_expired_keys_that_info_still_counts_cause_no_warning(start):
    primary = start("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0")
    replica = start("--replicaof", "127.0.0.1", str(primary.port))
    wait_until(lambda: replica.info()["master_link_status"] == "up")
    primary.execute_command("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    for number in range(100):
        primary.set(f"key:{number}", 1, px=1)
    wait_until(lambda: (replica.dbsize(), replica.keys()) == (100, []))

    assert read(replica) == read(primary) == ([], "")


@needs_redis
def test_key_that_dump_does_not_return_is_reported(server, monkeypatch):
    change_commands(monkeypatch, lambda words: (b"DUMP", b"absent") if words == (b"DUMP", b"key") else words)

    assert read(server) == ([Skipped(0, b"key", "a value that DUMP does not return"), OTHER_KEY], "")


@needs_redis
def test_functions_are_reported_to_a_user_who_cannot_list_them(server, monkeypatch):
    user = reader_with(server, [])
    assert read(server, user) == ([KEY, OTHER_KEY], "")
    server.function_load(LIBRARY)
    assert read(server, user) == ([FUNCTIONS, KEY, OTHER_KEY], "")

    change_info(monkeypatch, hide="number_of_libraries")
    assert "may have functions" in read(server, user)[1]
    assert read(server, reader_with(server, ["+function|list"])) == ([FUNCTIONS, KEY, OTHER_KEY], "")


@needs_redis
def test_replica_is_trusted_only_while_it_hears_its_primary(server, start, monkeypatch):
    server.config_set("repl-diskless-sync-delay", 0)
    replica = start("--replicaof", "127.0.0.1", str(server.port))
    wait_until(lambda: replica.info()["master_link_status"] == "up")
    assert read(replica) == ([KEY, OTHER_KEY], "")

    with monkeypatch.context() as silent:
        change_info(silent, master_last_io_seconds_ago="40")
        assert "replica that last heard from its primary 40 s ago" in read(replica)[1]

    replica.replicaof("127.0.0.1", free_port())
    records, warnings = read(replica)
    assert (records, "replica without contact" in warnings) == ([KEY, OTHER_KEY], True)

    replica.config_set("replica-serve-stale-data", "no")
    with pytest.raises(ClusterError, match="replica-serve-stale-data yes"):
        read(replica)


@pytest.mark.long
@needs_redis
def test_node_of_a_cluster_is_complete_only_as_the_single_shard(start):
    server = start("--cluster-enabled", "yes", "--cluster-port", str(free_port()))
    assert "Import each primary" in read(server)[1]

    server.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    wait_until(lambda: read(server) == ([], ""))

    assert "add the ACL rule +cluster|info" in read(server, reader_with(server, []))[1]
    assert read(server, reader_with(server, ["+cluster|info"])) == ([], "")


@needs_redis
def test_sentinel_is_not_taken_for_an_empty_server(server, monkeypatch):
    monkeypatch.setattr("mufakat_server.services.tools.transfer.sources.info_of", lambda _: {"sentinel_masters": "1"})

    with pytest.raises(UsageError, match="is a Sentinel"):
        read(server)


@needs_redis
def test_keys_that_have_expired_only_by_the_clock_of_this_host_are_reported(server, monkeypatch):
    server.pexpireat("key", 4_000_000_000_000)
    monkeypatch.setattr(scanning, "wall_us", lambda: 4_000_000_060_000_000)

    assert "serves 1 key whose expiry has passed" in read(server)[1]


class SlowRedis6:
    """A link to a server that has no `PEXPIRETIME`, needs 5 s for a `DUMP`, and whose keys expire at second 100."""

    def __init__(self, has_clock):
        self.now_s, self.commands, self.has_clock = 0, [], has_clock

    def ask(self, name, *_):
        replies = {b"SCAN": (b"0", [b"a", b"b"]), b"INFO": b""} | ({b"TIME": [b"0", b"0"]} if self.has_clock else {})
        if name not in replies:
            raise Rejected("ERR unknown command")
        return replies[name]

    def send(self, commands):
        self.commands = [words[0] for words in commands]

    def receive(self):
        name = self.commands.pop(0)
        self.now_s += 5 * (name == b"DUMP")
        return {b"DUMP": encode(b"1"), b"PTTL": 1000 * (100 - self.now_s), b"TIME": [b"%d" % self.now_s, b"0"]}[name]


@pytest.mark.parametrize("has_clock", [True, False])
def test_slow_dump_does_not_move_the_expiries_of_an_old_server(monkeypatch, has_clock):
    link = SlowRedis6(has_clock)
    monkeypatch.setattr(scanning, "wall_us", lambda: 0 if has_clock else 1_000_000 * link.now_s)

    assert [record.expires_at_ms for record in scanning.Scan(link).records()] == [100_000, 100_000]
