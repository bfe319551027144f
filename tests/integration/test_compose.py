"""docker-compose.yml with a real Docker engine; skipped if none answers.

`SENTRIO_BASE_IMAGE` names another base image, where no registry can be reached; `SENTRIO_COMPILE=0`
skips the compiler. test_containers.py tests the programs of the containers without Docker.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.cluster

from sentrio.node.client.topology import NodeLine, parse_view
from sentrio.testing import wait_until
from tests.conftest import require_program
from tests.containers import read_compose
from tests.installation import ROOT
from tests.wire import Client

PROJECT = "sentrio-under-test"
LABEL = "label=com.docker.compose"
LIMIT = 240.0
KEYS = 300

pytestmark = pytest.mark.timeout(1800)


def find_compose() -> list[str]:
    """Return the command of Compose; skip the test without Compose or a Docker engine."""
    if shutil.which("docker") is None:
        pytest.skip("needs Docker")
    engine = subprocess.run(["docker", "info"], capture_output=True, text=True, check=False)
    if engine.returncode:
        pytest.skip(f"no Docker engine answers: {engine.stderr.strip().splitlines()[-1]}")
    for command in (["docker", "compose"], ["docker-compose"]):
        if shutil.which(command[0]) is None:
            continue
        if subprocess.run([*command, "version"], capture_output=True, check=False).returncode == 0:
            return command
    pytest.skip("needs Compose")


class Stack:
    """The services of a compose file, in a project of their own."""

    def __init__(self, command: Sequence[str], *files: str) -> None:
        options = [word for name in files for word in ("-f", str(ROOT / name))]
        self._command = [*command, "-p", PROJECT, "--project-directory", str(ROOT), *options]
        self._environment = {**os.environ, "IMAGE": "sentrio:under-test", "DOWN_AFTER": "3000"}
        base = os.environ.get("SENTRIO_BASE_IMAGE")
        if base:
            self._environment["BASE_IMAGE"] = base
        self.services = read_compose(files)["services"]

    def run(self, *words: str) -> str:
        """Run a command of Compose, and return its output."""
        done = subprocess.run(
            [*self._command, *words],
            capture_output=True,
            text=True,
            env=self._environment,
            cwd=ROOT,
            check=False,
        )
        assert done.returncode == 0, f"{words}\n{done.stdout[-4000:]}\n{done.stderr[-4000:]}"
        return done.stdout

    def build(self) -> None:
        """Build the image that all services use."""
        command = ["docker", "build", "-q", "-f", "deploy/Dockerfile", "-t", "sentrio:under-test"]
        command += ["--build-arg", f"COMPILE={os.environ.get('SENTRIO_COMPILE', '1')}"]
        base = self._environment.get("BASE_IMAGE")
        if base:
            command += ["--build-arg", f"BASE_IMAGE={base}"]
        subprocess.run([*command, "."], cwd=ROOT, check=True)

    def find(self, *filters: str) -> list[str]:
        """Return the IDs of the project's containers, without Compose, which is slow."""
        words = [f"--filter={text}" for text in (f"{LABEL}.project={PROJECT}", *filters)]
        done = subprocess.run(["docker", "ps", "-a", "-q", *words], capture_output=True, check=True)
        return done.stdout.decode().split()

    def find_service(self, service: str) -> str:
        """Return the ID of a service's container."""
        (name,) = self.find(f"{LABEL}.service={service}", f"{LABEL}.oneoff=False")
        return name

    def inspect(self, service: str) -> dict[str, Any]:
        """Return what `docker inspect` reports of a service's container."""
        words = ["docker", "inspect", self.find_service(service)]
        (found,) = json.loads(subprocess.run(words, capture_output=True, check=True).stdout)
        assert isinstance(found, dict)
        return found

    def address(self, service: str) -> str:
        """Return the IP address of a service's container."""
        (network,) = self.inspect(service)["NetworkSettings"]["Networks"].values()
        assert isinstance(network["IPAddress"], str)
        return network["IPAddress"]

    def signal(self, service: str, *words: str) -> None:
        """Run a command of Docker, such as `kill`, on a service's container."""
        subprocess.run(["docker", *words, self.find_service(service)], check=True)

    def await_health(self) -> None:
        """Wait until all servers are healthy."""
        servers = len(self.services) - 1  # all but the one that forms the cluster
        # Asking Docker more often would delay the start of the servers.
        wait_until(
            lambda: len(self.find("health=healthy")) == servers, "health", LIMIT, interval=1.0
        )


