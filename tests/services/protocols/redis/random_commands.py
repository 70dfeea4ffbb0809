"""Generates random Redis commands from templates. Most commands are valid.

A template is one line. `;` separates its commands, and only the last of them may be damaged on purpose.

    name      a random word of `WORDS` or a key of `KEYS`; any other text is a literal
    a|b,c     `a`, or `b` followed by `c`
    [a]       `a` or nothing
    a...      `a` one to three times
    a......   `a` several times or hundreds of times
    n a#      a number from 1 to 3, and `a` as often
    often     before a command: the command several times or hundreds of times
    =a        the same word as the last `a`
    7.4       before a template: Redis 7.0 lacks the command or treats it differently
"""

from collections.abc import Iterator
from random import Random

from mufakat_server.services.protocols.redis.rdb.payloads import encode

Words = list[bytes]

MAX, MIN = b"9223372036854775807", b"-9223372036854775808"
#: Stream IDs are in the future, so an ID from the clock does not make later explicit IDs too small.
FUTURE_MS = 5_000_000_000_000

#: The usual keys of each type. A command sometimes gets a key of another type.
KEYS = {
    "string": (b"a", b"a:1", b"\xff\0"),
    "hash": (b"h", b"h\r\n\xfe"),
    "list": (b"l", b"", "l\N{EURO SIGN}".encode()),
    "set": (b"s", b"s 2", b"s\x80"),
    "zset": (b"z", b"z*", b"\0z"),
    "stream": (b"x", b"x\xc3"),
}
ALL_KEYS = (*(key for keys in KEYS.values() for key in keys), b"other")
#: Only their own commands use these keys. The header of a HyperLogLog differs, and so does the position of a score
#: that is not a geohash.
OWN_KEYS = {"hll": (b"p", b"p:1", b"p\xff"), "geo": (b"geo", b"geo\0")}
#: Random points are near these places: a city, the corner of four large cells, the date line, and both poles.
PLACES = ((13.4, 52.5), (13.4, 52.5), (0, 0), (180, -17), (-70, 81), (100, -70))


def _words(usual: str, rare: str = "") -> list[bytes]:
    """Returns the words to choose from. `_` is the empty word."""
    usual_words, rare_words = usual.split(), rare.replace("MAX", MAX.decode()).replace("MIN", MIN.decode()).split()
    times = 1 + 12 * len(rare_words) // len(usual_words)
    return [b"" if word == "_" else word.encode("latin-1") for word in usual_words * times + rare_words]


