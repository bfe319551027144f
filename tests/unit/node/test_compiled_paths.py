"""Everyday requests run in compiled modules only. An interpreted one can double their cost."""

from __future__ import annotations

import random
import sys
from collections import Counter
from pathlib import Path
from types import FrameType

import pytest

from bench.cpu.catalogue import LIBRARY, LIMITER, PROFILE, ROWS, UNLOCK
from sentrio.node.system.compilation import USE_C
from tests.support.checkout.compiled import is_compiled
from tests.support.clients.wire import Error
from tests.support.engine.inprocess import LocalServer, follow_log

REPETITIONS = 4


@pytest.mark.skipif(not USE_C, reason="the fallbacks for C are not compiled either")
@pytest.mark.parametrize(
    "directives",
    [
        (),
        ("--maxmemory", "150kb", "--maxmemory-policy", "allkeys-lru"),
        ("--notify-keyspace-events", "KEA"),
        ("--cluster-enabled", "yes"),
    ],
    ids=["plain", "full cache", "events", "cluster"],
)
def test_requests_run_in_compiled_modules(directives: tuple[str, ...], tmp_path: Path) -> None:
    calls: Counter[tuple[str, str]] = Counter()

    def note(frame: FrameType, event: str, argument: object) -> None:
        module = frame.f_globals.get("__name__", "")
        if event == "call" and module.startswith("sentrio."):
            calls[module, frame.f_code.co_name] += 1

    draw = random.Random(1)
    found = {}
    with LocalServer("--dir", str(tmp_path), *directives) as server:
        client = server.connect()
        if "--cluster-enabled" in directives:
            client("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
            for _ in range(3):
                server.advance(5)
        follow_log(server)
        for script in (LIMITER, UNLOCK, PROFILE):
            client("SCRIPT", "LOAD", script)
        client("FUNCTION", "LOAD", LIBRARY)
        for row in ROWS:
            calls.clear()
            for _ in range(REPETITIONS):
                for request in row.draw(draw):
                    if request[0] == b"XREADGROUP":
                        client("XGROUP", "CREATE", request[-2], "workers", 0, "MKSTREAM")
                    sys.setprofile(note)
                    try:
                        reply = client(*request)
                    finally:
                        sys.setprofile(None)
                    assert not isinstance(reply, Error), (request, reply)
            for (module, function), count in calls.items():
                is_clock = module.endswith("system.clock")  # real ones are functions in C
                if count >= REPETITIONS and not is_clock and not is_compiled(module):
                    found[f"{module}: {function}"] = row.name
    assert not found, "\n".join(f"{place} ({row})" for place, row in found.items())
