"""Runs redis-py's own tests for one server on a real Redis, and through a router to three shards.

    python -m tests.tools.redis_py_suite [--source FOLDER] [ARGUMENTS OF PYTEST]

Prints the tests that fail only through the router, and exits with 1 if one is not in EXPECTED.
Without a source, it downloads that of the installed redis-py from the package index.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

import redis

from sentrio.testing import ServerProcess
from tests.conftest import require_oracle
from tests.support.deployments.clusters import make_managed_cluster

MODULES: Final = (
    *("commands", "connection_pool", "encoding", "function", "hash", "lock", "monitor"),
    *("pipeline", "pubsub", "scripting"),
)
SELECTION: Final = "not (onlycluster or redismod or ssl or replica or cp_integration)"
DIRECTIVES: Final = ("--enable-debug-command", "yes")
# By test: why it cannot pass through a router.
EXPECTED: Final[dict[str, str]] = {
    "test_replicaof": "REPLICAOF concerns one node",
    "test_info_with_non_utf8_errorstat": "INFO escapes the bytes that are not UTF-8",
    "test_xgroup_setid": "the nodes limit ENTRIESREAD to the entries added, as newer Redis does",
    "test_lua_script": "in MONITOR, a node's line may come after a later line of the router",
}


def download(folder: Path) -> Path:
    """Return the unpacked source of the installed redis-py."""
    name = f"redis-{redis.__version__}"
    pip = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", "redis"]
    subprocess.run([*pip, "-d", folder, f"redis=={redis.__version__}"], check=True)
    # Use tar, because the `tarfile` module of Debian 12's Python cannot reject unsafe paths.
    subprocess.run(["tar", "-xf", folder / f"{name}.tar.gz", "-C", folder], check=True)
    return folder / name


def run_suite(source: Path, port: int, report: Path, arguments: list[str]) -> dict[str, str | None]:
    """Return each test that was not skipped, with its failure, or None if it has passed."""
    url = f"redis://localhost:{port}/0"
    words = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", SELECTION]
    words += ["--redis-url", url, "--redis-mod-url", url, f"--junitxml={report}", "--tb=line"]
    words += [*(f"tests/test_{name}.py" for name in MODULES), *arguments]
    environment = {**os.environ, "PYTHONPATH": str(source)}
    done = subprocess.run(words, cwd=source, env=environment, capture_output=True, check=False)
    if done.returncode > 1:
        sys.exit(f"pytest could not run the tests:\n{(done.stdout + done.stderr).decode()[-3000:]}")
    results: dict[str, str | None] = {}
    for case in ET.parse(report).iter("testcase"):
        faults = [*case.iter("failure"), *case.iter("error")]
        if case.find("skipped") is None:
            name = f"{case.get('classname')}.{case.get('name')}"
            results[name] = faults[0].get("message", "") if faults else None
    return results


def main() -> int:
    """Compare the two runs, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--source", type=Path, help="an unpacked source of redis-py")
    options, arguments = parser.parse_known_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        source = options.source or download(folder)
        with ServerProcess(require_oracle(), *DIRECTIVES) as server:
            real = run_suite(source, server.port, folder / "redis.xml", arguments)
        # As in `sentrio up`, the servers have a secret, so that clients may set a password.
        directives = ("--cluster-databases", "16", *DIRECTIVES)
        with make_managed_cluster(3, *directives, secret="of-the-servers") as cluster:
            port = cluster.form(3).router.port
            routed = run_suite(source, port, folder / "router.xml", arguments)
    compared = [test for test in routed if real.get(test, "") is None]
    failed = {test: fault for test in compared if (fault := routed[test]) is not None}
    unexpected = 0
    for test, fault in failed.items():
        reason = EXPECTED.get(test.rpartition(".")[2].partition("[")[0])
        unexpected += reason is None
        print(f"{test}: {f'expected: {reason}' if reason else ' '.join(fault.split())[:150]}")
    print(f"Of {len(compared)} tests that pass on Redis, {len(failed)} fail through the router.")
    return int(bool(unexpected) or not compared)


if __name__ == "__main__":
    sys.exit(main())