WORDS = {
    "value": [*_words("_ 0 7 -12 007 1.5 3.0e3 text \xff\0 '\"\\"), MAX, b" 1", b'{"a": 1}', b"two\r\nlines"],
    "member": _words("a b c d 1 2 10", "_ \xff\xfe -3 1.5 B 007 m7 " + "long" * 20),
    "digits": _words("1 2 3 10 -3 1.5 1e1", "inf"),
    "integer": _words("0 1 -1 3 -3 100", "MAX MIN 1.5 +1 01"),
    "index": _words("0 0 1 2 -1 -1 -2 -3 5 -100 100 250", "MAX MIN"),
    "count": _words("1 1 2 3 10 150", "0 0 -1 MAX"),
    "draws": _words("0 1 2 5 150 1000 -1 -3 -150", "MAX MIN"),
    # Sums of these numbers are exact. Redis rounds other sums of INCRBYFLOAT to the `long double` of its platform.
    "fraction": _words("0.5 -3 1e2 25.0e-2 0 -.5", "inf nan 1_0 1e _"),
    "step": _words("1 -2"),
    # Redis overflows on the extreme integers in these places.
    "tally": _words("0 1 2 3 10 150", "-1 -2"),
    "operand": _words("0 1 -1 3 -3 100 -200 70000", "MAX 1.5"),
    "place": _words("0 0 1 2 -1 -1 -2 -3 5 -100 100 250"),
    "rank": _words("1 2 3 -1 -2", "0 MAX"),
    "score": _words("0 1 1 2 3 -1 1.5 0.1 1e3", "inf -inf +inf nan -0 1e100 1e-7 1e999 .5 1_0 MAX"),
    "weight": _words("1 2 -1 0 0.5", "inf -inf nan"),
    "low": _words("-inf -inf 0 1 (1 (0 -1 2", "inf (-inf ( (x nan [1 _"),
    "high": _words("+inf inf 1 2 (2 (3 1.5 100", "-inf (inf ( nan _"),
    "first": _words("- - [a (a [b [1 (10", "+ [ ( a _ -a"),
    "last": _words("+ + [c (c [d [a (m5", "- [ [\xff c +a"),
    "offset": _words("0 1 2 7 8 13 20 100", "-1 1000 MAX"),
    "bit": _words("0 1", "2"),
    "width": _words("u1 u4 u8 i5 i8 i16 u63 i64", "u64 i0 i65 I8 u"),
    "position": _words("0 3 8 #0 #1 #3 100", "#-1 # MAX"),
    "pattern": _words("* * a* ? [a-h]* *1* m?", "[^a]* _ z\\* \xff* *\xfe"),
    "kind": _words("string hash list set zset stream", "HASH"),
    "db": _words("0 1 15", "16 -1"),
    "timeout": _words("0.002", "-1"),
    "group": _words("g g g g g g h", "_ \xff"),
    "consumer": _words("c d", "_ \xff"),
    # A test takes much less time than the differences between these durations.
    "idle": _words("0 0 0 1000000", "-1 9000000"),
    "channel": _words("news n\xff other"),
    "unit": _words("km km km KM mi m ft", "yd"),
    "reach": _words("1 30 100 250.5 700 3000 12000", "0 -1 1e5 1e9 inf"),
    "order": _words("ASC DESC"),
    "detail": _words("WITHDIST WITHHASH WITHCOORD"),
    "phrase": _words("ohmytext mynewtext abcabcabba cbabacabc aaaa a _ \xff\0a " + "abcde" * 30 + " " + "badce" * 9),
    "payload": [*map(encode, (b"text", b"12", [b"a", b"1", b"a"], {b"a", b"b"})), encode(b"text")[:-1], b""],
    "when": _words("NX XX GT LT"),
    "past": _words("0 1", "-1 281474976710656 MAX"),
    "junk": _words("x _ -1 1x 99999999999999999999"),
}  # fmt: skip

