"""Fixtures shared by all tests: servers, connections, hypothesis profiles."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from typing import NoReturn

import pytest
from hypothesis import HealthCheck, Phase, settings

import sentrio
from sentrio.node.system.compilation import BUILD
from sentrio.testing import ServerProcess
from sentrio.testing.pool import FixturePool
from tests.support.checkout.installation import stale_modules
from tests.support.clients.wire import Client
from tests.support.deployments.servers import (
    newest_command,
    node_command,
    oracle_command,
    oracle_sentinel_command,
    valkey_command,
)
from tests.tools.oracles import read_version

StartServer = Callable[..., ServerProcess]

# Programs that a shell starts in the background ignore SIGINT, and so would all that tests start.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Forks share the seed of Python's hashes. A master and the replica that is started next must not,
# or a result that depends on the order of a table would be the same on both by accident.
ServerProcess.fork_servers = 2

# The same examples each time, so that a run fails only if the code has changed.
settings.register_profile(
    "short",
    deadline=None,
    max_examples=40,
    derandomize=True,
    database=None,
    print_blob=True,
    # Explaining a failure takes longer than finding and shrinking it.
    phases=[Phase.explicit, Phase.reuse, Phase.generate, Phase.shrink],
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
# For `tests/long examples`.
settings.register_profile(
    "deep",
    settings.get_profile("short"),
    max_examples=int(os.environ.get("SENTRIO_EXAMPLES", "1000")),
    derandomize=False,
)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "short"))


def pytest_report_header() -> str:
    """Print what is under test; exit if the installed program differs from the checkout."""
    stale = stale_modules(Path(sentrio.__path__[0]).parent)
    if stale:
        pytest.exit(
            f"The installed Sentrio is not this checkout's ({', '.join(stale[:5])}). "
            "Install it again, or let `./run test` do that.",
            returncode=4,
        )
    return f"sentrio: {sentrio.__path__[0]}, {BUILD}"


def require_oracle() -> list[str]:
    """Return the command of the real server. Without one, skip the test, or fail it in CI."""
    return oracle_command() or _lack("redis-server 7.0")


def require_patched_oracle() -> None:
    """Skip a test that depends on patches later than 7.0.12, the last 7.0 on conda-forge."""
    if read_version(require_oracle()[0]) < (7, 0, 15):
        pytest.skip("needs redis-server 7.0.15 (Debian, Ubuntu: apt install redis-server)")


def require_newest() -> list[str]:
    """Return the command of a redis-server 8.8, or skip the test."""
    command = newest_command()
    if command is None:
        pytest.skip("needs a redis-server 8.8, which `./run test --all` fetches")
    return command


def require_valkey() -> list[str]:
    """Return the command of a valkey-server 9, or skip the test."""
    command = valkey_command()
    if command is None:
        pytest.skip("needs a valkey-server 9, which `./run test --all` fetches")
    return command


def require_oracle_sentinel() -> list[str]:
    """Return the command of the real sentinel, without its file, as :func:`require_oracle`."""
    return oracle_sentinel_command() or _lack("redis-sentinel 7.0")


def require_program(name: str) -> str:
    """Return the path of one of Redis's programs. Without it, skip the test, or fail it in CI."""
    return shutil.which(name) or _lack(name)


def require_fetched(path: Path) -> Path:
    """Like :func:`require_program`, for one that is only ever taken from conda-forge."""
    return path if path.exists() else _lack(path.name, is_fetched=True)


def _lack(program: str, *, is_fetched: bool = False) -> NoReturn:
    is_fetched = is_fetched or program.startswith("redis-")
    reason = f"needs {program}{', which `./run test --all` fetches' if is_fetched else ''}"
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)


@pytest.fixture(scope="module")
def _sentrio_pool(_sentrio_pool: FixturePool) -> Iterator[FixturePool]:
    """Share the plugin's servers only within a file.

    Few files use them, and in each worker their heartbeats would slow down the rest of the run.
    The plugin's own pool stays empty. It is requested because it applies `--sentrio-engine`.
    """
    with closing(FixturePool()) as pool:
        yield pool


@pytest.fixture(scope="session")
def shared_node() -> Iterator[ServerProcess]:
    """Our node with default settings, shared by the whole run. Tests use `node`."""
    with ServerProcess(node_command(), "--enable-debug-command", "yes", name="node") as server:
        yield server


def share(shared: ServerProcess) -> Iterator[ServerProcess]:
    """Provide a shared server to one test: without data, clients or a pause.

    If the server ends during a test, only that test fails: it is restarted for the next one.
    """
    shared.recover()
    with Client(shared) as client:
        client("CLIENT", "UNPAUSE")
        client("CLIENT", "KILL", "SKIPME", "YES")
        client("FLUSHALL")
        client("QUIT")
        client.read_rest()
    yield shared
    assert shared.is_running, f"{shared.name} {shared.status}"


@pytest.fixture
def node(shared_node: ServerProcess) -> Iterator[ServerProcess]:
    """Our node, empty, with default settings. Tests must restore any configuration they change."""
    yield from share(shared_node)


@pytest.fixture(scope="session")
def shared_oracle() -> Iterator[ServerProcess]:
    """The real redis-server with default settings, shared by the whole run. Tests use `oracle`."""
    with ServerProcess(require_oracle(), "--enable-debug-command", "yes", name="oracle") as server:
        yield server


@pytest.fixture
def oracle(shared_oracle: ServerProcess) -> Iterator[ServerProcess]:
    """The real redis-server, empty, with default settings."""
    yield from share(shared_oracle)


def _make_starter(
    stack: ExitStack, find_command: Callable[[], list[str]], name: str
) -> StartServer:
    numbers = count()
    return lambda *directives: stack.enter_context(
        ServerProcess(find_command(), *directives, name=f"{name}-{next(numbers)}")
    )


@pytest.fixture
def start_node() -> Iterator[StartServer]:
    """Return a function that starts a node: `start_node("--maxmemory", "10mb")`.

    The nodes are stopped at the end of the test.
    """
    with ExitStack() as stack:
        yield _make_starter(stack, node_command, "node")


@pytest.fixture
def without_forks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start servers as users do, for tests of how the process begins and ends."""
    monkeypatch.setattr(ServerProcess, "forks", False)


@pytest.fixture
def start_oracle() -> Iterator[StartServer]:
    """Return a function that starts a real redis-server, as `start_node` does for our node."""
    with ExitStack() as stack:
        yield _make_starter(stack, require_oracle, "oracle")


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def protocol(request: pytest.FixtureRequest) -> int:
    """Run the test once with each protocol version."""
    version: int = request.param
    return version


@pytest.fixture
def client(node: ServerProcess, protocol: int) -> Iterator[Client]:
    """A connection to the emptied shared node, once for each protocol version."""
    with Client(node, protocol) as connection:
        yield connection


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 1 MiB. The test is skipped if none can be mounted."""
    place = tmp_path / "disk"
    place.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(place)],
        capture_output=True,
        check=False,
    )
    if mounted.returncode:
        pytest.skip("file systems cannot be mounted here")
    try:
        yield place
    finally:
        subprocess.run(["umount", "-l", str(place)], check=True)
