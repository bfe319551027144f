"""Start servers of either kind, which tests may kill or stop."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from sentrio.testing import ServerProcess
from tests.chaos.loopback import Host
from tests.conftest import StartServer

StartKind = Callable[..., ServerProcess]


@pytest.fixture
def start(start_node: StartServer, start_oracle: StartServer) -> StartKind:
    """Return a function that starts a server: `start("redis", "--maxmemory", "10mb")`.

    The servers are configured to synchronize quickly.
    """
    kinds = {"ours": start_node, "redis": start_oracle}
    return lambda kind, *directives: kinds[kind](
        *("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"),
        *("--repl-ping-replica-period", "1", *directives),
    )


@pytest.fixture
def hosts() -> Iterator[list[Host]]:
    """Provide a list of processes, whose logs remain until a failure has been reported."""
    found: list[Host] = []
    yield found
    for host in found:
        host.stop()