@pytest.fixture
def stack() -> Iterator[Stack]:
    stack = Stack(find_compose(), "docker-compose.yml")
    stack.build()
    stack.run("up", "-d")
    yield stack
    stack.run("down", "-v", "--remove-orphans")


def rows_of(port: int) -> dict[int, NodeLine]:
    """Return the rows of CLUSTER NODES from the node at a port, by port."""
    with Client(("127.0.0.1", port)) as client:
        return {row.port: row for row in parse_view(client("CLUSTER", "NODES")).lines.values()}


def write(start: int) -> None:
    """Write keys from the host, with redis-py."""
    cluster = redis.cluster.RedisCluster(host="127.0.0.1", port=7001)
    for number in range(start, start + KEYS):
        assert cluster.set(f"key:{number}", number)
    cluster.close()


def check(count: int, port: int) -> None:
    """Check that redis-cli -c on the host reads all keys, from the node at a port."""
    requests = "".join(f"GET key:{number}\n" for number in range(count))
    done = subprocess.run(
        [require_program("redis-cli"), "-c", "-p", str(port)],
        input=requests,
        capture_output=True,
        text=True,
        check=True,
    )
    lines = [line for line in done.stdout.splitlines() if not line.startswith("->")]
    assert lines == [str(number) for number in range(count)]


def check_at_router(count: int) -> None:
    """Check that a plain client on the host finds all keys at Redis's usual port."""
    with redis.Redis(host="127.0.0.1") as client:
        assert client.dbsize() == count
        found = client.mget([f"key:{number}" for number in range(count)])
    assert found == [b"%d" % number for number in range(count)]


def check_from_container(stack: Stack, count: int) -> None:
    """Check the same with redis-py in a container."""
    program = (
        # Before Python 3.11.3, redis.asyncio imports this module; the program does not use it.
        "import sys, types; m = types.ModuleType('async_timeout'); m.timeout = None;"
        "sys.modules['async_timeout'] = m;"
        "import redis.cluster; c = redis.cluster.RedisCluster(host='node-2', port=7002);"
        f"assert all(int(c.get(f'key:{{n}}')) == n for n in range({count}))"
    )
    library = Path(redis.__file__).parent
    stack.run(
        *("run", "--rm", "--no-deps", "-T", "-e", "PYTHONPATH=/library"),
        *("-v", f"{library}:/library/redis:ro", "form", "python3", "-c", program),
    )


def test_the_life_of_a_cluster(stack: Stack) -> None:
    stack.await_health()
    assert stack.inspect("form")["State"]["ExitCode"] == 0
    write(0)
    check(KEYS, 7006)
    check_from_container(stack, KEYS)
    check_at_router(KEYS)

    # A master is killed, the sentinels promote its replica, and the old master then follows that.
    victim = next(
        row for row in rows_of(7001).values() if row.port != 7001 and "master" in row.flags
    )
    heirs = {row.port for row in rows_of(7001).values() if row.master == victim.id}
    stack.signal(f"node-{victim.port - 7000}", "kill", "--signal", "KILL")
    wait_until(
        lambda: any("master" in rows_of(7001)[port].flags for port in heirs), "an heir", LIMIT
    )
    write(KEYS)
    check(2 * KEYS, 7001)
    check_at_router(2 * KEYS)
    name = f"node-{victim.port - 7000}"
    stack.run("up", "-d", name)
    wait_until(
        lambda: "slave" in rows_of(7001)[victim.port].flags, "the old master's return", LIMIT
    )
    stack.await_health()
    check(2 * KEYS, 7001)

    # After `down` and `up`, the data are the same, and the addresses are others.
    before = {f"node-{n}": stack.address(f"node-{n}") for n in range(1, 7)}
    stack.run("down")
    subprocess.run(["docker", "network", "create", f"{PROJECT}-squatter"], check=True)
    try:
        stack.run("up", "-d")
        stack.await_health()
        assert not set(before.values()) & {stack.address(name) for name in before}
        check(2 * KEYS, 7003)
        check_from_container(stack, 2 * KEYS)
        check_at_router(2 * KEYS)
        assert all(row.is_connected for row in rows_of(7001).values())
    finally:
        subprocess.run(["docker", "network", "rm", f"{PROJECT}-squatter"], check=False)
