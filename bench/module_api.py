"""The rate limiter of the guide to modules, beside the same logic in Lua on Redis."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from typing import Final

from bench.benchmark import benchmark, rounds_option, seconds_option
from bench.load import (
    FIFTY_CLIENTS,
    PIPELINED,
    Contender,
    Figures,
    Setting,
    Workload,
    measure,
    must,
)
from bench.programs import Servers
from bench.results import Measurement, Table, max_ratio
from sentrio.testing import ServerProcess
from tests.support.samples.modules import LIMITER

SCRIPT: Final = """
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], ARGV[2]) end
return count <= tonumber(ARGV[1])
"""
REQUESTS: Final = Workload(
    "rate limiter",
    ["key:__rand_int__", "100", "60"],
    lambda client: must(client("SCRIPT", "LOAD", SCRIPT)),
)


class Limiter(Contender):
    """A server, and the words with which a request to its rate limiter begins."""

    def __init__(self, server: ServerProcess, words: Sequence[str]) -> None:
        super().__init__(server)
        self._words = words

    def send(self, workload: Workload, setting: Setting, count: int) -> Figures:
        complete = Workload(workload.name, [*self._words, *workload.arguments])
        return super().send(complete, setting, count)


@benchmark(rounds_option(3), seconds_option(2.5), needs=["redis-benchmark"])
def run(servers: Servers, rounds: int, seconds: float) -> Iterator[Table]:
    """A rate limiter as a Python module, and as a Lua script on Redis.

    The figure is the server's processor time for each request from 50 clients.
    """
    ours, theirs = servers.pair
    digest = hashlib.sha1(SCRIPT.encode()).hexdigest()
    rows = []
    with ServerProcess(ours, "--loadmodule", LIMITER) as node, ServerProcess(theirs) as redis:
        limiters = [Limiter(node, ["limiter.allow"]), Limiter(redis, ["evalsha", digest, "1"])]
        for setting in (FIFTY_CLIENTS, PIPELINED):
            module, script = measure(limiters, REQUESTS, setting, rounds, seconds)
            name = f"{REQUESTS.name}, pipeline {setting.pipeline}"
            rows.append(Measurement(name, "µs", module.cpu, script.cpu, max_ratio(1.0)))
    yield Table("A module in Python", rows)
