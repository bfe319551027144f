"""Everyday requests run in compiled modules only. An interpreted one can double their cost."""

from __future__ import annotations

import ast
import random
import sys
from collections import Counter
from pathlib import Path
from types import FrameType

import pytest

from bench.cpu.catalogue import LIBRARY, LIMITER, PROFILE, ROWS, UNLOCK
from sentrio.node.system.compilation import USE_C
from tests.inprocess import LocalServer, follow_log
from tests.installation import ROOT
from tests.wire import Error

REPETITIONS = 4


def list_compiled_modules() -> set[str]:
    """Return the paths of the modules that `setup.py` has mypyc compile."""
    tree = ast.parse((ROOT / "setup.py").read_text())
    lists = {
        ast.unparse(each.targets[0]): ast.literal_eval(each.value)
        for each in tree.body
        if isinstance(each, ast.Assign) and ast.unparse(each.targets[0]) in ("CORE", "INTERPRETED")
    }
    paths = [path.relative_to(ROOT) for pattern in lists["CORE"] for path in ROOT.glob(pattern)]
    return {str(path) for path in paths if not any(map(path.match, lists["INTERPRETED"]))}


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
            calls[module.replace(".", "/") + ".py", frame.f_code.co_name] += 1

    compiled = list_compiled_modules()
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
                is_clock = module.endswith("system/clock.py")  # real ones are functions in C
                if count >= REPETITIONS and module not in compiled and not is_clock:
                    found[f"{module}: {function}"] = row.name
    assert not found, "\n".join(f"{place} ({row})" for place, row in found.items())
