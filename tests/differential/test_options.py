"""Options and refusals that a few random examples seldom reach, one request a line.

The lines of a script run in order on our node and on a real server, whose replies must be equal.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

import pytest

from sentrio.testing import ServerProcess
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.differential.pair import Difference, Pair, as_numbers, comparing, start_both

GEO: Final = """
GEOADD places 13.361389 38.115556 palermo 15.087269 37.502669 catania 12.5 41.9 rome
GEOADD places NX XX 1 1 both
GEOADD places CH NX XX CH
GEOPOS places palermo nowhere
GEOPOS missing palermo
GEODIST places palermo nowhere
GEODIST places palermo catania km more
GEOSEARCH places FROMMEMBER palermo BYRADIUS 200 km ASC
GEOSEARCH places FROMMEMBER palermo BYBOX 900 900 km DESC COUNT 2
GEOSEARCH places FROMMEMBER palermo BYRADIUS 1 km COUNT 1 ANY
GEOSEARCH places FROMMEMBER palermo BYRADIUS 1 km ANY
GEOSEARCH places FROMMEMBER palermo BYRADIUS 1 km COUNT
GEOSEARCH places FROMMEMBER palermo BYRADIUS 1 km STOREDIST
GEOSEARCH places FROMMEMBER palermo FROMLONLAT 15 37 BYRADIUS 1 km
GEOSEARCH places FROMLONLAT 15 37 FROMMEMBER palermo BYRADIUS 1 km
GEOSEARCH places FROMLONLAT 15 37 BYRADIUS 1 km BYBOX 1 1 km
GEOSEARCH places FROMLONLAT 15 37 BYBOX 1 1 km BYRADIUS 1 km
GEOSEARCH places FROMLONLAT 15 37 BYBOX -1 1 km
GEOSEARCH places FROMLONLAT 15 37 BYBOX 1 -1 km
GEOSEARCH places FROMLONLAT 15 37 ASC BYBOX 1 1
GEOSEARCH places FROMLONLAT 15 37 ASC BYRADIUS 1
GEOSEARCH places BYRADIUS 1 km ASC FROMLONLAT 15
GEOSEARCH places BYRADIUS 1 km ASC DESC FROMMEMBER
GEOSEARCH places BYRADIUS 1 km ASC COUNT 1
GEOSEARCH places FROMLONLAT 15 37 ASC COUNT 1
GEOSEARCH missing FROMMEMBER palermo BYRADIUS 1 km
GEOSEARCHSTORE near places FROMMEMBER palermo BYRADIUS 200 km
GEOSEARCHSTORE near places FROMMEMBER palermo BYRADIUS 1 km STOREDIST
GEOSEARCHSTORE near places FROMMEMBER palermo BYRADIUS 1 km WITHDIST
GEORADIUS places 15 37 200 km WITHDIST STORE near
"""

SORTED_SETS: Final = """
ZADD one 1 a 2 b 3 c inf d
ZADD two 5 a 1 b -inf d
ZADD many 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i 10 j 11 k 12 l
ZADD x 1 a
ZADD y 1 b
ZUNION 3 one two missing AGGREGATE MIN WITHSCORES
ZUNION 2 one two AGGREGATE MAX WITHSCORES
ZUNION 2 one two WEIGHTS 1
ZUNION 2 one two AGGREGATE
ZUNION 3 one two
ZINTER 2 one two WEIGHTS 0 0 WITHSCORES
ZUNIONSTORE out 2 one two WITHSCORES
ZDIFF 2 one two WEIGHTS 1 1
ZDIFF 2 one two AGGREGATE MIN
ZDIFF 2 one one
ZDIFF 4 many x y missing WITHSCORES
ZDIFF 2 many one
ZINTERCARD 2 one two WITHSCORES
ZINTERCARD 2 one two LIMIT
ZINTERCARD 2 one one
ZINTER 2 one two LIMIT 1
"""

STREAMS: Final = f"""
XADD s 0-0 a 1
XADD s 0-* a 1
XADD s 1-1 a 1
XADD s 2-* {"long" * 80} 2
XADD s 3-1 {"field value " * 70}
XADD s 4-1 a 4
XADD s x-* a 1
XADD s 5-1 a 1 b
XADD s MAXLEN 10 5-1
XADD s LIMIT 5 5-1 a 1
XADD last 18446744073709551615-18446744073709551615 a 1
XADD last * a 1
XTRIM s LIMIT 0
XTRIM s MAXLEN 10 NOMKSTREAM
XTRIM s MAXLEN 10 MINID
XTRIM s MINID 0 MAXLEN
XTRIM s MINID 0 LIMIT
XRANGE s - +
XRANGE s + +
XRANGE s (1-1 (4-1
XRANGE s ( +
XRANGE s - (
XRANGE s (18446744073709551615-18446744073709551615 +
XRANGE s - (0-0
XRANGE s - + COUNT
XRANGE s - + COUNT 0
XSETID s 9-1 ENTRIESADDED
XSETID s 9-1 NONSENSE 1
XSETID s 9-1 MAXDELETEDID 10-1
XSETID s 1-1
XREAD COUNT 1 COUNT 1
XREAD COUNT 1 BLOCK
XREAD BLOCK 1 COUNT
XREAD COUNT 1 STREAMS
XREAD BLOCK -1 STREAMS s 0
XREAD GROUP g c STREAMS s 0
XREAD NOACK STREAMS s 0
XREAD STREAMS s >
XGROUP CREATE s g 0 ENTRIESREAD
XGROUP CREATE s g 0 ENTRIESREAD -2
XGROUP CREATE s g 0 MKSTREAM MKSTREAM MKSTREAM MKSTREAM
XGROUP CREATE s g 0
XGROUP SETID s g 0 MKSTREAM
XREADGROUP COUNT 1 NOACK STREAMS s >
XREADGROUP COUNT 1 COUNT 1 GROUP g
XREADGROUP GROUP g ada COUNT 4 STREAMS s >
XPENDING s g - +
XPENDING s g IDLE 0 -
XPENDING s g - + 10 nobody
XPENDING s g 9 + 10
XCLAIM s g bob 0 1-1 IDLE
XCLAIM s g bob 0 1-1 TIME
XCLAIM s g bob 0 1-1 RETRYCOUNT
XCLAIM s g bob 0 1-1 LASTID
XCLAIM s g bob 3600000 1-1
XCLAIM s g bob 3600000 1-1 LASTID 4-2
XCLAIM s g bob 0 1-1 TIME 5 RETRYCOUNT 7 JUSTID
XAUTOCLAIM s g bob 0 0 COUNT
XAUTOCLAIM s g bob 0 0 COUNT 0
XAUTOCLAIM s g bob 0 0 NONSENSE
XAUTOCLAIM s g bob 3600000 2 JUSTID
XAUTOCLAIM s g bob 0 0 COUNT 1 JUSTID
XDEL s 2-0 3-1 4-1
XREADGROUP GROUP g ada STREAMS s 0
XCLAIM s g bob 0 2-0 JUSTID
XCLAIM s g bob 0 2-0
XAUTOCLAIM s g bob 0 0 JUSTID
XINFO STREAM s FULL COUNT
XINFO STREAM s FULL LIMIT 1
"""

LIBRARY: Final = "#!lua name=shop\\nredis.register_function"
FUNCTIONS: Final = f"""
FUNCTION LOAD "{LIBRARY}('one', function() return 1 end)"
FUNCTION LOAD "{LIBRARY}('one', function() return 2 end)"
FUNCTION LOAD "#!lua name=empty\\nreturn 1"
FUNCTION LOAD "#!lua name=shop"
FUNCTION LOAD "#!lua title=shop\\n"
FUNCTION LOAD "#!lua name=one name=two\\n"
FUNCTION LOAD "#!lua\\n"
FUNCTION LOAD "#!perl name=other\\n"
FUNCTION LOAD "#!lua name=a-b\\n"
FUNCTION LOAD "#!lua name=other\\nfunction ("
FUNCTION LOAD REPLACE "{LIBRARY}()"
FUNCTION LOAD REPLACE "{LIBRARY}({{}}, function() end)"
FUNCTION LOAD REPLACE "{LIBRARY}('one')"
FUNCTION LOAD REPLACE "{LIBRARY}{{function_name='one', callback=1}}"
FUNCTION LOAD REPLACE "{LIBRARY}{{function_name='one', colour='red'}}"
FUNCTION LOAD REPLACE "{LIBRARY}{{callback=function() end}}"
FUNCTION LOAD REPLACE "{LIBRARY}{{function_name='one', callback=function() end, flags={{'x'}}}}"
FUNCTION LIST WITHCODE WITHCODE
FUNCTION LIST LIBRARYNAME
FUNCTION LIST LIBRARYNAME s* LIBRARYNAME t*
FUNCTION LIST LIBRARYNAME t*
FUNCTION RESTORE nonsense
FUNCTION RESTORE nonsense FLUSH more
FCALL one x
FCALL one 2 key
FCALL one -1
FUNCTION FLUSH SYNC more
FUNCTION FLUSH
"""

SCRIPTS: Final = """
EVAL "return redis.error_reply()" 0
EVAL "return redis.status_reply()" 0
EVAL "return redis.status_reply(1)" 0
EVAL "return redis.sha1hex()" 0
EVAL "return {redis.sha1hex(1.5), redis.sha1hex({})}" 0
EVAL "return redis.log(redis.LOG_DEBUG)" 0
EVAL "return redis.log(redis.LOG_DEBUG, 'one', {}, 2)" 0
EVAL "return redis.setresp()" 0
EVAL "return redis.setresp(4)" 0
EVAL "return redis.setresp('three')" 0
EVAL "return redis.setresp({})" 0
EVAL "return redis.set_repl(4)" 0
EVAL "return redis.acl_check_cmd()" 0
EVAL "return redis.acl_check_cmd('GET', {})" 0
EVAL "return redis.acl_check_cmd('NONSENSE')" 0
HSET hash field value
SADD set member
ZADD scores 1.5 member
GEOADD places 15 37 member
EVAL "redis.setresp(3) return redis.call('HGETALL', 'hash')" 0
EVAL "redis.setresp(3) return redis.call('SMEMBERS', 'set')" 0
EVAL "redis.setresp(3) return redis.call('ZSCORE', 'scores', 'member')" 0
EVAL "redis.setresp(3) return redis.call('ZRANGE', 'scores', 0, -1, 'WITHSCORES')" 0
EVAL "redis.setresp(3) return redis.call('HMGET', 'hash', 'missing', 'field')" 0
EVAL "redis.setresp(3) return redis.call('GEOPOS', 'places', 'missing')" 0
EVAL "redis.setresp(3) return redis.call('INFO', 'nothing')" 0
EVAL "return redis.call('INFO', 'nothing')" 0
APPEND text one
APPEND text two
EVAL "return redis.call('GET', 'text')" 0
EVAL "return {verbatim_string={format='txt', string='text'}}" 0
EVAL "return {verbatim_string={format='txt', string=1}}" 0
EVAL "return {verbatim_string={format=1, string='text'}}" 0
"""

CONFIGURATION: Final = f"""
CONFIG SET client-output-buffer-limit "normal 0 0"
CONFIG SET client-output-buffer-limit "normal x 0 0"
CONFIG SET client-output-buffer-limit "normal 0 x 0"
CONFIG SET client-output-buffer-limit "normal 0 0 x"
CONFIG SET client-output-buffer-limit "normal 0 0 -1"
CONFIG SET oom-score-adj-values "0 200 2001"
CONFIG SET oom-score-adj-values "0 200 x"
CONFIG SET bind "{"127.0.0.1 " * 17}"
CONFIG SET cluster-announce-hostname a_b
"""

USERS: Final = """
ACL CAT read more
ACL GENPASS 1 2
ACL GENPASS x
ACL GENPASS 0
ACL GENPASS 4097
ACL LOG 1 2
ACL DRYRUN default NONSENSE
ACL SETUSER ada "&a b"
ACL SETUSER ada %RR~key
ACL SETUSER ada +select|
ACL SETUSER ada -select|1
ACL SETUSER ada +config|get|more
ACL SETUSER ada on +select|1 "(+select|2)"
ACL SETUSER ada off
ACL DRYRUN ada SELECT 1
ACL DRYRUN ada SELECT 2
ACL DELUSER ada
"""

NEWER_STREAMS: Final = """
XADD s 1-1 a 1
XGROUP CREATE s g 0
XDELEX s KEEPREF KEEPREF IDS
XDELEX s IDS 0 1-1
XDELEX s IDS 2 1-1
XNACK s g FAIL IDS 1 1-1 RETRYCOUNT
XCFGSET s IDMP-DURATION
XCFGSET s IDMP-DURATION 0
XCFGSET s IDMP-MAXSIZE 0
XCFGSET s NONSENSE 1
XIDMPRECORD s "" id 1-1
XIDMPRECORD s producer "" 1-1
XADD future 99999999999999-1 a 1
XADD future 99999999999999-2 a 1
XIDMPRECORD future producer id 99999999999999-1
XIDMPRECORD future producer id 99999999999999-1
XIDMPRECORD future producer id 99999999999999-2
XADD s 2-1 a 1
XTRIM s MAXLEN 5 IDMPAUTO producer
XTRIM s MAXLEN 5 IDMP producer id
XREADGROUP GROUP g c COUNT 1 NOACK CLAIM
"""

# Under an LRM policy, only a write resets the idle time. The exact times depend on the clock.
IDLE_TIMES: Final = (
    "local function is_old() return redis.call('OBJECT', 'IDLETIME', 'old') >= 500 end "
    "redis.call('RESTORE', 'old', 0, redis.call('DUMP', 'h'), 'IDLETIME', 1000) "
    "local restored = is_old() "
    "redis.call('HGET', 'old', 'a') "
    "local read = is_old() "
    "redis.call('HSET', 'old', 'a', 3) "
    "return {restored, read, is_old()}"
)

NEWER_SERVER: Final = f"""
HSET h a 1 b 2
HSCAN h 0 NOVALUES
HSCAN h 0 MATCH b novalues COUNT 5
HSCAN h 0 NOVALUES COUNT
HSCAN h 0 MATCH NOVALUES
HSCAN missing 0 NOVALUES
SCAN 0 NOVALUES
SADD set a
SSCAN set 0 NOVALUES
MODULE NOPE
MODULE LIST more
CONFIG SET slowlog-entry-max-argc 1
CONFIG SET maxmemory-policy allkeys-lrm
EVAL "{IDLE_TIMES}" 0
OBJECT IDLETIME missing
OBJECT FREQ h
CONFIG SET maxmemory-policy nothing
"""

VALKEY: Final = """
ZADD z 1 a 2 b
ZSCAN z 0 NOSCORES
ZSCAN z 0 noscores MATCH b
ZSCAN z 0 NOVALUES
HSETEX h XX FIELDS 1 a 1
HSETEX h NX FIELDS 1 a 2
HSETEX h NX FIELDS 1 b 3
HSETEX h XX FNX FIELDS 1 a 4
HSETEX h XX FNX FIELDS 1 c 5
HSETEX h NX XX FIELDS 1 a 6
HGETALL h
HSCAN h 0 NOSCORES
GEOADD places 13.361389 38.115556 palermo 15.087269 37.502669 catania 12.5 41.9 rome
GEOSEARCH places BYPOLYGON 3 12 37 16 36.5 14 40 ASC
BGSAVE CANCEL
BGSAVE CANCEL now
MULTI
BGSAVE SCHEDULE
BGSAVE CANCEL
EXEC
CLIENT CAPA
CLIENT CAPA unknown
CLIENT KILL TYPE PRIMARY
CONFIG SET primaryauth secret primaryuser replica
CONFIG GET masterauth
CLIENT CAPA redirect
REPLICAOF 127.0.0.1 1
PING
ZCARD z
SET key value
READONLY
ZCARD z
ZADD z 3 c
MULTI
ZADD z 3 c
EXEC
READWRITE
ZCARD z
REPLICAOF NO ONE
DEL z h places
"""

BESIDE_REDIS_7: Final = {
    "geo": GEO,
    "sorted sets": SORTED_SETS,
    "streams": STREAMS,
    "functions": FUNCTIONS,
    "scripts": SCRIPTS,
    "configuration": CONFIGURATION,
    "users": USERS,
}


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    with start_both(require_oracle()) as both:
        yield both


def compare(servers: tuple[ServerProcess, ServerProcess], protocol: int, script: str) -> None:
    """Run all lines, also after a difference, and then compare the data."""
    check = comparing(as_numbers)
    pair = Pair.connect(*servers, protocol)
    differences = []
    try:
        for line in ["FLUSHALL", *script.strip().splitlines(), "DEBUG DIGEST"]:
            try:
                check(pair, [word.replace("\\n", "\n").encode() for word in shlex.split(line)])
            except Difference:
                differences.append(pair.transcript[-1])
    finally:
        pair.close()
    assert not differences, "\n".join(differences)


@pytest.mark.parametrize("name", BESIDE_REDIS_7)
def test_options(servers: tuple[ServerProcess, ServerProcess], protocol: int, name: str) -> None:
    compare(servers, protocol, BESIDE_REDIS_7[name])


def test_newer_options(protocol: int) -> None:
    with start_both(require_newest()) as both:
        compare(both, protocol, NEWER_STREAMS + NEWER_SERVER.lstrip())


def test_options_of_valkey(protocol: int) -> None:
    with start_both(require_valkey()) as both:
        compare(both, protocol, VALKEY)
