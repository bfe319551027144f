"""Migrations, the archive and restores under the generated workload, with and without faults.

A seed decides the requests and the faults, but not the timing of the processes.
"""

from __future__ import annotations

import itertools
import os
import random
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, TypeAlias

import pytest
import redis

from sentrio.testing import Cluster, ServerProcess, wait_until
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.plugins.suites import long
from tests.support.clients.background import Background
from tests.support.clients.wire import Client, Closed, log_in
from tests.support.deployments.servers import node_command
from tests.support.operator.archives import Archive
from tests.support.operator.backups import expect
from tests.support.operator.migrations import (
    IN_SYNC,
    LIMIT,
    QUICK_SYNC,
    Migration,
    assert_equal_data,
    read_data,
)
from tests.workload.requests import Requests

SEED: Final = int(os.environ.get("FIRST_SEED", "1"))
ROUNDS: Final = 40
BURSTS_PER_ROUND: Final = 10
DATABASES: Final = (0, 0, 1, 9)
# Colocation would move both books to one shard, where no transaction can be torn.
DIRECTIVES: Final = {"notify-keyspace-events": "EA", "router-colocation": "no"}
CUSTOMERS: Final = 3
BOOKS: Final = ("{a}placed", "{b}billed")  # on different shards
SCRIPT: Final = b"return redis.pcall(unpack(ARGV))"

Side: TypeAlias = ServerProcess | Cluster


