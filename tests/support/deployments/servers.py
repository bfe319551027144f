"""Finds the programs that tests start: ours, and the real servers that they compare it with."""

from __future__ import annotations

import os
import shlex
import shutil

from sentrio.testing import NODE, SENTINEL
from tests.support.checkout.installation import ROOT, installed_packages
from tests.tools.oracles import is_redis_7_0, use_fetched

# Where the program under test is installed; None if the checkout is tested.
PACKAGES = installed_packages()

use_fetched()
if PACKAGES is None:
    # So all processes that tests start find the checkout.
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(ROOT), os.getenv("PYTHONPATH")]))


def node_command() -> list[str]:
    """Return the command that starts our node.

    `SENTRIO_NODE` may name another one (redis-server, say).
    """
    named = os.environ.get("SENTRIO_NODE")
    return shlex.split(named) if named else [*NODE]


def oracle_command() -> list[str] | None:
    """Return the command of a redis-server 7.0, or None. `REDIS_SERVER` may name any other."""
    return _find_redis_7("redis-server", "REDIS_SERVER")


def _find_redis_7(name: str, variable: str) -> list[str] | None:
    path = shutil.which(os.environ.get(variable, name))
    return [path] if path and (variable in os.environ or is_redis_7_0(path)) else None


def newest_command() -> list[str] | None:
    """Return the command of the newest redis-server, which `NEWEST_REDIS_SERVER` names, or None."""
    path = os.environ.get("NEWEST_REDIS_SERVER")
    return [path] if path else None


def valkey_command() -> list[str] | None:
    """Return the command of a valkey-server 9, which `VALKEY_SERVER` names, or None."""
    path = os.environ.get("VALKEY_SERVER")
    return [path] if path else None


def sentinel_command() -> list[str]:
    """Return the command that starts our sentinel, without its config file.

    `SENTRIO_SENTINEL` may name another one.
    """
    named = os.environ.get("SENTRIO_SENTINEL")
    return shlex.split(named) if named else [*SENTINEL]


def oracle_sentinel_command() -> list[str] | None:
    """Return the command that starts the real sentinel, or None. `REDIS_SENTINEL` may name it."""
    return _find_redis_7("redis-sentinel", "REDIS_SENTINEL")
