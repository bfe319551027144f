"""The table of JSON requests. No server that the differential tests compare with has the module."""

from __future__ import annotations

from typing import Final

from tests.differential.grammar import Command, among, keys, mostly, optional, some

SMALL: Final = b'{"n":1,"s":"x","b":true,"a":[1,2.5,"y",[false]],"o":{"n":2,"a":[],"s":""}}'
LARGE: Final = SMALL[:-1] + b',"padding":"%b"}' % (b"-" * 1100)  # can become hot

key = keys(b"j1", b"j2")
document = among(SMALL, LARGE)
value = among(
    b"1", b"2.50", b'"\\u00e9"', b"null", b"[[], 1]", b'{"n": null, "o": {"a": [3]}}', b"{"
)
path = among(
    *(b"$", b".", b"$.*", b"$..*", b"$.o", b".o.new", b"$.new", b"$..a", b"$.a[0,0,-1]"),
    *(b"$.a[1:]", b"$..[?(@.n > 1)]", b"$.a[9]", b"$["),
)
to_number = mostly(among(b"$..n", b"n", b"$.a[*]"), path)
to_array = mostly(among(b"$..a", b".a", b"$..*"), path)
number = among(b"2", b"-1", b"0.5", b"1e308", b"4611686018427387904")
index = among(b"0", b"1", b"-1", b"3")

COMMANDS: Final = [
    Command("JSON.SET", key, b"$", document, weight=6),
    Command("JSON.SET", key, path, value, optional(among(b"NX", b"XX")), weight=2),
    Command("JSON.SET", key, b"$.a", b"[1, 0.123456]", b"FPHA", among(b"BF16", b"FP32")),
    Command("JSON.MSET", key, b"$", document, some(key, path, value, least=0, most=2)),
    Command("JSON.MERGE", key, path, value, weight=2),
    *(Command(name, key, path) for name in ("JSON.DEL", "JSON.FORGET", "JSON.CLEAR")),
    *(Command(f"JSON.NUM{name}BY", key, to_number, number) for name in ("INCR", "MULT", "POW")),
    Command("JSON.TOGGLE", key, among(b".b", b"$..*")),
    Command("JSON.STRAPPEND", key, mostly(among(b"$..s"), path), b'"z\\n"'),
    Command("JSON.ARRAPPEND", key, to_array, some(value)),
    Command("JSON.ARRINSERT", key, to_array, index, value),
    Command("JSON.ARRPOP", key, to_array, optional(index)),
    Command("JSON.ARRTRIM", key, to_array, index, index),
    Command("JSON.ARRINDEX", key, to_array, value),
    Command("JSON.GET", key, some(path, least=0), weight=2),
    Command("JSON.MGET", some(key), path),
    *(Command(f"JSON.{name}", key, path) for name in ("TYPE", "RESP", "OBJKEYS", "STRLEN")),
    Command("COPY", key, key, b"REPLACE"),
    Command("RENAME", key, key),
]
