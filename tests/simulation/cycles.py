"""Checks the workload for reference cycles: ``SENTRIO_PURE=1 python -m tests.simulation.cycles``.

Two rules of `node/system/collector.py` are checked:

- None of our objects becomes garbage as part of a cycle. A server may have frozen the object, and
  would then never free it. The few exemptions are in ``EXEMPT``.
- No instance of a class that is declared ``acyclic`` can be part of a cycle. Compiled, such an
  instance is invisible to the collector, which is why this check needs the interpreted core.

The arguments are seeds. Each violation is printed, and the exit code is then 1.
"""

from __future__ import annotations

import gc
import importlib
import re
import sys
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, Final

import sentrio
from sentrio.node.engine.engine import Engine
from sentrio.node.engine.session import Session
from sentrio.node.keyspace.keyspace import Keyspace
from sentrio.node.lua.portable import PortableMachine
from sentrio.node.lua.sandbox import Sandbox
from sentrio.node.modules.json.scanner import compact
from sentrio.node.rdb.reader import RdbReader
from sentrio.node.structures.collection import Limits
from sentrio.sentinel.config_file import ConfigReader
from tests.simulation.everything import Simulation, run_workload
from tests.support.engine.inprocess import LocalServer
from tests.support.engine.keyspaces import CODECS
from tests.workload.churn import ChurnWorkload
from tests.workload.sync_rounds import draw_sync_deployment

ACYCLIC_CLASS: Final = re.compile(r"^@mypyc_attr\(.*\bacyclic=True.*\nclass (\w+)", re.MULTILINE)
# These objects lead to nearly everything in a server, including the objects that refer to them.
ROOTS: Final = (Engine, Keyspace, Session)
# Cycles that are left to the collector. Exceptions hardly live long enough to be frozen, a sentinel
# has one ConfigReader at its start, and only installations without a compiler have the other two.
EXEMPT: Final = (BaseException, ConfigReader, PortableMachine, Sandbox)
MAX_SAMPLES: Final = 100  # instances of each acyclic class
# Requests that create the acyclic objects which a short run of the workload may miss.
REQUESTS: Final = """
    PFADD hll a; BITFIELD bits GET u8 0; RPUSH list 1; SORT list; SCAN 0 COUNT 5
    HSET hash f v; HEXPIRE hash 100 FIELDS 1 f; HGETEX hash EX 9 FIELDS 1 f; HGETALL hash
    SADD set a; SMEMBERS set; GEOADD geo 1 1 a; ZRANGE geo 0 1 BYSCORE
    GEOSEARCH geo FROMLONLAT 1 1 BYRADIUS 5 km; XADD stream MAXLEN 5 * f v
    XGROUP CREATE stream g 0; XREADGROUP GROUP g c STREAMS stream >; XINFO STREAM stream
    JSON.SET doc $ {"a":[1]}; JSON.ARRAPPEND doc $..a 2; JSON.GET doc INDENT x $..a
"""
ONE_KEY_RDB: Final = b"REDIS0009\x00\x03key\x05value\xff" + bytes(8)
PLAN: Final = (["fail over", "move whole", "long script"], ["kill", "disconnect"])


def list_referents(holder: object) -> list[object]:
    """Return what an object refers to. Of a function, only its closure and its defaults count."""
    if isinstance(holder, FunctionType):
        return [holder.__closure__, holder.__defaults__]
    return gc.get_referents(holder)


def walk(starts: Iterable[object], is_followed: Callable[[object], bool]) -> dict[int, object]:
    """Return the objects that ``starts`` refer to, directly or indirectly, by their IDs.

    Objects for which ``is_followed`` is false are neither returned nor followed.
    """
    found: dict[int, object] = {}
    pending = list(starts)
    while pending:
        for each in list_referents(pending.pop()):
            if id(each) not in found and is_followed(each):
                found[id(each)] = each
                pending.append(each)
    return found


def must_break_cycles(instance: object) -> bool:
    """Return whether an object belongs to one of our classes, and is not exempt."""
    return type(instance).__module__.startswith("sentrio.") and not isinstance(instance, EXEMPT)


def find_cycles(garbage: Collection[object]) -> set[str]:
    """Describe the cycles among unreachable objects that include any of ours.

    The remains of servers that have ended do not count, and neither do the simulator's own cycles.
    """
    left = {id(each) for each in garbage}
    servers = [each for each in garbage if isinstance(each, Engine)]
    left -= walk(servers, lambda each: id(each) in left).keys()
    left -= {id(each) for each in garbage if type(each).__module__.startswith("tests.")}
    cycles = set()
    for start in garbage:
        if id(start) in left and must_break_cycles(start):
            reached = walk([start], lambda each: id(each) in left)
            if id(start) in reached:
                cycles.add(f"A garbage cycle includes {type(start).__qualname__}")
    return cycles


class AcyclicSamples:
    """Keeps the first instances of each class that is declared acyclic, to examine them later."""

    def __init__(self) -> None:
        self._samples: dict[type, list[object]] = {}
        self._violations: set[str] = set()
        package = Path(sentrio.__file__).parent
        for folder in ("cluster", "node", "sentinel"):
            for path in (package / folder).rglob("*.py"):
                module = ".".join(path.relative_to(package.parent).with_suffix("").parts)
                for name in ACYCLIC_CLASS.findall(path.read_text()):
                    self._watch(getattr(importlib.import_module(module), name))

    def _watch(self, kind: Any) -> None:
        samples = self._samples[kind] = []
        initialize = kind.__init__

        def initialize_and_keep(instance: object, *arguments: object, **options: object) -> None:
            initialize(instance, *arguments, **options)
            if len(samples) < MAX_SAMPLES:
                samples.append(instance)
                self._examine(instance)

        kind.__init__ = initialize_and_keep

    def _examine(self, instance: object) -> None:
        name = type(instance).__qualname__

        def is_followed(each: object) -> bool:
            if each is instance or isinstance(each, ROOTS):
                self._violations.add(f"{name} is declared acyclic, but can be part of a cycle")
            return not isinstance(each, (type, ModuleType, *ROOTS))

        walk([instance], is_followed)

    def find_violations(self) -> set[str]:
        """Describe the declarations that are wrong or untested, and drop the samples."""
        instances = [each for samples in self._samples.values() for each in samples]
        for instance in instances:
            self._examine(instance)
        for kind, samples in self._samples.items():
            samples.clear()
            if not any(isinstance(each, kind) for each in instances):
                self._violations.add(f"No {kind.__qualname__} was created: add to REQUESTS")
        return self._violations


def main(seeds: list[int]) -> int:
    """Run the workload with each seed, print the violations, and return the exit code."""
    assert not sentrio.IS_COMPILED, "set SENTRIO_PURE=1"
    samples = AcyclicSamples()
    gc.collect()
    gc.freeze()
    gc.disable()
    with LocalServer() as server:
        client = server.connect()
        for request in re.split("[;\n]", REQUESTS.strip()):
            client(*request.split())
        client("SET", "compressed", "x" * 10_000)
    compact(b"[]")  # only the compiled core calls the JSON scanner
    RdbReader(CODECS, Limits()).feed(ONE_KEY_RDB)
    for seed in seeds:

        def make(platform: Simulation, seed: int = seed) -> ChurnWorkload:
            return ChurnWorkload(draw_sync_deployment(platform, seed, cluster_share=1.0), repeats=1)

        run_workload(seed, None, make, PLAN)
    violations = samples.find_violations()
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    violations |= find_cycles(gc.garbage)
    print(*sorted(violations), sep="\n")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main([int(word) for word in sys.argv[1:]]))
