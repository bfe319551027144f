"""Scripts: requests/s of EVALSHA, and of EVAL with scripts that the server does not know yet."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Final

from bench.load import (
    Comparison,
    Setting,
    Workload,
    compare,
    fill_strings,
    must,
    start_contenders,
)
from tests.wire import Client

GET: Final = "return redis.call('GET', KEYS[1])"
LOOP: Final = "for i = 1, 1000 do redis.call('INCR', 'counter') end"
# Encodes and decodes a document of 10 kB.
DOCUMENT: Final = """
local document = {}
for i = 1, 100 do
    document[i] = {id = i, name = 'some name or other', tags = {'one', 'two', 'three'}, rate = 0.5}
end
return #%s.%s(%s.%s(document))
"""
JSON: Final = DOCUMENT % ("cjson", "decode", "cjson", "encode")
MESSAGE_PACK: Final = DOCUMENT % ("cmsgpack", "unpack", "cmsgpack", "pack")
# A script of 50 kB in one line, as redis-benchmark needs it. It differs in each request.
LINE: Final = "function library.convert_%d(value) return value and value.name or '' .. %d end "
LINES: Final = "".join([LINE % (number, number) for number in range(650)])
LONG: Final = f"local library = {{}} {LINES}return 1 -- "

ALL_CLIENTS: Final = Setting("50 clients", 50, 1, 0.35)
PIPELINE: Final = Setting("50 clients, pipeline 16", 50, 16, 0.40)


def _prepare(client: Client, count: int) -> int:
    for text in (GET, LOOP, JSON, MESSAGE_PACK):
        must(client("SCRIPT", "LOAD", text))
    return fill_strings(client, count)


def _call(name: str, text: str) -> Workload:
    digest = hashlib.sha1(text.encode()).hexdigest()
    return Workload(name, ["evalsha", digest, "1", "key:__rand_int__"], _prepare)


RACES: Final = (
    (_call("EVALSHA with a GET", GET), ALL_CLIENTS.with_name("50 clients", 0.85)),
    (_call("EVALSHA with a GET", GET), PIPELINE),
    (_call("1,000 INCRs in a loop", LOOP), ALL_CLIENTS),
    (_call("JSON document", JSON), ALL_CLIENTS),
    (_call("MessagePack document", MESSAGE_PACK), ALL_CLIENTS),
    (
        Workload("first EVAL of 50 kB", ["eval", f"{LONG}__rand_int__", "0"]),
        ALL_CLIENTS.with_name("50 clients", 0.33),
    ),
)


def examine_scripts(
    ours: list[str],
    theirs: list[str],
    rounds: int,
    seconds: float,
    tell: Callable[[str], object],
) -> list[Comparison]:
    """Measure both servers in turns."""
    found: list[Comparison] = []
    with start_contenders(ours, theirs) as contenders:
        for workload, setting in RACES:
            found.append(compare(*contenders, workload, setting, rounds, seconds))
            tell(f"{workload.name}, {setting.name}: {found[-1].ratio:.2f}")
    return found