#: The first template of a family refills its keys.
FAMILIES = {
    "string": """
        MSET string value string value
        SET string value [NX|XX] [GET] [EX,seconds|PX,ms|EXAT,at|PXAT,at_ms|KEEPTTL]
        SET string value [NX|XX|GET|KEEPTTL|EX,seconds|PX,ms]...
        GET|GETDEL|STRLEN|INCR|DECR string
        GETSET|SETNX|APPEND string value
        GETEX string [PERSIST|EX,seconds|PX,ms|EXAT,at|PXAT,at_ms|KEEPTTL]...
        MGET string...
        MSET|MSETNX string,value...
        SETEX,string,seconds|PSETEX,string,ms value
        GETRANGE|SUBSTR string index index
        SETRANGE string offset value
        INCRBY|DECRBY string integer
        RPUSH sorted a ; INCRBYFLOAT float|float|sorted fraction
        SET sum value ; INCRBYFLOAT sum step
        MSET string phrase string phrase ; LCS string string [LEN|IDX|IDX] [MINMATCHLEN,tally] [WITHMATCHLEN]
        LCS string string [LEN|IDX|WITHMATCHLEN]... [MINMATCHLEN,integer]
        ECHO|PING value
        NOSUCH [value] [value]
    """,
    "bitmap": """
        MSET string value string value
        SETBIT string offset bit
        GETBIT string offset
        BITCOUNT string [index,index|index,index,BIT|index,index,BYTE]
        BITPOS string bit [index|index,index|index,index,BIT|index,index,BYTE]
        BITOP AND|OR|XOR|NOT string string...
        BITFIELD string [OVERFLOW,WRAP|OVERFLOW,SAT|OVERFLOW,FAIL] SET,width,position,operand|GET,width,position...
        BITFIELD string [OVERFLOW,WRAP|OVERFLOW,SAT|OVERFLOW,FAIL] INCRBY,width,position,integer...
        BITFIELD_RO string [GET,width,position|GET,width,position|SET,width,position,1|OVERFLOW,SAT]...
    """,
    "hyperloglog": """
        DEL hll ; PFADD =hll element......
        PFADD hll [member|value|element]...
        PFADD hll element...... element...... ; PFCOUNT =hll
        PFCOUNT hll...
        PFMERGE hll... ; PFCOUNT hll
        EXPIRE hll seconds ; PFADD,=hll,element|PFMERGE,=hll ; TTL|TYPE =hll
        SET text value ; PFADD,text,a|PFCOUNT,text|PFCOUNT,hll,text|PFMERGE,hll,text|PFMERGE,text|PFCOUNT,hash
    """,
    "geo": """
        GEOADD geo point,many...... point,member... point,member... point,member...
        GEOADD geo [NX|XX|CH]... point,member...
        GEOPOS|GEOHASH geo [member|many]...
        GEODIST geo member member [unit]
        GEOSEARCH geo FROMMEMBER,member|FROMLONLAT,point BYRADIUS,reach,unit|BYBOX,reach,reach,unit [order|detail]...
        GEOSEARCH geo [FROMMEMBER,member|FROMLONLAT,point]... [BYRADIUS,reach,unit|BYBOX,reach,reach,unit|ANY]...
        GEOSEARCH geo FROMLONLAT point BYBOX reach reach unit [order] COUNT count [ANY] [detail|STOREDIST]
        GEOSEARCHSTORE geo geo FROMLONLAT point BYRADIUS reach unit [order] [COUNT,count|detail] ; ZCARD geo
        GEOSEARCHSTORE near geo FROMMEMBER member BYBOX reach reach km STOREDIST ; ZRANGE near 0 -1 ; DEL near
        GEORADIUS|GEORADIUS_RO geo point reach unit [order|detail|COUNT,count|COUNT,count,ANY]... [STORE,geo]
        GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO geo member reach unit [order|detail|COUNT,count]...
        GEORADIUSBYMEMBER geo member reach unit STORE,near|STOREDIST,near... ; ZRANGE near 0 -1 ; DEL near
        SET text a ; GEOPOS,text|GEODIST,text,a,b|GEOADD,text,point,a|GEORADIUS,text|GEORADIUS,missing,point,1,m
    """,
    "hash": """
        DEL hash ; HSET =hash many,value...... member,value... member,digits...
        HSET|HSET|HMSET hash member,value...
        HSETNX hash member value
        HGET|HEXISTS|HSTRLEN hash member
        HMGET|HDEL hash member|member|many...
        HGETALL|HKEYS|HVALS|HLEN hash
        HINCRBY hash member integer
        HINCRBYFLOAT hash float fraction
        HSET hash sum value ; HINCRBYFLOAT =hash sum step
        HRANDFIELD hash [draws|draws,WITHVALUES]
        HSET small member,value... ; HDEL small member ; HGETALL|HKEYS|HVALS small
        HSCAN hash 0 [MATCH,pattern] [COUNT,count]
        7.4 HSCAN hash 0 [MATCH,pattern] [COUNT,count] NOVALUES
    """,
    "field expiry": """
        7.4 HSET hash member,digits... a 1 b 2 c 3 [many,value......] ; HEXPIRE =hash seconds FIELDS n member#
        7.4 HEXPIRE,hash,seconds|HPEXPIRE,hash,ms|HEXPIREAT,hash,at|HPEXPIREAT,hash,at_ms [when] FIELDS n member#
        7.4 HEXPIRE hash seconds [when] FIELDS 2 a b ; HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME =hash FIELDS 2 a c
        7.4 HEXPIREAT|HPEXPIREAT hash past [when] FIELDS n member#
        7.4 HEXPIRE|HPEXPIRE hash 0 [when] FIELDS n member# ; HLEN|HGETALL =hash
        7.4 HPERSIST|HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME hash FIELDS n member#
        7.4 HSET,hash,a,1|HSETNX,hash,a,1|HINCRBY,hash,a,1|HDEL,hash,a ; HTTL =hash FIELDS 2 a b
        7.4 COPY,hash,hash,REPLACE|RENAME,hash,hash|DUMP,hash ; HTTL =hash FIELDS 3 a b c
    """,
    "list": """
        DEL list ; RPUSH =list many|member......
        LPUSH|RPUSH list member...
        LPUSH|RPUSH|LPUSHX|RPUSHX list member...
        LPOP|RPOP list [count]
        LLEN list
        LINDEX list index
        LRANGE|LRANGE|LTRIM list index index
        LSET list place member
        LINSERT list BEFORE|AFTER member member
        LREM list place member
        LPOS list member [RANK,rank] [COUNT,count] [MAXLEN,count]
        RPOPLPUSH,list,list|BRPOPLPUSH,list,list,timeout
        LMOVE list list LEFT|RIGHT LEFT|RIGHT
        BLMOVE list list LEFT|RIGHT LEFT|RIGHT timeout
        BLPOP|BRPOP list... timeout
        LMPOP|BLMPOP,timeout n list# LEFT|RIGHT [COUNT,count]
    """,
    "set": """
        DEL set ; SADD =set many|member|member......
        SADD set member...
        SADD|SREM|SMISMEMBER set member|member|many...
        SCARD|SMEMBERS set
        SISMEMBER set member
        SMOVE set set member
        SINTER|SUNION|SDIFF set...
        SINTERSTORE|SUNIONSTORE|SDIFFSTORE set set...
        SINTERCARD n set# [LIMIT,count]
        SPOP|SRANDMEMBER set [draws]
        SADD small_set index... ; SREM small_set index ; SMEMBERS small_set
        SSCAN set 0 [MATCH,pattern] [COUNT,count]
    """,
    # The order of a range by name is undefined unless all scores are equal. The key `lex` has such scores.
    "zset": """
        DEL zset ; ZADD =zset digits,many...... digits,member... digits,member...
        ZADD zset digits,member...
        ZADD zset [NX|XX] [GT|LT] [CH] score,member...
        ZADD zset [NX|XX|GT|LT|CH]... INCR score,member|score,member|score,member,score,member
        ZINCRBY zset score member
        ZREM|ZMSCORE zset member|member|many...
        ZCARD zset
        ZSCORE|ZRANK|ZREVRANK zset member
        7.4 ZRANK|ZREVRANK zset member WITHSCORE
        ZCOUNT|ZCOUNT|ZREMRANGEBYSCORE zset low high
        ZREMRANGEBYRANK zset index index
        ZRANGE|ZREVRANGE zset index index [WITHSCORES]
        ZRANGE|ZRANGESTORE,zset zset index index [REV|REV|WITHSCORES|LIMIT,index,index]...
        ZRANGE|ZRANGESTORE,zset zset low,high,BYSCORE|high,low,BYSCORE,REV [LIMIT,index,count] [WITHSCORES]
        ZRANGEBYSCORE,zset,low,high|ZREVRANGEBYSCORE,zset,high,low [WITHSCORES] [LIMIT,index,count]
        ZUNIONSTORE lex 1 zset WEIGHTS 0 ; ZLEXCOUNT|ZREMRANGEBYLEX lex first last
        ZADD lex 0,member... ; ZRANGEBYLEX,lex,first,last|ZREVRANGEBYLEX,lex,last,first [LIMIT,index,count]
        ZRANGE|ZRANGESTORE,zset lex first,last,BYLEX|last,first,BYLEX,REV [LIMIT,index,count|WITHSCORES]
        SET text a ; ZLEXCOUNT|ZREMRANGEBYLEX|ZRANGEBYLEX|ZREVRANGEBYLEX text|missing first last
        ZPOPMIN|ZPOPMAX zset [count]
        BZPOPMIN|BZPOPMAX zset... timeout
        ZMPOP|BZMPOP,timeout n zset# MIN|MAX [COUNT,count]
        ZUNION|ZINTER n scored# [WEIGHTS,weight#] [AGGREGATE,SUM|AGGREGATE,MIN|AGGREGATE,MAX] [WITHSCORES]
        ZUNIONSTORE|ZINTERSTORE zset n scored# [WEIGHTS,weight#] [AGGREGATE,MIN|AGGREGATE,MAX|WITHSCORES]
        ZDIFF|ZDIFFSTORE,zset n scored# [WITHSCORES|WITHSCORES|WEIGHTS,weight#]
        ZINTERCARD n scored# [LIMIT,count|LIMIT,count|WITHSCORES]
        ZRANDMEMBER zset [draws|draws,WITHSCORES]
        ZSCAN zset 0 [MATCH,pattern] [COUNT,count]
    """,
    # How much `~` trims depends on the history of a stream, so these templates use a new stream.
    "stream": """
        DEL stream ; XADD =stream new_id a 1 ; XADD =stream new_id b 2 ; XGROUP CREATE =stream g 0
        XADD stream new_id member,value...
        XADD stream [NOMKSTREAM] [MAXLEN,count|MINID,id|MAXLEN,=,count] new_id|new_id|id|* member,value
        XTRIM stream MAXLEN,count|MINID,id|MINID,=,id|MAXLEN,count,LIMIT,count
        DEL new ; often XADD new new_id a 1 ; XTRIM new MAXLEN,~,count|MINID,~,id [LIMIT,count]
        DEL new ; XADD new 1 a 1 ; XADD new MAXLEN,~,count|MINID,~,id [LIMIT,count] new_id a 1
        XLEN stream
        XRANGE,stream,start,end|XREVRANGE,stream,end,start [COUNT,count]
        XDEL stream id...
        XSETID stream later_id [ENTRIESADDED,tally] [MAXDELETEDID,id]
        DEL new ; XADD new id a 1 ; XSETID new id [MAXDELETEDID,id]
        XREAD [COUNT,count] [BLOCK,2] STREAMS stream,id|stream,0|stream,$|stream,stream,id,0|stream,>
        7.4 XREAD [COUNT,count] [BLOCK,2] STREAMS stream,+|stream,stream,+,0
        DUMP stream
        XINFO STREAM stream [FULL|FULL,COUNT,count]
    """,
    "group": """
        DEL stream ; XGROUP CREATE =stream g 0 MKSTREAM ; XADD =stream new_id a 1 ; XADD =stream new_id b 2
        XADD stream new_id a 1 ; XADD =stream new_id b 2 ; XADD =stream new_id member value
        XLEN stream ; often XADD =stream new_id a 1 ; XREADGROUP GROUP g consumer [COUNT,count] STREAMS =stream >
        XADD stream new_id a 1 ; XREADGROUP GROUP g consumer STREAMS =stream > ; XINFO GROUPS =stream
        XDEL,stream,id|XDEL,stream,id|XTRIM,stream,MAXLEN,count
        XGROUP CREATE stream group id|0|$ [MKSTREAM] [ENTRIESREAD,tally]
        XGROUP SETID stream group id|0|$ [ENTRIESREAD,tally]
        XGROUP CREATECONSUMER,stream,group,consumer|DELCONSUMER,stream,group,consumer|DESTROY,stream,h
        XREADGROUP GROUP group consumer [COUNT,count] [BLOCK,2] [NOACK] STREAMS stream,>|stream,stream,>,>
        XREADGROUP GROUP group consumer [COUNT,count] STREAMS stream,0|stream,recent_id|stream,stream,0,>|stream,$
        7.4 XREADGROUP GROUP group consumer STREAMS stream +
        DUMP stream
        XACK stream group id... id...
        XPENDING stream group
        XPENDING stream group [IDLE,idle] start end count [consumer]
        XCLAIM stream group consumer idle id... id [IDLE,5000000|TIME,1000|RETRYCOUNT,tally|FORCE|JUSTID|LASTID,id]...
        XAUTOCLAIM stream group consumer idle start [COUNT,count] [JUSTID]
        XINFO GROUPS,stream|CONSUMERS,stream,group|STREAM,stream,FULL
    """,
    # Redis leaves two orders undefined: that of equal weights with ALPHA, and that of a set with `BY nosort`.
    "sort": """
        MSET w_1 digits w_2 digits w_10 digits w_a digits ; HSET o_1 f digits ; HSET o_2 f digits
        DEL list ; RPUSH =list digits... digits... ; SORT|SORT_RO =list [ASC|DESC] [LIMIT,index,count] [GET,#]
        SADD set digits... ; SORT =set [DESC] [ALPHA] [STORE,list]
        SORT|SORT_RO list|set|zset [LIMIT,index,count] [ASC|DESC] ALPHA [GET,#|GET,w_*|GET,o_*->f|GET,o_*]...
        SORT list|set|zset BY,w_*|BY,o_*->f [DESC] [LIMIT,index,count] [GET,#|GET,w_*|GET,w_1]... [STORE,list]
        DEL sorted ; RPUSH sorted member... member... ; SORT sorted BY nosort [DESC] [LIMIT,index,count] [STORE,list]
        ZUNIONSTORE ranked 1 zset ; SORT|SORT_RO ranked BY nosort [DESC] [LIMIT,index,count] [GET,w_*]
        DEL sorted ; RPUSH sorted 1 3 2 ; MSET v_1 b v_2 a ; SORT sorted BY v_* ALPHA [DESC] [STORE,list]
    """,
    "key": """
        SET string value ; HSET hash a 1 ; RPUSH list a ; SADD set a ; ZADD zset 1 a ; XADD stream new_id a 1
        DEL|UNLINK|EXISTS|TOUCH key...
        TYPE|PERSIST|TTL|PTTL|EXPIRETIME|PEXPIRETIME key
        EXPIRE,key,seconds|PEXPIRE,key,ms|EXPIREAT,key,at|PEXPIREAT,key,at_ms [NX|XX|GT|LT]...
        EXPIRE key seconds ; TTL|PTTL|EXPIRETIME|PEXPIRETIME =key
        RENAME|RENAMENX key key
        COPY key key [DB,db] [REPLACE]
        MOVE key db
        DUMP key
        RESTORE|RESTORE-ASKING key 0|ms payload [REPLACE|REPLACE|IDLETIME,tally|FREQ,tally]...
        RESTORE key 0|1|at_ms payload ABSTTL REPLACE ; PTTL|DUMP =key
        OBJECT ENCODING|REFCOUNT|IDLETIME|FREQ key
        KEYS pattern
        SCAN 0 [MATCH,pattern] [COUNT,count] [TYPE,kind]
        MEMORY USAGE key ; TYPE =key
        DBSIZE|RANDOMKEY
    """,
    "server": """
        SELECT db ; RPUSH list member ; SET string value
        SELECT db ; LPOP,list|GET,string|DBSIZE
        SWAPDB 0|1 db
        SELECT db ; FLUSHDB|FLUSHDB|FLUSHDB|FLUSHALL [SYNC|ASYNC]
        PUBLISH|SPUBLISH channel value
        PUBSUB CHANNELS|SHARDCHANNELS [pattern]
        PUBSUB NUMPAT|NUMSUB|NUMSUB,channel,channel|SHARDNUMSUB,channel
    """,
}


