"""How our tests configure clusters, run the operator's tool, and send checked traffic."""

from __future__ import annotations

import json
import os
import random
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import redis.cluster
from click.testing import CliRunner
from redis.backoff import ConstantBackoff
from redis.cluster import RedisCluster
from redis.exceptions import ClusterError
from redis.retry import Retry

from sentrio.cluster.operator.admin.commands import cluster as tool_command
from sentrio.cluster.operator.resharding.atomic_moves import AtomicMover
from sentrio.testing import Cluster, ClusterNode, ServerProcess, scale_timeout, wait_until
from sentrio.testing.access import Access
from tests.support.clients.background import Background
from tests.support.clients.wire import OK, Argument, Client, Error, Reply, ask, call
from tests.support.deployments.servers import node_command

OURS: Final = "ours"
REAL: Final = "real"
# Long enough for a busy machine.
NODE_TIMEOUT: Final = round(scale_timeout(1500))
NODE_DIRECTIVES: Final = (
    "--cluster-node-timeout",
    str(NODE_TIMEOUT),
    "--enable-debug-command",
    "yes",
)
CACHE: Final = ("--appendonly", "no", "--appendfsync", "no")
TOOL_DIRECTIVES: Final = (
    *("--cluster-node-timeout", str(2 * NODE_TIMEOUT)),
    # A master without slots must not become a replica.
    *("--cluster-allow-replica-migration", "no"),
)
"""For nodes that the operator's tool works on."""


def make_cluster(
    kinds: Iterable[str], real: Sequence[str] | None = None, directives: Sequence[str] = ()
) -> Cluster:
    """Return a plain cluster that has not started, with our node or ``real`` for each kind."""
    commands = {OURS: node_command(), REAL: real or ()}
    return Cluster.of([commands[kind] for kind in kinds], *NODE_DIRECTIVES, *directives)


def make_managed_cluster(
    nodes: int,
    *directives: str,
    password: str = "",
    secret: str = "",
    down_after_ms: int = 3_600_000,
) -> Cluster:
    """Return a managed cluster with one sentinel, which has not started.

    It is a cache unless ``directives`` say otherwise, so no write waits for a disk. All servers
    require ``password``, and log in with ``secret``, if those are given. By default, the sentinel
    does not mind a node that is slow, or whose password a test has changed. It still replaces a
    killed master at once.
    """
    login = ("--requirepass", password, "--masterauth", password) if password else ()
    words = (*NODE_DIRECTIVES, *CACHE, *login, *directives)
    cluster = Cluster.of([node_command()] * nodes, *words, password=password)
    return cluster.with_sentinels(1, secret=secret, down_after_ms=down_after_ms)


@contextmanager
def nodes_running(command: list[str], count: int, *directives: str) -> Iterator[list[ClusterNode]]:
    """Run ``count`` empty nodes for the operator's tool, which do not know each other."""
    with Cluster.of([command] * count, *TOOL_DIRECTIVES, *directives, graceful=True) as cluster:
        yield cluster.nodes


@contextmanager
def requiring_password(nodes: Sequence[ClusterNode], password: str, *also: str) -> Iterator[None]:
    """Set `requirepass`, and the directives in ``also``, to a password during the block."""

    def set_password(text: str) -> None:
        words = [word for name in ("requirepass", *also) for word in (name, text)]
        for node in nodes:
            call(node, "CONFIG", "SET", *words)
            node.access = Access(text)

    set_password(password)
    try:
        yield
    finally:
        set_password("")


def plant(node: ClusterNode, owner: ClusterNode, slot: int, keys: dict[bytes, bytes]) -> None:
    """Write keys to a node that does not own their slot."""
    call(node, "CLUSTER", "SETSLOT", slot, "IMPORTING", owner.id)
    with Client(node) as client:
        for key, value in keys.items():
            client("ASKING")
            assert client("SET", key, value) == OK
    call(node, "CLUSTER", "SETSLOT", slot, "STABLE")


