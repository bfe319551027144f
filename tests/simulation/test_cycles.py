"""Servers leave no reference cycles behind, and their `acyclic` declarations are true."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.plugins.suites import long
from tests.simulation.everything import OFFLOADING_SEED


@pytest.mark.parametrize("seed", [OFFLOADING_SEED, *map(long, range(1, 6))])
def test_the_workload_leaves_no_cycles(seed: int, pytestconfig: pytest.Config) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.simulation.cycles", str(seed)],
        cwd=pytestconfig.rootpath,
        env=os.environ | {"SENTRIO_PURE": "1", "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