class Kept(bytes):
    """A key or a fraction. Junk never replaces it, because the template relies on it for a defined result."""


class Damaged(Words):
    """A command that may have lost words or gained junk."""


class Generator:
    def __init__(self, random: Random, *, is_7_4: bool = False) -> None:
        self._random = random
        #: The templates of each family that the other server understands.
        self._families = [
            [line.replace("7.4", "") for line in text.strip().splitlines() if is_7_4 or "7.4" not in line]
            for text in FAMILIES.values()
        ]
        self._last: dict[str, bytes] = {}
        self._stream_ms = FUTURE_MS

    def batches(self) -> Iterator[list[Words]]:
        """Yields short lists of commands. Neighbouring lists are of one family, so they affect each other."""
        random = self._random
        while True:
            for refill, *templates in filter(None, random.sample(self._families, len(self._families))):
                for number in range(2 * len(templates)):
                    chosen = random.choices(templates, k=random.choice([1, 1, 2, 5]))
                    chosen = [refill] * (1 if number else 4) if number % 12 == 0 else chosen
                    yield [words for template in chosen for words in self._commands(template)]

    def _commands(self, template: str) -> list[Words]:
        random = self._random
        commands = [
            [word for term in part.split() if term != "often" for word in self._term(term)]
            for part in template.split(";")
            for _ in range(self._often() if "often" in part else 1)
        ]
        place, damage = random.randrange(len(commands[-1])), random.randrange(40)
        words = commands[-1] = Damaged(commands[-1]) if damage < 4 else commands[-1]
        if damage == 0:
            words.append(self._word("junk"))
        elif damage == 1 and place:
            del words[place:]
        elif damage in (2, 3) and place and not isinstance(words[place], Kept):
            words[place] = self._word("junk")
        elif damage == 4:
            words[:] = [word.lower() if word.isalpha() else word for word in words]
        return commands

    def _often(self) -> int:
        return self._random.randint(*((130, 400) if self._random.random() < 0.25 else (4, 12)))

    def _term(self, term: str) -> Words:
        random, bare = self._random, term.rstrip(".")
        times = self._often() if term.endswith("......") else random.randint(1, 3) if term.endswith("...") else 1
        words = []
        for _ in range(times):
            if not bare.startswith("[") or random.random() < 0.5:
                for name in random.choice(bare.strip("[]").split("|")).split(","):
                    if name.endswith("#") and name != "#":
                        words += [self._word(name[:-1]) for _ in range(int(self._last["n"]))]
                    elif name == "point":
                        words += self._point()
                    else:
                        words.append(self._word(name))
        return words

    def _point(self) -> Words:
        """Returns a longitude and a latitude. Points differ, because the order of equal distances is undefined."""
        random = self._random
        spread = random.choice([0.01, 1, 4])
        center = (179, 85) if random.random() < 0.002 else random.choice(PLACES)
        longitude, latitude = (each + random.uniform(-spread, spread) for each in center)
        return [Kept(b"%.7f" % ((longitude + 180) % 360 - 180)), Kept(b"%.7f" % latitude)]

    def _word(self, name: str) -> bytes:
        if name[0] == "=" and name[1:]:
            return self._last[name[1:]]
        word = self._last[name] = self._new_word(name)
        return word

    def _new_word(self, name: str) -> bytes:
        random = self._random
        is_rare = random.random() < 0.05
        match name:
            case _ if name in WORDS:
                return (Kept if name in ("fraction", "step") else bytes)(random.choice(WORDS[name]))
            case _ if name in KEYS or name == "key":
                return Kept(random.choice(ALL_KEYS if is_rare or name == "key" else KEYS[name]))
            case _ if name in OWN_KEYS:
                return Kept(random.choice(OWN_KEYS[name]))
            case "element":
                return random.randbytes(random.randrange(20))
            case "scored":
                return self._new_word(random.choice(["zset", "zset", "set"]))
            case "n":
                return b"%d" % random.randint(1, 3)
            case "many":
                return b"m%d" % random.randrange(500)
            case "seconds" | "ms" | "at" | "at_ms":
                # Expiries are far apart. Otherwise the result of GT and LT would depend on the servers' speed.
                seconds = random.randrange(10**4, 10**8) + (4_000_000_000 if name.startswith("at") else 0)
                usual = b"%d" % (seconds * 1000 if name.endswith("ms") else seconds)
                # Only Redis accepts the highest time in milliseconds.
                rare = [b"0", b"-5", MIN, b"1" if name == "at_ms" else MAX]
                return random.choice(rare) if is_rare else usual
            case "new_id":
                self._stream_ms += random.choice([0, 1, 1, 1])
                return b"%d%b" % (self._stream_ms, random.choice(_words("-* -* -* -0 -1 _")))
            case "later_id":
                self._stream_ms += 1
                return b"%d" % self._stream_ms
            case "id" if is_rare:
                return random.choice(_words(f"0 0-0 0-1 1- - + 1-x {2**64 - 1}-{2**64 - 1}"))
            case "id" | "recent_id":
                return b"%d%b" % (self._stream_ms - random.randrange(6), random.choice(_words("-0 -0 -0 -1 _")))
            case "start" | "end":
                edge = b"-" if name == "start" else b"+"
                return random.choice([edge, edge, self._new_word("id"), b"(" + self._new_word("id")])
        return Kept(name.encode()) if name.islower() and name != "nosort" else name.encode()