def wait_until_up(nodes: Sequence[ClusterNode]) -> None:
    """Wait until all these nodes report the cluster as up."""
    wait_until(lambda: all(node.is_up for node in nodes), "a cluster that is up")


def ask_owner(cluster: Cluster, key: str | bytes, *arguments: Argument) -> Reply:
    """Send a request to the master that claims the key's slot, and return the reply."""
    first = next(node for node in cluster.nodes if node.is_running)
    return ask(cluster.owner_of(first.call("CLUSTER", "KEYSLOT", key)), *arguments)


def pause_writes(node: ServerProcess) -> Callable[[], bool]:
    """Pause a master. Return a function that tells whether a router's write has met the pause."""
    before = node.info("errorstats").get("errorstat_TRYAGAIN")
    node.call("CLIENT", "PAUSE", 600_000, "WRITE")
    return lambda: node.info("errorstats").get("errorstat_TRYAGAIN") != before


def count_blocked(node: ServerProcess) -> int:
    """Return how many clients wait in a blocking command, or for the end of a pause."""
    return int(node.info("clients")["blocked_clients"])


def read_keys(node: ClusterNode) -> set[bytes]:
    """Return all keys of a node's first database."""
    with Client(node) as client:
        return set(list_keys(client))


@contextmanager
def connected(*nodes: ClusterNode) -> Iterator[list[Client]]:
    """Open a connection to each node."""
    with ExitStack() as stack:
        yield [stack.enter_context(Client(node)) for node in nodes]


def list_keys(client: Client) -> list[bytes]:
    """Return the keys of the client's database, as soon as the node is not loading.

    Asserts that DBSIZE counts the same keys, in a transaction, since a replica's data may change.
    """
    replies: list[Reply] = []

    def is_answered() -> bool:
        replies[:] = client.pipeline([[b"MULTI"], [b"KEYS", b"*"], [b"DBSIZE"], [b"EXEC"]])
        return not any(isinstance(each, Error) and b"LOADING" in each.text for each in replies)

    wait_until(is_answered, "the end of loading")
    assert isinstance(replies[-1], list), replies
    keys, count = replies[-1]
    assert isinstance(keys, list)
    assert count == len(keys)
    return [key for key in keys if isinstance(key, bytes)]


class Outcome:
    """The result of one run of the operator's tool."""

    def __init__(self, code: int, stdout: str, stderr: str) -> None:
        self.code = code
        self.stdout = stdout
        self.stderr = stderr

    @property
    def document(self) -> dict[str, Any]:
        """The document that `--json` printed."""
        loaded: dict[str, Any] = json.loads(self.stdout)
        return loaded

    def __repr__(self) -> str:
        return f"exit code {self.code}\n{self.stdout}\n{self.stderr}"


async def _decline_slots(
    _mover: AtomicMover, _source: object, _target: object, slots: Sequence[int]
) -> list[int]:
    return list(slots)


def run_tool(
    *words: str, state: Path | None = None, input: str = "", key_by_key: bool = False
) -> Outcome:
    """Run `sentrio cluster ...` in this process.

    ``state`` is the folder in which the tool may save its state. Without it, the tool saves none.
    With ``key_by_key``, the tool acts as if the nodes could not move slots atomically.
    """
    environment = {"XDG_STATE_HOME": str(state) if state else os.devnull}
    with patch.object(AtomicMover, "move", _decline_slots) if key_by_key else nullcontext():
        result = CliRunner().invoke(tool_command, words, input=input, env=environment)
    if result.exception is not None and not isinstance(result.exception, SystemExit):
        raise result.exception
    return Outcome(result.exit_code, result.stdout, result.stderr)