class Workload:
    """Sends requests of all families, whose keys are in different slots of the target."""

    def __init__(self, client: Client, draw: random.Random, modules: bool = True) -> None:
        self._modules = modules
        self._client = client
        self._draw = draw
        self._requests = Requests(draw)

    def run_round(self, number: int) -> None:
        """Send some bursts of requests, and then set the key `round`."""
        draw = self._draw
        for _ in range(BURSTS_PER_ROUND):
            # Old keys are left alone after a while, so that no later write hides a mistake.
            prefix = b"%d:" % (number // 3)
            batch = [[b"SELECT", b"%d" % draw.choice(DATABASES)]]
            for argv, _, may_block in self._requests.draw(prefix, draw.randrange(1, 20)):
                if b"." in argv[0] and not self._modules:
                    continue
                if may_block or draw.random() < 0.1:
                    batch += [[b"MULTI"], argv, [b"EXEC"]]
                else:
                    batch.append([b"EVAL", SCRIPT, b"0", *argv] if draw.random() < 0.1 else argv)
            if draw.random() < 0.2:
                batch = [[b"MULTI"], *(r for r in batch if r not in ([b"MULTI"], [b"EXEC"]))]
                batch.append([b"EXEC"])
            self._client.pipeline(batch)
        self._client.pipeline([[b"SELECT", b"0"], [b"SET", b"round", b"%d" % number]])


@pytest.mark.long
@pytest.mark.parametrize("find_command", [require_oracle, require_newest, require_valkey])
def test_the_target_equals_the_source_after_faults(
    find_command: Callable[[], list[str]], tmp_path: Path
) -> None:
    print(f"FIRST_SEED={SEED}")
    draw = random.Random(SEED)
    with (
        ServerProcess(find_command(), *QUICK_SYNC, "--repl-backlog-size", "64mb") as source,
        Cluster(shards=2, replicas=1) as target,
        Client(source) as client,
    ):
        workload = Workload(client, draw)
        workload.run_round(0)
        with Migration(tmp_path, source.endpoint, target.router.endpoint) as migration:
            migration.expect("Checking: ")
            workload.run_round(1)
            migration.expect(IN_SYNC)
            failover = draw.randrange(2, ROUNDS)
            for number in range(2, ROUNDS):
                fault = draw.random()
                if number == failover:
                    victim = draw.choice(target.masters)
                    workload.run_round(number)
                    with victim.killed():
                        workload.run_round(number)
                elif fault < 0.1:
                    migration.process.send_signal(signal.SIGSTOP)
                    workload.run_round(number)
                    migration.process.send_signal(signal.SIGCONT)
                else:
                    workload.run_round(number)
                    if fault < 0.2:
                        client("CLIENT", "KILL", "TYPE", draw.choice(["replica", "normal"]))
                    elif fault < 0.3:
                        with log_in(draw.choice(target.masters)) as killer:
                            killer("CLIENT", "KILL", "TYPE", "normal")
                # A migration that lags would fetch most keys, and replay few commands.
                if draw.random() < 0.7:
                    await_round(target, migration, number)
            migration.cut_over()
            assert_equal_data(read_data([source]), read_data(target.masters))
            document = migration.finish("done")
            assert (document["copies"], document["repaired"]) == (1, 0)


def await_round(target: Cluster, migration: Migration, number: int) -> None:
    def has_arrived() -> bool:
        assert migration.process.poll() is None
        return bool(target.router.call("GET", "round") == str(number))

    wait_until(has_arrived, f"round {number}", LIMIT)


class Noise(Background):
    """Runs the :class:`Workload` and flushes a cache, until it is stopped or disconnected."""

    def __init__(self, server: ServerProcess, draw: random.Random, modules: bool) -> None:
        super().__init__()
        self._client = Client(server, timeout=LIMIT)
        self._workload = Workload(self._client, random.Random(draw.random()), modules)
        self._first = draw.randrange(ROUNDS)

    def run(self) -> None:
        with self._client, suppress(Closed, ConnectionError):
            for number in itertools.count(self._first):
                self._workload.run_round(number % ROUNDS)
                self._client.pipeline([[b"SELECT", b"1"], [b"FLUSHDB"]])
                if self.stopping.wait(0.2):
                    return


class Customer(Background):
    """Enters each order in two shards' sets, with a redis-py that retries as it does by default.

    Like an application with a cached address, it moves to ``successor`` only after an error.
    """

    def __init__(
        self, server: ServerProcess, successor: ServerProcess, orders: list[bytes]
    ) -> None:
        super().__init__()
        self._servers = server, successor
        self._orders = orders

    def run(self) -> None:
        for server in self._servers:
            with redis.Redis(server.host, server.port) as client:
                try:
                    while not self.stopping.wait(0.005):
                        order = os.urandom(8).hex().encode()
                        client.pipeline().sadd(BOOKS[0], order).sadd(BOOKS[1], order).execute()
                        self._orders.append(order)
                except redis.ResponseError as error:
                    if "NOREPLICAS" not in str(error):
                        raise


class Journey:
    """Moves a shop's data from one deployment to the next. ``orders`` were acknowledged."""

    def __init__(self, folder: Path, modules: bool, is_disturbed: bool) -> None:
        print(f"FIRST_SEED={SEED}")
        self.orders: list[bytes] = []
        self._folder = folder
        self._modules = modules
        self._is_disturbed = is_disturbed
        self._draw = random.Random(SEED)

    def migrate(self, source: Side, target: Side, *options: str) -> Migration:
        """Migrate and cut over under load, and return the finished command."""
        old, new = get_entry(source), get_entry(target)
        with (
            self._serve(old, new),
            Migration(self._folder, old.endpoint, new.endpoint, *options) as migration,
        ):
            migration.expect("A cutover disconnects")
            self._disturb(source, target)
            migration.expect(IN_SYNC)
            self._disturb(source, target)
            migration.type("cutover")
            migration.expect("then type `done`")
            copy = read_data(list_masters(target))
            if self._is_disturbed and isinstance(source, Cluster) and self._draw.random() < 0.5:
                self._draw.choice(source.masters).kill()
                document = migration.finish("done", code=1)
                assert "Decide which side the clients keep" in document["error"]
                migration.lift_fence()
                return migration
            document = migration.finish("done")
            assert_equal_data(read_data(list_masters(source)), copy)
            self._await_orders()
        assert document["repaired"] == 0, migration.output
        self._check_orders(new)
        return migration

    def restore(self, cluster: Cluster) -> None:
        """Archive a cluster under load, erase its data, and restore them."""
        archive, router = Archive(self._folder / "archive", self._folder / "log"), cluster.router
        with archive.following(router):
            with self._serve(router, router):
                archive.wait_for_restore_point()
                self._disturb(cluster)
                earlier, moment = list(self.orders), archive.wait_for_restore_point()
            archive.wait_for_restore_point()
        latest = read_data(cluster.masters)
        for when, orders in ((moment, earlier), ("latest", self.orders)):
            router.call("FLUSHALL")
            expect(archive.restore(router, when))
            self._check_orders(router, orders)
        assert_equal_data(latest, read_data(cluster.masters))

    @contextmanager
    def _serve(self, server: ServerProcess, successor: ServerProcess) -> Iterator[None]:
        with ExitStack() as stack:
            stack.enter_context(Noise(server, self._draw, self._modules))
            for _ in range(CUSTOMERS):
                stack.enter_context(Customer(server, successor, self.orders))
            yield

    def _await_orders(self) -> None:
        wanted = len(self.orders) + self._draw.randrange(1, 200)
        wait_until(lambda: len(self.orders) >= wanted, "more orders", LIMIT)

    def _disturb(self, *sides: Side) -> None:
        """Wait for a random moment. In a disturbed run, then kill a master or its streams."""
        self._await_orders()
        side = self._draw.choice(sides)
        if self._is_disturbed and isinstance(side, Cluster):
            with self._draw.choice(side.masters).killed():
                self._await_orders()
        elif self._is_disturbed:
            get_entry(side).call("CLIENT", "KILL", "TYPE", "replica")

    def _check_orders(self, server: ServerProcess, orders: list[bytes] | None = None) -> None:
        with redis.Redis(server.host, server.port) as client:
            placed, billed = (set(client.sscan_iter(book, count=1000)) for book in BOOKS)
        assert placed == billed
        assert placed.issuperset(orders or self.orders)


def get_entry(side: Side) -> ServerProcess:
    return side.router if isinstance(side, Cluster) else side


def list_masters(side: Side) -> Sequence[ServerProcess]:
    return side.masters if isinstance(side, Cluster) else [side]


@pytest.mark.parametrize("is_disturbed", [False, long(True)], ids=["undisturbed", "disturbed"])
@pytest.mark.parametrize("find_command", [node_command, long(require_newest)])
@pytest.mark.parametrize("option", ["--verify-all", long("--scan")])
def test_data_survive_a_migration_a_restore_and_the_way_back(
    option: str, find_command: Callable[[], list[str]], is_disturbed: bool, tmp_path: Path
) -> None:
    """Only a Sentrio node has the types of modules, so it also stands in for Redis Stack."""
    journey = Journey(tmp_path, find_command is node_command, is_disturbed)
    with (
        ServerProcess(find_command(), *QUICK_SYNC, "--notify-keyspace-events", "EA") as old,
        Cluster(shards=2, replicas=1, directives=DIRECTIVES) as cluster,
    ):
        migration = journey.migrate(old, cluster, option)
        journey.restore(cluster)
        migration.lift_fence()
        old.call("FLUSHALL")
        journey.migrate(cluster, old, option)
