"""Tests a seeded sample of cosmic-ray's mutants of the kernel, on a copy of the checkout.

Prints each mutant with the first test that fails. A survivor may be harmless, so it is no error.

cosmic-ray lists the mutants of the kernel, and the seed draws 100 of those outside type
annotations. Any change to the kernel can change the sample.

Each mutant gets the related unit tests, and if it survives them, the related simulation tests. Long
tests are left out.
"""

from __future__ import annotations

import argparse
import ast
import difflib
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names

from tests.support.checkout.installation import ROOT
from tests.support.checkout.kernel import list_kernel

SAMPLE_SIZE: Final = 100
# A mutant may loop forever. Unlike a timeout, this limit does not depend on the machine's load.
MAX_PROCESSOR_SECONDS: Final = 400
MAX_MEMORY_KB: Final = 4_000_000
WORLD: Final = "test_simulation.py::test_each_world_keeps_its_invariants"


class RelatedTests(NamedTuple):
    """Paths within the two folders of `tests`, separated by blanks, in the order of their runs."""

    unit: str
    simulation: str


SYNC: Final = RelatedTests(
    "node/replication/sync node/replication/test_link_machine.py",
    f"{WORLD}[sync] test_sync_scenarios.py",
)
LOGS: Final = RelatedTests(
    "node/replication/test_link_machine.py node/replication/test_history.py "
    "node/replication/test_link.py node/replication/test_restart.py",
    "test_catch_up.py",
)
# The keys are the beginnings of the kernel's paths.
RELATED: Final = {
    "node/consensus/": SYNC,
    "node/replication/sync/": SYNC,
    "node/replication/": LOGS,
    "node/persistence/": LOGS,
    "sentinel/": RelatedTests("sentinel/monitor", f"{WORLD}[sentinel]"),
    "sentrio/catalog/": RelatedTests("sentrio/catalog", "test_catalog.py"),
    "cluster/managed/": RelatedTests(
        "cluster/managed",
        "test_ownership_properties.py safety/test_ownership.py test_sync_slots.py "
        "safety/test_restored_volumes.py test_catalog.py",
    ),
    "cluster/transactions/": RelatedTests(
        "cluster/transactions",
        f"{WORLD}[cross-slot] test_parallel_commits.py test_in_doubt.py test_cross_slot.py",
    ),
}


class Mutant(NamedTuple):
    path: Path
    line: int
    operator: str
    occurrence: int


def list_mutants(root: Path, path: Path) -> Iterator[Mutant]:
    """Yield a file's mutants, except those in type annotations, which are never evaluated."""
    source = (root / path).read_text(encoding="utf-8")
    annotations = [
        ((each.lineno, each.col_offset), (each.end_lineno, each.end_col_offset))
        for node in ast.walk(ast.parse(source))
        if (each := getattr(node, "annotation", None) or getattr(node, "returns", None))
    ]
    nodes = list(ast_nodes(get_ast(source)))
    for name in sorted(operator_names()):
        if get_operator(name).arguments():
            continue
        operator = get_operator(name)()
        starts = (start for node in nodes for start, _ in operator.mutation_positions(node))
        for occurrence, start in enumerate(starts):
            if not any(first <= start < end for first, end in annotations):
                yield Mutant(path, start[0], name, occurrence)


def find_related(mutant: Mutant) -> RelatedTests:
    return next(tests for start, tests in RELATED.items() if str(mutant.path).startswith(start))


def run_tests(root: Path, tests: RelatedTests) -> tuple[str, str] | None:
    """Return the folder and the name of the first test that fails, or None if all pass."""
    limits = f'ulimit -S -c 0 -t {MAX_PROCESSOR_SECONDS} -v {MAX_MEMORY_KB}; exec "$@"'
    pytest = [sys.executable, "-m", "pytest", "-qx", "--tb=no", "--timeout=0"]
    environment = os.environ | {"PYTHONPATH": str(root), "PYTHONHASHSEED": "0"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    for folder, names in tests._asdict().items():
        if not names:
            continue
        paths = [f"tests/{folder}/{name}" for name in names.split()]
        done = subprocess.run(
            ["bash", "-c", limits, "bash", *pytest, *paths],
            cwd=root,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode == -signal.SIGXCPU:
            return folder, "a test that does not end"
        if done.returncode:
            failed = re.search(r"^(?:FAILED|ERROR) (\S+)", done.stdout, re.MULTILINE)
            return folder, failed[1] if failed else done.stderr[-200:].strip()
    return None


def write_source(file: Path, source: str) -> None:
    file.write_text(source, encoding="utf-8")
    # Python takes cached bytecode for current if the source has the same size and second.
    for cached in file.parent.glob(f"__pycache__/{file.stem}.*"):
        cached.unlink()


def try_mutant(root: Path, number: int, mutant: Mutant) -> str:
    """Run the related tests on a mutant, print the details, and return the outcome."""
    file = root / mutant.path
    original = file.read_text(encoding="utf-8")
    mutated = mutate_code(original, get_operator(mutant.operator)(), mutant.occurrence)
    write_source(file, mutated)
    failure = run_tests(root, find_related(mutant))
    write_source(file, original)
    print(f"{number}. {mutant.path}:{mutant.line}:", failure[1] if failure else "SURVIVED")
    changes = difflib.unified_diff(original.splitlines(), mutated.splitlines(), n=0)
    print(*list(changes)[3:], sep="\n", flush=True)
    return f"killed by {failure[0]} tests" if failure else "survived"


def main() -> None:
    parser = argparse.ArgumentParser(prog="./run mutants", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="chooses the sample (default: 1)")
    parser.add_argument("numbers", type=int, nargs="*", help="only these mutants of the sample")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="sentrio-mutants-") as folder:
        root = Path(folder, "checkout")
        ignore = shutil.ignore_patterns(".*", "build", "__pycache__")
        shutil.copytree(ROOT, root, symlinks=True, ignore=ignore)
        mutants = [mutant for path in list_kernel() for mutant in list_mutants(root, path)]
        print(f"Seed {options.seed} draws {SAMPLE_SIZE} of {len(mutants)} mutants.", flush=True)
        sample = dict(
            enumerate(sorted(random.Random(options.seed).sample(mutants, SAMPLE_SIZE)), 1)
        )
        chosen = {number: sample[number] for number in options.numbers or sample}
        for tests in {find_related(mutant) for mutant in chosen.values()}:
            if failure := run_tests(root, tests):
                sys.exit(f"This fails without any mutation: {failure[1]}")
        outcomes = Counter(try_mutant(root, number, mutant) for number, mutant in chosen.items())
    print(", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()))


if __name__ == "__main__":
    main()
