"""Reads the JSON reports of the operator's programs."""

from __future__ import annotations

import json
import subprocess
from typing import Any

from sentrio.testing import SENTRIO


def read_json(*words: str) -> Any:
    """Run one of our programs with `--json`, and return its document."""
    done = subprocess.run([*SENTRIO, *words, "--json"], capture_output=True, check=False)
    assert done.stdout, done.stderr
    return json.loads(done.stdout)
