"""Uses the new `mufakat` commands and flags."""


from tests.released.programs.shell import Shell

from ..redis_protocol.strings import Connection


def program(shell: Shell) -> None:
    exports_and_imports(shell)
    shell("cache eviction noeviction")
    shell("cache eviction", prints=True)
    shell("queue send lines - --lines", stdin='1\n{"a": 2}\n', prints=True)
    shell("queue set lines message_ttl=600 --yes")
    shell("queue run --idle 1 lines -- cat", prints=True)
    shell("queue schedule daily lines 1 --every 86400 --group g --once one")
    shell("up --topology combined --mode local --port-offset $port_offset --timeout 120")
    shell("repair node1 --timeout 120")
    shell("scale 3 --timeout 120")
    shell("member add --timeout 120 node4")


def exports_and_imports(shell: Shell) -> None:
    client = Connection(shell.addresses[0], shell.told)
    with client.file:
        client.play("FLUSHALL; SET text halo EX 600; RPUSH list a b; HSET hash a 1; XADD stream 1-1 a 1")
        shell("export $folder/dump.rdb")
        for server in ("valkey", "old-redis"):
            shell(f"export --for {server} $folder/{server}.rdb")
        client.play("FLUSHALL; SET text other")
        shell("import $folder/dump.rdb --dry-run")
        shell("import $folder/dump.rdb")
        shell("import $folder/dump.rdb --replace --configure --skip-unsupported")
        client.play("GET text; ~TTL text; LRANGE list 0 -1; HGETALL hash; XRANGE stream - +")
