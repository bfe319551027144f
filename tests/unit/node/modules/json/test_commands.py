"""The replies of the JSON commands, and what they leave in the document."""

from __future__ import annotations

from typing import Final

import pytest

from tests.support.clients.wire import OK, Error, render
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_all, read_log

DOCUMENT: Final = '{"n":1,"s":"x","b":true,"a":[1,2.0,"y"],"o":{"n":"z","a":[]}}'
NO_KEY: Final = "-ERR could not perform this operation on a key that doesn't exist"

# Each paragraph starts from DOCUMENT in the key k. A line is a request, its reply, and that of
# RESP3 if it differs in more than its nulls.
TRANSCRIPTS: Final = r"""
JSON.GET k $..n                       -> '[1,"z"]'
JSON.GET k ..n                        -> '1'
JSON.GET k a NOESCAPE                 -> '[1,2.0,"y"]'
JSON.GET k n s                        -> '{"n":1,"s":"x"}'
JSON.GET k n $.no                     -> '{"n":[1],"$.no":[]}'
JSON.GET k n no                       -> -ERR Path does not exist
JSON.GET k .no                        -> -ERR Path does not exist
JSON.GET no $                         -> _
JSON.GET k INDENT > NEWLINE / SPACE _ o -> '{/>"n":_"z",/>"a":_[]/}'
JSON.GET k INDENT                     -> -ERR wrong number of arguments for 'json.get' command
JSON.GET k INDENT _________________________________ -> -ERR INDENT, NEWLINE and SPACE can have at most 32 bytes
JSON.GET k FORMAT EXPAND $.o b        -> RESP2 -> [[%{'n': 'z', 'a': []}], [#t]]
JSON.GET k FORMAT EXPAND1 $.a[*]      -> RESP2 -> [[1, ,2, '"y"']]
JSON.MGET k no text $.n               -> ['[1]', _, _]
JSON.MGET k .no                       -> [_]
JSON.GET text                         -> -WRONGTYPE Operation against a key holding the wrong kind of value

JSON.TYPE k $.a[*]                    -> ['integer', 'number', 'string'] -> [['integer', 'number', 'string']]
JSON.TYPE k                           -> 'object' -> ['object']
JSON.TYPE k no                        -> _ -> [_]
JSON.RESP k o                         -> [+{, 'n', 'z', 'a', [+[]]
JSON.RESP k $["b","a"]                -> [+true, [+[, 1, '2', 'y']] -> [+true, [+[, 1, ,2, 'y']]
JSON.OBJKEYS k $["n","o"]             -> [_, ['n', 'a']]
JSON.OBJKEYS k n                      -> -ERR Path does not exist or not an object
JSON.OBJLEN k                         -> 5
JSON.OBJLEN k no                      -> _
JSON.OBJLEN k n                       -> -WRONGTYPE wrong type of path value - expected object
JSON.DEBUG MEMORY k $..a              -> [11, 2]
JSON.DEBUG MEMORY no                  -> 0

JSON.SET k $.new 1 XX                 -> _
JSON.SET k $.new 1 NX                 -> +OK
JSON.SET k $.new 2 NX                 -> _
JSON.SET k $ 2 NX                     -> _
JSON.SET k $ 2 NX XX                  -> -ERR syntax error
JSON.SET k $.no.new 1                 -> _
JSON.SET k $..no 1                    -> -Err wrong static path
JSON.SET k $.a[3] 1                   -> -ERR array index out of range
JSON.SET no $.a 1                     -> -ERR new objects must be created at the root
JSON.SET k $ {a}                      -> -key must be a string at line 1 column 2
JSON.SET k $ 1e999                    -> -number out of range at line 1 column 5
JSON.SET k $ 1 FORMAT BSON            -> -REFUSED FORMAT BSON is not supported. Send the value as JSON.
JSON.SET k $..* []                    -> +OK
JSON.ARRAPPEND k n 1                  -> 1
JSON.GET k                            -> '{"n":[1],"s":[],"b":[],"a":[],"o":[],"new":[]}'

JSON.SET k . [1.50,1E2,-0,1e-0,"-0,",1e16,18446744073709551616,"\u0041\/",{"a":1,"b":2,"a":3}] -> +OK
JSON.GET k -> '[1.5,100.0,-0.0,1.0,"-0,",1e16,1.8446744073709552e19,"A/",{"a":3,"b":2}]'
JSON.SET k $ [[1,3.14159],[1,"a"]] FPHA fp16 -> +OK
JSON.SET k $ [70000] FPHA FP16        -> -value out of range for F16
JSON.GET k                            -> '[[1.0,3.14],[1,"a"]]'

JSON.MSET k $.n 2 new $ { k $.s 3     -> -EOF while parsing a value at line 1 column 1
JSON.MSET k $.n 2 new $.n 3           -> -ERR new objects must be created at the root
JSON.MSET k $.n 2 new $ {"n":3} k a [] k a[1] 4 -> +OK
JSON.MGET k new $["n","a"]            -> ['[2,[]]', '[3]']

JSON.MERGE k $ {"n":null,"a":{"b":null,"c":[null]},"o":{"a":null,"x":1}} -> +OK
JSON.MERGE k $.new {"a":null}         -> +OK
JSON.MERGE k $.no.new 1               -> _
JSON.GET k -> '{"s":"x","b":true,"a":{"c":[null]},"o":{"n":"z","x":1},"new":{"a":null}}'
JSON.MERGE new $ 1                    -> +OK

JSON.DEL k $.a[0,2,0]                 -> 2
JSON.FORGET k $..n                    -> 2
JSON.DEL k no                         -> 0
JSON.GET k                            -> '{"s":"x","b":true,"a":[2.0],"o":{"a":[]}}'
JSON.DEL k $..*                       -> 4
JSON.GET k                            -> _

JSON.CLEAR k $..*                     -> 3
JSON.CLEAR k $.*                      -> 0
JSON.CLEAR no                         -> NO_KEY
JSON.GET k                            -> '{"n":0,"s":"x","b":true,"a":[],"o":{}}'

JSON.NUMINCRBY k $.a[*] 1             -> '[2,3.0,null]' -> [2, ,3, _]
JSON.NUMMULTBY k $.a[0,0] 2           -> '[4,8]' -> [4, 8]
JSON.NUMPOWBY k a[0] 2                -> '64' -> [64]
JSON.NUMPOWBY k a[0] 999999999999     -> -ERR numeric overflow
JSON.NUMMULTBY k $..* 1e307           -> -result is not a number
JSON.NUMINCRBY k n 9223372036854775807 -> -ERR numeric overflow
JSON.SET u $ [12345678901234567890]   -> +OK
JSON.NUMINCRBY u [0] 1                -> '12345678901234567891' -> [(12345678901234567891]
JSON.NUMMULTBY u [0] 2                -> -ERR numeric overflow
JSON.NUMINCRBY k n true               -> -bad input number
JSON.NUMINCRBY k s 1                  -> -ERR Path does not exist or does not contains a number -> [_]

JSON.TOGGLE k b                       -> 'false'
JSON.TOGGLE k $["b","n"]              -> [1, _]
JSON.STRAPPEND k $..n "é"             -> [_, 3]
JSON.STRAPPEND k "a"                  -> -ERR Path does not exist or not a string
JSON.STRAPPEND k s 1                  -> -WRONGTYPE wrong type of path value - expected string
JSON.STRLEN k o.n                     -> 3
JSON.STRLEN no                        -> _
JSON.STRLEN no $                      -> NO_KEY

JSON.ARRINSERT k $..a 1 0             -> -ERR index out of bounds
JSON.ARRAPPEND k $..a true [2]        -> [5, 2]
JSON.ARRINSERT k a -1 2               -> 6
JSON.ARRINDEX k $..a true             -> [3, 0]
JSON.ARRINDEX k a 2                   -> 4
JSON.ARRINDEX k a 2 0 -2              -> -1
JSON.ARRPOP k $..a                    -> ['[2]', '[2]']
JSON.ARRPOP k a -99                   -> '1'
JSON.ARRTRIM k $..a 1 -2              -> [2, 0]
JSON.ARRPOP k o.a                     -> _
JSON.ARRLEN k $.*                     -> [_, _, _, 2, _]
JSON.ARRLEN k                         -> -ERR Path does not exist or not an array
JSON.GET k a                          -> '["y",true]'
JSON.ARRPOP k FORMAT EXPAND $.a       -> RESP2 -> [#t]
"""  # noqa: E501
ABBREVIATIONS: Final = {"NO_KEY": NO_KEY, "RESP2": "-ERR FORMAT argument is not supported on RESP2"}


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("lines", TRANSCRIPTS.strip().split("\n\n"), ids=lambda t: t.split()[0])
def test_transcript(server: LocalServer, lines: str, protocol: int) -> None:
    client = server.connect(protocol)
    client("SET", "text", "x")
    client("JSON.SET", "k", "$", DOCUMENT)
    for line in lines.splitlines():
        request, *replies = line.split(" -> ")
        expected = replies[0 if protocol == 2 else -1]
        before = client("JSON.GET", "k")
        reply = client(*request.split())
        assert render(reply).replace("$-1", "_") == ABBREVIATIONS.get(expected, expected), request
        assert not isinstance(reply, Error) or client("JSON.GET", "k") == before


