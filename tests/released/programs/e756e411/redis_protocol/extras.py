"""A Redis client that sends every command that the release added, in RESP2 and in RESP3."""


import redis

from tests.released.programs.shell import Shell

from .strings import PORT_DISTANCE, Connection

#: See `strings` for the notation. 4102444800 is the first second of the year 2100.
FIELDS = """
HSET h a 1 b 2 c 3; HEXPIRE h 600 FIELDS 2 a none; HPEXPIRE h 60000 GT FIELDS 1 a; ~HTTL h FIELDS 1 a
HEXPIREAT h 4102444800 FIELDS 1 b; HEXPIRETIME h FIELDS 2 b c; HPEXPIRETIME h FIELDS 1 b; HPERSIST h FIELDS 2 a c
HPTTL h FIELDS 1 a; HPEXPIREAT h 1 FIELDS 1 c; HLEN h; TYPE h
"""
COUNTS = "PFADD p a b c; PFADD p a; PFADD q c d; PFCOUNT p q; PFMERGE r p q; PFCOUNT r; TYPE r; PFADD h a"
PLACES = """
GEOADD g 106.8 -6.2 jakarta 107.6 -6.9 bandung; GEODIST g jakarta bandung km; GEOHASH g jakarta; GEOPOS g bandung none
GEORADIUS g 107 -6 200 km ASC WITHDIST; GEORADIUS_RO g 107 -6 50 km; GEORADIUSBYMEMBER g jakarta 200 km DESC
GEORADIUSBYMEMBER_RO g jakarta 1 km WITHHASH; GEOSEARCH g FROMLONLAT 107 -6 BYBOX 400 400 km ASC COUNT 1
GEOSEARCHSTORE near g FROMMEMBER bandung BYRADIUS 1 km; ZRANGE near 0 -1 WITHSCORES
"""
OTHERS = f"""
MSET x mufakat y sepakat; LCS x y; LCS x y IDX; DUMP none; RESTORE z 0 damaged; RESTORE-ASKING z 0 damaged
SET {"k" * 300} 1; ACL WHOAMI; ~WAITAOF 0 0 0; SCRIPT KILL; SLOWLOG RESET; ~SLOWLOG LEN
PEXPIREAT x 4102444800000; RENAME x moved; PEXPIRETIME moved; EVAL 'redis.setresp(3) return redis.call("get", "no")' 0
CONFIG SET maxmemory-policy allkeys-lru; CONFIG GET maxmemory-policy; CONFIG SET maxmemory-policy volatile-first
"""
#: A subscription, and the commands that cause one message for it.
KEY_EVENTS = (
    ("SUBSCRIBE __keyevent@0__:lpush", "LPUSH list 1"),
    ("SUBSCRIBE __keyevent@0__:rename_to", "RENAME list other"),
    ("SUBSCRIBE __keyevent@0__:hexpired", "HPEXPIRE h 50 FIELDS 1 a"),
)


def program(shell: Shell) -> None:
    first, second = (Connection(address, shell.told) for address in shell.addresses[:2])
    with first.file, second.file:
        second.ask("HELLO 3")
        for client in (first, second):
            client.play(";".join(("FLUSHALL", FIELDS, COUNTS, PLACES, OTHERS)))

        first.play("CONFIG SET notify-keyspace-events EA; CONFIG GET notify-keyspace-events")
        for subscription, commands in KEY_EVENTS:
            second.play(subscription)
            first.play(commands)
            shell.told("the message", second.read())
        first.play("CONFIG SET notify-keyspace-events ''")
    monitors(shell)
    dumps(shell)


def monitors(shell: Shell) -> None:
    monitor, client = (Connection(shell.addresses[0], shell.told) for _ in range(2))
    with monitor.file, client.file:
        monitor.play("MONITOR")
        client.play("GET y")
        shell.told("the monitored command", monitor.read().partition("] ")[2])


def dumps(shell: Shell) -> None:
    port = int(shell.addresses[0].rpartition(":")[2]) - PORT_DISTANCE
    with redis.Redis("127.0.0.1", port) as client:
        for key in ("y", "h", "g", "r", "other"):
            client.restore("copy", 0, client.dump(key), replace=True)
            shell.told(f"DUMP {key}", client.dump("copy") == client.dump(key))
