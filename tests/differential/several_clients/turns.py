"""Lets the clients act in turns, so that Redis's answers follow from the seed alone."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import permutations
from typing import Final

from tests.differential.pair import Pair
from tests.differential.several_clients.clients import (
    ComparingCache,
    ComparingClient,
    ComparingSubscriber,
    ComparingWaiter,
    RequestUnit,
    make_command,
    may_change,
)
from tests.differential.several_clients.requests import (
    ALL_KEYS,
    CHANNELS,
    HUGE,
    LENGTHS,
    SIZES,
    TEXTS,
    DrawnRequest,
    RequestSource,
    list_keys,
)
from tests.support.clients.wire import OK

# Redis ignores NOLOOP for scripts in BCAST mode, so that combination is missing.
TRACKING_OPTIONS: Final = ("NOLOOP", "OPTIN", "OPTOUT", "OPTIN NOLOOP", "BCAST")


class ClientTurns:
    """The clients of one seed. ``connect`` takes a name and a RESP version."""

    def __init__(self, seed: int, connect: Callable[[str, int], Pair]) -> None:
        self._source = RequestSource(seed)
        random = self._random = self._source.random
        self._admin = ComparingClient(connect("admin", 2))
        self._sizes = self._configure()
        self._writers = [ComparingClient(connect(f"writer{n}", n)) for n in (2, 3)]
        self._caches = [
            ComparingCache(connect(f"cache{n}", 3), options.split())
            for n, options in enumerate(["", random.choice(TRACKING_OPTIONS)])
        ]
        self._subscribers = [ComparingSubscriber(connect(f"subscriber{n}", 3)) for n in range(2)]
        self._waiters = [
            ComparingWaiter(connect(f"waiter{n}", 2 + n % 2), self._admin.pair) for n in range(3)
        ]
        self._written: set[str] = set()  # the keys that any request may have changed

    def _configure(self) -> list[tuple[int, int]]:
        """Reset the servers, draw their thresholds, and return the sizes that suit these."""
        random, admin = self._random, self._admin
        chunk_bytes = random.choice([1024, 131072, 131072])
        settings = {
            "cluster-transaction-chunk-size": chunk_bytes,
            "slow-read-threshold": random.choice([20, 10000, 10000]),
        }
        for name, value in settings.items():
            assert admin.pair.ours("CONFIG", "SET", name, value) == OK
        admin.run([make_command("FLUSHALL")])
        admin.run([make_command("SET", key, str(random.getrandbits(40))) for key in TEXTS[1:]])
        return SIZES[:3] if chunk_bytes == 1024 else [*SIZES * 3, HUGE]

    def play(self, turns: int) -> None:
        """Take turns, and compare the final data. Raises Difference."""
        weights = {
            self._write: 4,
            self._cache: 5,
            self._combine: 2,
            self._block: 4,
            self._feed: 4,
            self._watch: 1,
            self._subscribe: 2,
        }
        if self._random.random() < 0.5:
            self._subscribers[0].run([make_command("PSUBSCRIBE", "__keyspace@*")])
        for turn in self._random.choices([*weights], [*weights.values()], k=turns):
            turn()
        for waiter in self._list_blocked():
            waiter.unblock()
        for subscriber in self._subscribers:  # any surplus message arrives before this last one
            subscriber.run([make_command("SUBSCRIBE", "end")])
        self._run([make_command("PUBLISH", "end", "")])
        for db in ("1", "0"):
            self._admin.run([make_command("SELECT", db), make_command("DBSIZE")])
            self._compare_data(self._source.keys)
        self._run([make_command("XPENDING", key, "g") for key in list_keys("stream")])

    def vary_sizes(self, name: str) -> None:
        """Run a multi-key command with each key as the smallest, middle and largest in turn.

        The sizes decide which values travel, and to which shard. Raises Difference.
        """
        self._subscribers[0].run([make_command("PSUBSCRIBE", "__keyspace@*")])
        for candidates in (2, 5, 30, 30):
            request = max(
                (self._source.draw_command(name) for _ in range(candidates)),
                key=lambda each: (each.is_spread, len(each.keys), len({*each.keys[1:]})),
            )
            for sizes in permutations([SIZES[0], *SIZES[2:]]):
                self._run_on_values(request, sizes)

    # Comparing.

    def _run(self, units: list[RequestUnit]) -> None:
        self._random.choice(self._writers).run(units)
        self._check(units)

    def _check(self, units: list[RequestUnit]) -> None:
        """Compare all that a pipeline has caused besides its replies."""
        requests = [request for unit in units for request in unit.requests]
        has_flushed = any(each.words == ["FLUSHDB"] for each in requests)
        written = {key for each in requests if may_change(each) for key in each.keys}
        self._written |= ALL_KEYS if has_flushed else written
        for waiter in self._waiters:
            waiter.check()
        self._compare_data(sorted(written))
        for cache in self._caches:
            cache.check(self._written)
        for subscriber in self._subscribers:
            subscriber.check(has_flushed)

    def _compare_data(self, keys: Iterable[str]) -> None:
        for key in keys:  # unlike DEBUG, TYPE waits for a commit that is on its way
            self._admin.run([make_command("TYPE", key), make_command("DEBUG", "DIGEST-VALUE", key)])

    # Drawing pipelines.

    def _wrap(self, form: str, requests: list[DrawnRequest]) -> list[RequestUnit]:
        if form == "command":
            return [RequestUnit(form, [each]) for each in requests]
        keys = [key for each in requests for key in each.keys]
        return [RequestUnit(form, requests, keys[: self._random.choice([0, 1, 1, len(keys)])])]

    def _draw_form(self) -> str:
        return self._random.choice(["command", "command", "multi", "script"])

    def _draw_pipeline(self) -> list[RequestUnit]:
        units = []
        for _ in range(self._random.randint(1, 3)):
            form, length = self._draw_form(), self._random.choice(LENGTHS)
            requests = [self._source.draw(is_atomic=form != "command") for _ in range(length)]
            units += self._wrap(form, requests)
        return units

    # The turns.

    def _write(self) -> None:
        self._run(self._draw_pipeline())

    def _cache(self) -> None:
        """Let a tracking client run a pipeline, and another client then change what it has read."""
        source, random = self._source, self._random
        singles = [source.draw_single(key) for key in random.sample(source.keys, 8)]
        units = self._wrap("command", singles) if random.random() < 0.5 else self._draw_pipeline()
        random.choice(self._caches).read_through(units, random.random() < 0.6)
        self._check(units)
        reads = [each for unit in units for each in unit.requests if not may_change(each)]
        keys = sorted({key for each in reads for key in each.keys} - {*TEXTS})
        self._run(self._wrap(self._draw_form(), [source.draw_single(k, adds=True) for k in keys]))

    def _combine(self) -> None:
        source, random = self._source, self._random
        for group in (*source.groups, "generic"):
            self._run_on_values(source.draw_multi_key(group), random.choices(self._sizes, k=3))

    def _run_on_values(self, request: DrawnRequest, sizes: Iterable[tuple[int, int]]) -> None:
        """Give a request's keys new values of these sizes, and run it."""
        for key, size in zip(sorted({*request.keys} - {*TEXTS}), sizes, strict=False):
            self._run(self._wrap("command", self._source.draw_value(key, *size)))
        self._run(self._wrap("multi" if request.may_block else self._draw_form(), [request]))

    def _watch(self) -> None:
        watcher, other = self._random.sample(self._writers, 2)
        watcher.run([make_command("WATCH", *self._random.sample(self._source.keys, 2))])
        transaction = self._wrap("multi", [self._source.draw(is_atomic=True) for _ in range(2)])
        for client, units in ((other, self._draw_pipeline()), (watcher, transaction)):
            client.run(units)
            self._check(units)

    def _subscribe(self) -> None:
        """Change a subscription, and publish without awaiting the confirmation."""
        random = self._random
        subscriber, writer = random.choice(self._subscribers), random.choice(self._writers)
        kind, channel = random.choice(["", "P", "S"]), random.choice(CHANNELS)
        name = kind + random.choice(["SUBSCRIBE", "SUBSCRIBE", "UNSUBSCRIBE"])
        change = [make_command(name, "news:*" if kind == "P" else channel)]
        message = DrawnRequest(["SPUBLISH" if kind == "S" else "PUBLISH", channel, "first"])
        units = self._wrap(self._draw_form(), [message])
        subscriber.send(change)
        writer.run([make_command("PING")])  # a server may read two ready sockets in either order
        writer.run(units)
        subscriber.receive(change)
        self._check(units)

    def _list_blocked(self) -> list[ComparingWaiter]:
        return [each for each in self._waiters if each.request is not None]

    def _block(self) -> None:
        waiter, request = self._random.choice(self._waiters), self._source.draw_blocking()
        # A wait on several shards is served a round trip late, so nothing may compete with it.
        for other in self._list_blocked():
            if other is waiter or request.is_spread:
                other.unblock()
        if self._random.random() < 0.7:
            self._run([make_command("DEL", *request.keys)])
            for key in request.keys if "GROUP" in request.words else ():
                self._run([make_command("XGROUP", "CREATE", key, "g", "0", "MKSTREAM")])
        waiter.block(request)
        self._check([make_command(*request.words)])
        if request.is_spread:
            key = self._random.choice(request.keys)
            self._run(self._wrap("command", [self._source.draw_single(key, adds=True)]))
            for other in self._list_blocked():
                other.unblock()

    def _feed(self) -> None:
        """Add to an awaited key, amid requests that compete for the element or use other shards."""
        source, random = self._source, self._random
        awaited = [key for each in self._waiters if each.request for key in each.request.keys]
        key = random.choice(awaited or source.keys)
        units = []
        for request in (source.draw_single(key, adds=True), source.draw_single(key)):
            others = map(source.draw_single, random.sample(source.keys, random.randint(0, 3)))
            units += self._wrap(self._draw_form(), [*others, request])
        self._run(units)