def test_help(client: LocalClient) -> None:
    assert "MEMORY <key> [path]" in render(client("JSON.DEBUG", "HELP"))


def test_only_changes_are_announced_and_logged(server: LocalServer, client: LocalClient) -> None:
    client("CONFIG", "SET", "notify-keyspace-events", "Kd")
    listener = server.connect()
    listener("SUBSCRIBE", "__keyspace@0__:k")
    log = follow_log(server)
    changes = [f"SET k $ {DOCUMENT}", "TOGGLE k b", "FORGET k n", "DEL k $.*"]
    for change in changes:
        for request in (change, "TOGGLE k $.s", "DEL k no", "ARRINSERT k $..a 1 0"):
            client(*f"JSON.{request}".split())
    assert read_log(log) == [f"JSON.{change}".encode().split() for change in changes]
    events = (b"json.set", b"json.toggle", b"json.del", b"json.del")
    assert read_all(listener) == [[b"message", b"__keyspace@0__:k", event] for event in events]


def test_set_keeps_the_ttl(client: LocalClient) -> None:
    client("JSON.SET", "k", "$", "1")
    client("EXPIRE", "k", 100)
    client("JSON.SET", "k", "$", "2")
    assert client("TTL", "k") == 100


def test_depth_is_limited(client: LocalClient) -> None:
    def nest(depth: int) -> str:
        return "[" * depth + "]" * depth

    too_deep = Error(b"ERR recursion limit exceeded")
    assert client("JSON.SET", "k", "$", nest(127)) == OK
    assert isinstance(client("JSON.RESP", "k"), list)
    assert client("JSON.SET", "k", "$", nest(128)) == too_deep
    assert client("JSON.SET", "k", "$", nest(100_000)) == too_deep
    for command in ("JSON.SET", "JSON.MSET", "JSON.MERGE"):
        assert client(command, "k", "$[0]", nest(127)) == too_deep
    assert client("JSON.ARRAPPEND", "k", "$..*", "[]") == too_deep
    assert client("JSON.GET", "k", "SPACE", " ") == nest(127).encode()