class Books:
    """Traffic of all data types by several clients, each of which tracks what its keys hold.

    Each reply is compared with the expected value, so a stale or lost value is found when it is
    read. :meth:`audit` compares everything at the end.
    """

    def __init__(self, nodes: Sequence[ClusterNode], clients: int = 2, keys: int = 120) -> None:
        self._nodes = nodes
        self._count = keys
        self._failures: list[str] = []
        self._workers = [_Worker(self._connect(), n, keys, self._failures) for n in range(clients)]

    def _connect(self) -> RedisCluster:
        start = [
            redis.cluster.ClusterNode("127.0.0.1", node.port)  # type: ignore[no-untyped-call]
            for node in self._nodes
        ]
        return RedisCluster(startup_nodes=start, retry=Retry(ConstantBackoff(0.05), 100))

    @property
    def requests(self) -> int:
        """The number of operations so far."""
        return sum(worker.requests for worker in self._workers)

    def __enter__(self) -> Books:
        for worker in self._workers:
            worker.fill()
            worker.start()
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self._workers:
            worker.stopping.set()
        for worker in self._workers:
            worker.stop()

    def audit(self, masters: Sequence[ClusterNode]) -> None:
        """Assert that no key is lost, duplicated or stale. The traffic must have ended."""
        assert not self._failures, self._failures[:3]
        held: dict[bytes, list[str]] = {}
        for master in masters:
            for key in read_keys(master):
                held.setdefault(key, []).append(master.endpoint)
        doubled = {key: where for key, where in held.items() if len(where) > 1}
        assert not doubled
        for worker in self._workers:
            worker.audit()
        assert not self._failures, self._failures[:3]
        expected = {key for worker in self._workers for key in worker.expected()}
        assert {key for key in held if key.startswith(b"books:")} == expected


