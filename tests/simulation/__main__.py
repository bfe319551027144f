"""``python -m tests.simulation --world everything --seeds 1000 --first 1 [--trace]``.

Run one seed after another. For each seed that fails, print the failure and the command that
reproduces it with a trace. The exit code is then 1.

The hashes of strings decide the order of elements in tables. The command restarts itself with
PYTHONHASHSEED=0, so that they are the same in each run, and with SENTRIO_CHECK_INVARIANTS=1.
"""

from __future__ import annotations

import argparse
import gc
import os
import sys
import time
import traceback

from tests.simulation.trace import echo_to_output
from tests.simulation.worlds import WORLDS
from tests.workload.platform import Broken

ENVIRONMENT = {"PYTHONHASHSEED": "0", "SENTRIO_CHECK_INVARIANTS": "1"}
SHOWN = 25
"""The number of failed seeds that are described in full."""


def parse(arguments: list[str]) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation")
    parser.add_argument("--world", choices=sorted(WORLDS), default="everything")
    parser.add_argument("--seeds", type=int, default=100, help="how many runs")
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--trace", action="store_true", help="print what happens")
    parser.add_argument("--seconds", type=float, default=0.0, help="stop after so long")
    return parser.parse_args(arguments)


def main(arguments: list[str]) -> int:
    """Run the seeds, and return the exit code."""
    options = parse(arguments)
    world = WORLDS[options.world]
    broken: list[int] = []
    totals: dict[str, int] = {}
    began = time.monotonic()
    runs = 0
    for seed in range(options.first, options.first + options.seeds):
        if options.seconds and time.monotonic() - began > options.seconds:
            break
        runs += 1
        try:
            trace, counts = world(seed, echo_to_output(options.trace))
        except Broken as error:
            tell(options.world, seed, str(error), len(broken))
            broken.append(seed)
        except Exception:
            tell(options.world, seed, traceback.format_exc(), len(broken))
            broken.append(seed)
        else:
            for name, count in counts.items():
                totals[name] = totals.get(name, 0) + count
            if options.trace:
                print(f"seed {seed}: {trace.count} lines, digest {trace.digest}")
    taken = time.monotonic() - began
    print(", ".join(f"{name}: {count}" for name, count in sorted(totals.items())))
    print(f"{options.world}: {runs} seeds in {taken:.1f} s, {len(broken)} broken", *broken)
    return 1 if broken else 0


def tell(world: str, seed: int, why: str, before: int) -> None:
    """Print what has failed, and how to reproduce it."""
    if before < SHOWN:
        print(f"seed {seed} of {world} has broken:\n{why}")
        print(f"  python -m tests.simulation --world {world} --first {seed} --seeds 1 --trace")
        sys.stdout.flush()


if __name__ == "__main__":
    if not os.environ.items() >= ENVIRONMENT.items():
        os.environ.update(ENVIRONMENT)
        os.execv(sys.executable, [*sys.orig_argv])
    gc.freeze()  # or each collection would visit all modules
    gc.set_threshold(50_000)
    sys.exit(main(sys.argv[1:]))
