"""The clients of a :mod:`.shop`. Those of a router use several slots, and cluster clients one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import trio

from sentrio.node.client.codec import Reply, Word
from sentrio.node.client.errors import ErrorReply
from tests.workload.clients import REFUSALS, UNKNOWN_OUTCOME_ERRORS, Client, Disconnected, Link
from tests.workload.deployment import TAGS, Deployment
from tests.workload.ledger import Ledger, Outcome
from tests.workload.platform import Broken, Process
from tests.workload.requests import Requests
from tests.workload.shop import OPENING_BALANCE, Order, Shop, name_journal

CHANNEL: Final = b"orders"
MARK: Final = b"order="  # and a token: a key whose event shows that the order has been executed
RECONNECT_SECONDS: Final = 0.2
# KEYS are two accounts and their journals. ARGV are a token, an amount and the opening balance.
TRANSFER: Final = b"""
local source = tonumber(redis.call('GET', KEYS[1]) or 0)
local target = tonumber(redis.call('GET', KEYS[2]) or 0)
local lengths = {redis.call('RPUSH', KEYS[3], ARGV[1]), redis.call('RPUSH', KEYS[4], ARGV[1])}
if source + ARGV[3] >= tonumber(ARGV[2]) then
    redis.call('SET', KEYS[1], source - ARGV[2])
    redis.call('INCRBY', KEYS[2], ARGV[2])
end
return {lengths[1], lengths[2], source, target}
"""
# The same for a script that declares only its first key, and finds the others among ARGV.
UNDECLARED_TRANSFER: Final = b"local KEYS = {KEYS[1], ARGV[4], ARGV[5], ARGV[6]}" + TRANSFER
# Moves the list in one of KEYS to KEYS[1] by the command ARGV[2], and appends ARGV[1], first if
# ARGV[3] is 1. Returns the list's former length.
RESHELVE: Final = b"""
local length = 0
for at = 2, #KEYS do
    if redis.call('EXISTS', KEYS[at]) == 1 then
        if ARGV[3] == '1' then length = redis.call('RPUSH', KEYS[at], ARGV[1]) end
        if ARGV[2] == 'SORT' then
            redis.call('SORT', KEYS[at], 'BY', 'nosort', 'STORE', KEYS[1])
        else
            redis.call(ARGV[2], KEYS[at], KEYS[1])
        end
        redis.call('DEL', KEYS[at])
    end
