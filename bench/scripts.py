"""Scripts that do more work than those of :mod:`bench.cpu`."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Final

from bench.benchmark import (
    benchmark,
    report_progress,
    rounds_option,
    seconds_option,
)
from bench.load import (
    FIFTY_CLIENTS,
    Workload,
    compare,
    measure,
    must,
    start_contenders,
)
from bench.programs import Servers
from bench.results import (
    Table,
    min_ratio,
)
from tests.support.clients.wire import Client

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


def _prepare(client: Client) -> None:
    for text in (LOOP, JSON, MESSAGE_PACK):
        must(client("SCRIPT", "LOAD", text))


def _call(name: str, text: str) -> Workload:
    digest = hashlib.sha1(text.encode()).hexdigest()
    return Workload(name, ["evalsha", digest, "1", "key:__rand_int__"], _prepare)


# With the least share of Redis's requests/s.
WORKLOADS: Final = (
    (_call("1,000 INCRs in a loop", LOOP), 0.35),
    (_call("JSON document", JSON), 0.35),
    (_call("MessagePack document", MESSAGE_PACK), 0.35),
    (Workload("first EVAL of 50 kB", ["eval", f"{LONG}__rand_int__", "0"]), 0.33),
)


@benchmark(rounds_option(3), seconds_option(2.5), needs=["redis-benchmark"])
def run(servers: Servers, rounds: int, seconds: float) -> Iterator[Table]:
    """Long scripts, JSON and MessagePack, and compiling a script.

    redis-benchmark sends the requests from 50 clients. The documents have 100 objects and 10 kB. A
    first EVAL has to compile its script, which differs in each request.
    """
    rows = []
    with start_contenders(servers.pair) as contenders:
        for workload, bound in WORKLOADS:
            report_progress(workload.name)
            figures = measure(contenders, workload, FIFTY_CLIENTS, rounds, seconds)
            rows += compare(workload.name, figures, min_ratio(bound))
    yield Table("Scripts", rows)