class _Worker(Background):
    """One client. No other client uses its keys."""

    def __init__(self, db: Any, number: int, keys: int, failures: list[str]) -> None:
        super().__init__()
        self.requests = 0
        self._db = db
        self._number = number
        self._keys = keys
        self._failures = failures
        self._random = random.Random(number)
        self._strings: dict[str, bytes] = {}
        self._numbers: dict[str, int] = {}
        self._lists: dict[str, list[bytes]] = {}
        self._hashes: dict[str, dict[bytes, bytes]] = {}
        self._sets: dict[str, set[bytes]] = {}
        self._sorted: dict[str, dict[bytes, float]] = {}

    def _name(self, kind: str) -> str:
        return f"books:{self._number}:{kind}:{self._random.randrange(self._keys)}"

    def fill(self) -> None:
        """Write a large key of each type."""
        big = f"books:{self._number}:big"
        items = [b"%d:%s" % (n, b"x" * 50) for n in range(20000)]
        for start in range(0, len(items), 2000):
            part = items[start : start + 2000]
            self._db.rpush(f"{big}:list", *part)
            self._db.sadd(f"{big}:set", *part)
        self._db.hset(f"{big}:hash", mapping=dict.fromkeys(items[:5000], b"1"))
        self._db.zadd(f"{big}:sorted", {item: n for n, item in enumerate(items[:5000])})
        self._db.set(f"{big}:string", b"y" * 3_000_000)
        self._lists[f"{big}:list"] = items
        self._sets[f"{big}:set"] = set(items)
        self._hashes[f"{big}:hash"] = dict.fromkeys(items[:5000], b"1")
        self._sorted[f"{big}:sorted"] = {item: float(n) for n, item in enumerate(items[:5000])}
        self._strings[f"{big}:string"] = b"y" * 3_000_000

    def run(self) -> None:
        """Run random operations until it is stopped or a check fails."""
        kinds: list[Callable[[], None]] = [
            self._string,
            self._number_,
            self._list,
            self._hash,
            self._set,
            self._sorted_set,
            self._pair,
            self._big,
        ]
        try:
            while not self.stopping.is_set() and not self._failures:
                self._random.choice(kinds)()
                self.requests += 1
        except Exception as error:
            self._failures.append(repr(error))

    def _expect(self, what: str, found: object, expected: object) -> None:
        if found != expected:
            self._failures.append(f"{what}: {found!r:.200} instead of {expected!r:.200}")

    def _string(self) -> None:
        key = self._name("string")
        self._expect(key, self._db.get(key), self._strings.get(key))
        if self._random.random() < 0.2:
            self._expect(key, self._db.delete(key), int(self._strings.pop(key, None) is not None))
        else:
            value = b"%d" % self._random.randrange(10**9) * self._random.choice([1, 10, 100])
            self._db.set(key, value)
            self._strings[key] = value

    def _number_(self) -> None:
        key = self._name("number")
        self._numbers[key] = self._numbers.get(key, 0) + 1
        self._expect(key, self._db.incr(key), self._numbers[key])

    def _list(self) -> None:
        key = self._name("list")
        held = self._lists.setdefault(key, [])
        if self._random.random() < 0.4:
            self._expect(key, self._db.lpop(key), held.pop(0) if held else None)
        else:
            item = b"%d" % self._random.randrange(10**6)
            held.append(item)
            self._expect(key, self._db.rpush(key, item), len(held))

    def _hash(self) -> None:
        key = self._name("hash")
        held = self._hashes.setdefault(key, {})
        field = b"f%d" % self._random.randrange(20)
        self._expect(key, self._db.hget(key, field), held.get(field))
        value = b"%d" % self._random.randrange(10**6)
        self._expect(key, self._db.hset(key, field, value), int(field not in held))
        held[field] = value

    def _set(self) -> None:
        key = self._name("set")
        held = self._sets.setdefault(key, set())
        member = b"%d" % self._random.randrange(30)
        if self._random.random() < 0.4:
            self._expect(key, self._db.srem(key, member), int(member in held))
            held.discard(member)
        else:
            self._expect(key, self._db.sadd(key, member), int(member not in held))
            held.add(member)

    def _sorted_set(self) -> None:
        key = self._name("sorted")
        held = self._sorted.setdefault(key, {})
        member = b"%d" % self._random.randrange(30)
        held[member] = held.get(member, 0.0) + 2
        self._expect(key, self._db.zincrby(key, 2, member), held[member])

    def _pair(self) -> None:
        tag = self._random.randrange(self._keys)
        keys = [f"books:{self._number}:{{{tag}}}:{n}" for n in range(2)]
        expected = [self._strings.get(key) for key in keys]
        self._expect(keys[0], self._insist(lambda: self._db.mget(keys)), expected)
        values = {key: b"%d" % self._random.randrange(10**6) for key in keys}
        self._insist(lambda: self._db.mset(values))
        self._strings.update(values)

    def _insist(self, request: Callable[[], object]) -> object:
        """Retry a request beyond the client's own retries.

        While the move of a slot is interrupted, requests for several of its keys fail with
        TRYAGAIN.
        """
        deadline = time.monotonic() + scale_timeout(60)
        while True:
            try:
                return request()
            except ClusterError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.01)

    def _big(self) -> None:
        key = f"books:{self._number}:big:list"
        held = self._lists[key]
        if self._random.random() < 0.5:
            self._expect(key, self._db.lpop(key), held.pop(0))
        else:
            item = b"%d" % self._random.randrange(10**6)
            held.append(item)
            self._expect(key, self._db.rpush(key, item), len(held))

    def expected(self) -> Iterator[bytes]:
        """Yield the keys that must exist."""
        for key in [*self._strings, *self._numbers]:
            yield key.encode()
        for collections in (self._lists, self._hashes, self._sets, self._sorted):
            for key, held in collections.items():
                if held:
                    yield key.encode()

    def audit(self) -> None:
        """Compare all keys with their expected values."""
        db = self._db
        for key, text in self._strings.items():
            self._expect(key, db.get(key), text)
        for key, number in self._numbers.items():
            self._expect(key, db.get(key), b"%d" % number)
        for key, items in self._lists.items():
            self._expect(key, db.lrange(key, 0, -1), items)
        for key, fields in self._hashes.items():
            self._expect(key, db.hgetall(key), fields)
        for key, members in self._sets.items():
            self._expect(key, db.smembers(key), members)
        for key, scores in self._sorted.items():
            self._expect(key, dict(db.zrange(key, 0, -1, withscores=True)), scores)