end
if length == 0 then length = redis.call('RPUSH', KEYS[1], ARGV[1]) end
return length - 1
"""
LENGTHS: Final = b"""
local lengths = {}
for at, key in ipairs(KEYS) do lengths[at] = redis.call('LLEN', key) end
return lengths
"""


class ShopClient(Client):
    """A client of ``router``, or a cluster client if that is None. ``timeout`` is in seconds."""

    def __init__(
        self,
        name: str,
        deployment: Deployment,
        ledger: Ledger,
        requests: Requests,
        shop: Shop,
        *,
        router: Process | None,
        timeout: float,
    ) -> None:
        super().__init__(name, deployment, ledger, requests, is_routed=False, timeout=timeout)
        self._router = router
        self._shop = shop
        self._actions = {
            self._transfer_by_multi: 3,
            self._transfer_by_script: 3,
            self._transfer_by_watch: 2,
            self._audit: 3,
        }
        if router is not None:
            self._actions |= {self._add_up: 1, self._produce: 2, self._consume: 2}
            self._actions |= {self._transfer_score: 1, self._add_up_scores: 1}
            self._actions |= {self._pass_stations: 1, self._count_stations: 1, self._reshelve: 2}

    def _filter(self, keys: Sequence[bytes], tag: bytes) -> list[bytes]:
        """Return the keys that this client can use together."""
        return [key for key in keys if self._router is not None or key.startswith(tag)]

    def _begin_order(self, link: Link, kind: str) -> Order:
        history = self._shop.history
        source = f"{kind} over {link.name} to {link.host}"
        history.append(Order(b"o%d" % len(history), source, trio.current_time()))
        return history[-1]

    def _begin_transfer(self, link: Link, tag: bytes, kind: str) -> Order:
        """Return a transfer between two accounts of the bank, or a sale."""
        draw, shop = self._draw, self._shop
        order = self._begin_order(link, kind)
        if kind != "MULTI" and self._filter([shop.stock], tag) and draw.random() < 0.5:
            order.accounts = shop.stock, draw.choice(self._filter(shop.sold, tag))
        else:
            order.accounts = tuple(draw.sample(self._filter(shop.bank, tag), 2))
        order.amount = draw.randint(1, 5)
        order.appends = [name_journal(account) for account in order.accounts]
        return order

    async def _request(
        self, link: Link, tag: bytes, order: Order, requests: Sequence[Sequence[Word]]
    ) -> Reply:
        """Return the last reply, which decides the order, or None. Raises Disconnected, Broken."""
        failures = self._shop.failures if self._router is not None else []
        try:
            replies = await self._exchange(link, tag, requests)
        except Disconnected:
            failures.append(order)
            raise
        reply = replies[-1]
        order.answered_at = trio.current_time()
        if isinstance(reply, list) and any(isinstance(each, ErrorReply) for each in reply):
            raise Broken(f"{order} is not atomic: it is answered with {reply!r}")
        if not isinstance(reply, ErrorReply):
            order.outcome = Outcome.REFUSED if reply is None else Outcome.ACKNOWLEDGED
            return reply
        order.error = "; ".join({each.text: 0 for each in replies if isinstance(each, ErrorReply)})
        if reply.text.startswith(REFUSALS):
            order.outcome = Outcome.REFUSED
        elif not reply.text.startswith(("UNCONFIRMED ", *UNKNOWN_OUTCOME_ERRORS)):
            raise Broken(f"{order} has an unexpected error")
        failures.append(order)
        return None

    async def _transfer_by_multi(self, link: Link, tag: bytes) -> None:
        order = self._begin_transfer(link, tag, "MULTI")
        order.may_overdraw = True
        source, target = order.accounts
        changes: list[Sequence[Word]] = [("DECRBY", source, order.amount)]
        changes.append(("INCRBY", target, order.amount))
        if self._router is not None:
            mark = tag + MARK + order.token
            message, event = [("PUBLISH", CHANNEL, order.token)], [("SET", mark, ""), ("DEL", mark)]
            changes += self._draw.choice([[], message, event])
        reply = await self._request(link, tag, order, _make_transaction(order, changes))
        if reply is not None:
            _note(order, reply[:2], [reply[2] + order.amount, reply[3] - order.amount])

    async def _transfer_by_script(self, link: Link, tag: bytes) -> None:
        order = self._begin_transfer(link, tag, "EVAL")
        request: list[Word] = ["EVAL", TRANSFER, 4, *order.accounts, *order.appends]
        request += [order.token, order.amount, OPENING_BALANCE]
        if self._router is not None and self._draw.random() < 0.5:
            request = ["EVAL", UNDECLARED_TRANSFER, 1, request[3], *request[7:], *request[4:7]]
        reply = await self._request(link, tag, order, [request])
        if reply is not None:
            _note(order, reply[:2], reply[2:])

    async def _transfer_by_watch(self, link: Link, tag: bytes) -> None:
        order = self._begin_transfer(link, tag, "WATCH")
        source, target = order.accounts
        watching = self._begin_order(link, "WATCH alone")
        reads = [("GET", source), ("GET", target)]
        replies = []
        for request in [("WATCH", source, target), *reads]:
            replies.append(await self._request(link, tag, watching, [request]))
            if watching.error:
                raise Disconnected
        counters = [int(reply or 0) for reply in replies[1:]]
        amount = order.amount if OPENING_BALANCE + counters[0] >= order.amount else 0
        changes = [("SET", source, counters[0] - amount), ("SET", target, counters[1] + amount)]
        order.counters = dict(zip(order.accounts, counters, strict=True))
        reply = await self._request(link, tag, order, _make_transaction(order, changes))
        if reply is not None:
            _note(order, reply[:2], counters)

    async def _audit(self, link: Link, tag: bytes) -> None:
        shop = self._shop
        order = self._begin_order(link, self._draw.choice(["EVAL_RO", "reading MULTI"]))
        accounts = self._filter(shop.accounts, tag)
        accounts = self._draw.sample(accounts, min(4, len(accounts)))
        keys = [name_journal(account) for account in accounts]
        keys += [shop.queue, shop.done] if self._router is not None else []
        requests: list[Sequence[Word]] = [("EVAL_RO", LENGTHS, len(keys), *keys)]
        if "MULTI" in order.source:
            requests = [("MULTI",), *(("LLEN", key) for key in keys)]
            requests += [("MGET", *accounts), ("EXEC",)]
        reply = await self._request(link, tag, order, requests)
        if reply is None:
            return
        order.found = dict(zip(keys, reply, strict=False))
        if shop.done in order.found:
            order.found[shop.queue] += order.found.pop(shop.done)
        if "MULTI" in order.source:
            order.counters = {key: int(n or 0) for key, n in zip(accounts, reply[-1], strict=True)}

    async def _add_up(self, link: Link, tag: bytes) -> None:
        order = self._begin_order(link, "MGET")
        reply = await self._request(link, tag, order, [("MGET", *self._shop.accounts)])
        if reply is not None:
            self._shop.sums.append((order, sum(int(counter or 0) for counter in reply)))

    async def _transfer_score(self, link: Link, tag: bytes) -> None:
        source, target = map(_name_score, self._draw.sample(self._shop.bank, 2))
        changes = [("ZINCRBY", source, -1, "score"), ("ZINCRBY", target, 1, "score")]
        order = self._begin_order(link, "MULTI with scores")
        await self._request(link, tag, order, _make_transaction(order, changes))

    async def _add_up_scores(self, link: Link, tag: bytes) -> None:
        """Send a read that runs on copies of keys, and that nodes may leave to children."""
        keys = [_name_score(account) for account in self._shop.bank]
        order = self._begin_order(link, "ZUNION")
        reply = await self._request(link, tag, order, [("ZUNION", len(keys), *keys, "WITHSCORES")])
        if reply:
            self._shop.sums.append((order, int(reply[1])))

    async def _reshelve(self, link: Link, tag: bytes) -> None:
        """Move a whole value between shards, which some deployments do in tiny chunks."""
        draw, shelves = self._draw, self._shop.shelves
        name = draw.choice(["RENAME", "COPY", "SORT"])
        order = self._begin_order(link, f"EVAL with {name}")
        order.appends = shelves[:1]
        request: list[Word] = ["EVAL", RESHELVE, len(shelves), *draw.sample(shelves, len(shelves))]
        request += [order.token, name, draw.randrange(2)]
        reply = await self._request(link, tag, order, [request])
        if reply is not None:
            order.found = {shelves[0]: reply}

    async def _pass_stations(self, link: Link, tag: bytes) -> None:
        shop = self._shop
        shop.unfinished_passes += 1
        replies = await self._exchange(link, tag, [("INCR", key) for key in shop.stations])
        shop.unfinished_passes -= all(isinstance(reply, int) for reply in replies)

    async def _count_stations(self, link: Link, tag: bytes) -> None:
        """Read the stations backwards, so that none can seem ahead of the one before it."""
        stations = self._shop.stations[::-1]
        replies = await self._exchange(link, tag, [("GET", key) for key in stations])
        if not any(isinstance(reply, ErrorReply) for reply in replies):
            self._shop.station_counts.append([int(reply or 0) for reply in replies])

    async def _produce(self, link: Link, tag: bytes) -> None:
        order = self._begin_order(link, "RPUSH")
        order.appends = [self._shop.queue]
        push = ("RPUSH", self._shop.queue, order.token)
        touch = ("INCRBY", self._shop.bank[0], 0)  # makes the push part of a transaction
        forms: list[list[Sequence[Word]]] = [[push], _make_transaction(order, [touch])]
        await self._request(link, tag, order, self._draw.choice(forms))

    async def _consume(self, link: Link, tag: bytes) -> None:
        name = self._draw.choice(["LMOVE", "BLMOVE"])
        request: list[Word] = [name, self._shop.queue, self._shop.done, "LEFT", "RIGHT"]
        request += ["0.2"] if name == "BLMOVE" else []
        reply = await self._request(link, tag, self._begin_order(link, name), [request])
        if reply is not None:
            self._shop.deliveries.append(reply)


class ShopListener(Client):
    """Notes the transfers that a router announces. Nodes must emit `K$` events."""

    def __init__(self, name: str, deployment: Deployment, shop: Shop, router: Process) -> None:
        timeout = deployment.platform.timeout
        requests = Requests(deployment.draw)
        super().__init__(name, deployment, Ledger(), requests, is_routed=True, timeout=timeout)
        self._router = router
        self._shop = shop

    async def listen(self) -> None:
        """Subscribe, and do so again after each disconnection."""
        while True:
            await self._attempt(self._subscribe, TAGS[0])
            await trio.sleep(RECONNECT_SECONDS)

    async def _subscribe(self, link: Link, tag: bytes) -> None:
        await link.send([("SUBSCRIBE", CHANNEL), ("PSUBSCRIBE", b"__keyspace@0__:*%b*" % MARK)])
        while not isinstance(reply := await self._read_or_ping(link), ErrorReply):
            if reply[0].endswith(b"message"):
                self._shop.announced.add(reply[-2].partition(MARK)[2] or reply[-1])
        raise Disconnected


def _name_score(account: bytes) -> bytes:
    return account + b":score"


def _make_transaction(order: Order, changes: Sequence[Sequence[Word]]) -> list[Sequence[Word]]:
    pushes = [("RPUSH", journal, order.token) for journal in order.appends]
    return [("MULTI",), *pushes, *changes, ("EXEC",)]


def _note(order: Order, lengths: Sequence[int], counters: Sequence[int]) -> None:
    """Record the lengths of the journals after a transfer, and the counters before it."""
    order.found = {key: length - 1 for key, length in zip(order.appends, lengths, strict=True)}
    order.counters = dict(zip(order.accounts, counters, strict=True))
