"""Sends requests to the owners of their slots, and follows slots that move.

Redirections never reach a client. A request is sent again if it surely was not executed: after
MOVED, ASK and TRYAGAIN, and if the connection broke before it was sent. Of requests that may have
been executed, only those are repeated that change nothing.

**Scripts** can end with any error, also with one that looks like a redirection. So for them only
the nodes' own texts count, and only addresses that the nodes have named before: a connection begins
with a client's password.

**Order.** The requests of one client for one key are executed in the order in which it sent them.
One connection keeps the order by itself. When a slot gets another owner, its requests are held
until the old owner has answered those that it got. For TRYAGAIN, see :mod:`.precedence`.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from sentrio.cluster.router.upstream import (
    NOT_EXECUTED,
    Hold,
    Identity,
    Pool,
    Receiver,
    Request,
    Target,
    Upstream,
)
from sentrio.node.protocol.cluster_nodes import SLOTS

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.server.hub import Hub

# How long a request waits before it is sent again to a cluster that could not execute it.
RETRY_NS: Final = 10_000_000
# Obstacles that are further apart have nothing to do with each other.
PAUSE_NS: Final = 5_000_000_000
# A node that has lost its slots has this long to answer what it got before.
FAREWELL_NS: Final = 1_000_000_000
# For this long after the nodes were asked, requests for all masters rely on their answer.
FRESH_NS: Final = 100_000_000

UNBOUND: Final = b"-CLUSTERDOWN Hash slot not served\r\n"
UNCERTAIN: Final = (
    b"-ERR Connection to the node was lost before its reply. The command may have been executed, "
    b"so it was not sent again.\r\n"
)
# A request that a node does not accept at all would break the connection again and again.
MOST_LOSSES: Final = 3
BREAKING: Final = (
    b"-ERR The node has closed the connection several times instead of replying. The request or "
    b"its reply may exceed a limit of the node: see its log.\r\n"
)
IGNORE: Final = Receiver()
ASKING: Final = [b"ASKING"]

REDIRECTION: Final = re.compile(rb"-(MOVED|ASK) (\d{1,5}) (\S*):(\d{1,5})\r\n")
# Commands whose errors a client can choose.
AUTHORS: Final = frozenset(
    (b"eval", b"evalsha", b"eval_ro", b"evalsha_ro", b"fcall", b"fcall_ro", b"debug")
)
# How the nodes' errors in NOT_EXECUTED go on, where an application may use the same code.
GENUINE: Final = re.compile(
    rb"-(TRYAGAIN (Multiple keys request|Slot is being trimmed)"
    rb"|CLUSTERDOWN (The cluster is down|Hash slot not served)"
    rb"|LOADING \w+ is loading the dataset|MASTERDOWN Link with|READONLY )"
)


class Dispatcher:
    """All connections to the nodes of a cluster."""

    __slots__ = (
        "engine",
        "hub",
        "patience_ns",
        "owners",
        "replicas",
        "targets",
        "pools",
        "shared",
        "marked",
        "was_open",
        "connect",
        "doubt",
        "on_delay",
        "on_masters",
        "_serial",
        "_delayed",
        "_surveyed_ns",
        "_inquirers",
    )

    def __init__(self, engine: Engine, hub: Hub) -> None:
        self.engine = engine
        self.hub = hub
        self.patience_ns = 0  # router-patience
        self.owners: list[Target | None] = [None] * SLOTS
        self.replicas: list[Target] = []
        self.targets: dict[tuple[str, int], Target] = {}  # by host and port
        self.pools: dict[Pool, None] = {}  # all of them
        # The pools that clients share, by identity.
        self.shared: dict[tuple[bytes, bytes, int, int], Pool] = {}
        self.marked: list[Upstream] = []  # connections that have requests to send
        self.was_open = False  # a node has accepted a connection without a password
        self.connect: Callable[[Upstream], None] = _ignore_upstream  # begins to open a connection
        self.doubt: Callable[[], None] = _ignore  # asks again who owns the slots
        self.on_delay: Callable[[], None] = _ignore  # a hold with a time has been added
        self.on_masters: Callable[[], None] = _ignore  # there are masters that are new
        self._serial = 0  # that of the last request
        self._delayed: list[Hold] = []  # holds that end at a time
        self._surveyed_ns = -FRESH_NS  # when the nodes were last asked who owns the slots
        self._inquirers: list[Callable[[], None]] = []  # called when they have been asked again
        hub.barriers.append(self.flush)

    # Connections.

    def find_target(self, host: str, port: int) -> Target:
        """Return the node at an address."""
        target = self.targets.get((host, port))
        if target is None:
            target = self.targets[host, port] = Target(host, port)
        return target

    def find_pool(self, identity: Identity) -> Pool:
        """Return the shared connections for an identity."""
        pool = self.shared.get(identity.key)
        if pool is None:
            pool = self.shared[identity.key] = self.open_pool(identity)
        return pool

    def open_pool(self, identity: Identity) -> Pool:
        """Return new connections for one client alone. The caller has to close them."""
        pool = Pool(self, identity)
        self.pools[pool] = None
        return pool

    def close_pool(self, pool: Pool) -> None:
        """Close all connections of a pool, unless it is kept. Requests without a reply get none."""
        if self.shared.get(pool.identity.key) is pool:
            del self.shared[pool.identity.key]
        pool.is_given_up = True
        if not pool.keepers:
            self.pools.pop(pool, None)
            pool.close()

    def flush(self) -> None:
        """Send what is queued. The hub calls this before it sends the replies of a batch."""
        if self.marked:
            marked = self.marked
            self.marked = []
            for upstream in marked:
                upstream.flush()

    def report_bug(self) -> None:
        """Count and log the exception that is being handled."""
        self.engine.statistics.unexpected += 1
        self.engine.log.warning(f"Unexpected error in the router:\n{traceback.format_exc()}")

    # Requests.

    def make(self, argv: list[bytes], slot: int, safe: bool) -> Request:
        """Return a new request."""
        self._serial += 1
        return Request(argv, slot, safe, self._serial)

    def send(self, pool: Pool, request: Request) -> None:
        """Send a request to the owner of its slot, as soon as that is possible."""
        if request.is_free:
            request.slot = self._find_alive(request.slot)
        if pool.holds:
            hold = pool.holds.get(request.slot)
            if hold is not None:
                hold.requests.append(request)
                return
        target = self.owners[request.slot]
        if target is None:
            self.delay(pool, request, UNBOUND)
        else:
            pool.open(target).post(request)

    def _find_alive(self, slot: int) -> int:
        """Return a slot whose owner is alive: this one, or otherwise the next one after it."""
        other = slot
        for _ in range(SLOTS):
            owner = self.owners[other]
            if owner is not None and not owner.is_lost:
                return other
            other = (other + 1) % SLOTS
        return slot

    def delay(self, pool: Pool, request: Request, fault: bytes) -> None:
        """Send a request again in a moment. If its time is up, ``fault`` is its reply."""
        if self._is_late(request):
            request.answer(fault)
            return
        if request.is_free:
            request.slot = self._find_alive(request.slot)  # where later ones go, too
        now = request.tried_ns
        hold = pool.holds.get(request.slot)
        if hold is None:
            hold = pool.holds[request.slot] = Hold(pool, request.slot, None)
            hold.due = now + RETRY_NS
            self._delayed.append(hold)
            self.on_delay()
        hold.requests.append(request)
        self.doubt()

    def _is_late(self, request: Request) -> bool:
        """Note that a request has met an obstacle. Return whether its time is up."""
        now = self.engine.clock.monotonic_ns()
        if now - request.tried_ns > PAUSE_NS:
            # The first obstacle, or the first for long, if the request was blocked in a node.
            request.deadline = now + self.patience_ns
            request.losses = 0
        request.tried_ns = now
        return now > request.deadline

    def release_due(self) -> bool:
        """Send the requests of all holds whose time has come. Return whether others are left."""
        now = self.engine.clock.monotonic_ns()
        due = [hold for hold in self._delayed if hold.due <= now]
        self._delayed = [hold for hold in self._delayed if hold.due > now]
        for hold in due:
            self.release(hold)
        self.flush()
        return bool(self._delayed)

    def release(self, hold: Hold) -> None:
        """Send the requests that have waited, in the order of their arrival."""
        if hold.pool.holds.get(hold.slot) is not hold:
            return
        del hold.pool.holds[hold.slot]
        hold.requests.sort(key=_get_serial)
        for request in hold.requests:
            self.send(hold.pool, request)

    def release_answered(self, upstream: Upstream) -> None:
        """Send what has waited until the connection had answered all earlier requests."""
        request = upstream.oldest
        oldest = self._serial + 1 if request is None else request.serial
        ended = [hold for hold in upstream.holds if hold.serial < oldest]
        if ended:
            upstream.holds = [hold for hold in upstream.holds if hold.serial >= oldest]
            for hold in ended:
                self.release(hold)

    # Answers that are not for the client.

    def correct(self, upstream: Upstream, request: Request, wire: bytes) -> bool:
        """Send a request again that was not executed. Return False if the client gets the error."""
        if not wire.startswith(NOT_EXECUTED) or request.bound:
            return False
        if wire.startswith((b"-MOVED ", b"-ASK ")):
            return self._redirect(upstream, request, wire)
        if _name(request) in AUTHORS and GENUINE.match(wire) is None:
            return False
        self.delay(upstream.pool, request, UNBOUND if wire.startswith(b"-TRYAGAIN ") else wire)
        return True

    def _redirect(self, upstream: Upstream, request: Request, wire: bytes) -> bool:
        """Follow MOVED or ASK. Return False if the error is none of them."""
        found = REDIRECTION.fullmatch(wire)
        is_script = _name(request) in AUTHORS
        if found is None or (is_script and (request.is_free or int(found[2]) != request.slot)):
            return False
        pool = upstream.pool
        # Without a host, the node is on the same one.
        host = found[3].decode(errors="replace").strip("[]") or upstream.target.host
        port = int(found[4])
        if is_script and (host, port) not in self.targets:
            self.delay(pool, request, UNBOUND)
        elif found[1] == b"MOVED":
            if self.owners[request.slot] is upstream.target:
                self.move(request.slot, self.find_target(host, port))
            self.doubt()
            if request.tried_ns:
                # Two nodes may refer to each other until both know of a change.
                self.delay(pool, request, UNBOUND)
            else:
                self._is_late(request)
                self.send(pool, request)
        elif _name(request) == b"watch" or (request.argv and request.group is not None):
            # EXEC goes to the owner, which would know nothing of a watch at the importing node. And
            # ASKING and CLIENT CACHING both hold for just the next request.
            self.delay(pool, request, UNBOUND)
        elif self._is_late(request):
            request.answer(UNBOUND)
        else:
            asking = self.make(ASKING, request.slot, True)
            asking.receiver = IGNORE
            importer = pool.open(self.find_target(host, port))
            importer.target.is_importing = True
            importer.post(asking)
            importer.post(request)
        return True

    def rescue(self, upstream: Upstream) -> None:
        """Find another way for the requests of a broken connection."""
        pool = upstream.pool
        if pool.on_loss is not None and upstream.sock is not None:
            pool.on_loss(upstream.target)
        self.doubt()
        for request in upstream.take_sent():
            if request.bound or not request.safe:
                request.answer(UNCERTAIN)
            elif not self._is_late(request) and request.losses >= MOST_LOSSES:
                request.answer(BREAKING)
            else:
                request.losses += 1
                self.delay(pool, request, UNBOUND)
        for request in upstream.queue:
            if request.bound:
                request.answer(UNBOUND)
            else:
                self.delay(pool, request, UNBOUND)
        upstream.queue.clear()
        for hold in upstream.holds:
            self.release(hold)
        upstream.holds = []

    # Slots.

    def move(self, slot: int, target: Target) -> None:
        """Note that a slot has another owner."""
        self._reassign({slot: target})

    def _reassign(self, owners: dict[int, Target | None]) -> None:
        """Note new owners. Hold a slot's requests while its old owner has earlier ones."""
        lost: dict[Target, set[int]] = {}
        for slot, target in owners.items():
            old = self.owners[slot]
            if old is target:
                continue
            self.owners[slot] = target
            if target is not None:
                target.is_importing = False
            if old is not None:
                old.is_importing = False
                lost.setdefault(old, set()).add(slot)
        for old, slots in lost.items():
            for pool in list(self.pools):
                upstream = pool.upstreams.get(old)
                if upstream is None:
                    continue
                if pool.on_move is not None:
                    for slot in slots:
                        pool.on_move(slot)
                for slot in slots & upstream.find_slots():
                    if slot not in pool.holds:
                        hold = pool.holds[slot] = Hold(pool, slot, upstream)
                        hold.serial = self._serial
                        upstream.holds.append(hold)

    def assign(self, owners: list[Target | None]) -> None:
        """Note the owners of all slots."""
        if owners == self.owners:
            return
        known = set(self.owners)
        self._reassign(dict(enumerate(owners)))
        if not known.issuperset(owners):
            self.on_masters()
        self.flush()

    @property
    def is_informed(self) -> bool:
        """True if the nodes have just been asked who owns the slots."""
        return self.engine.ended_ns - self._surveyed_ns < FRESH_NS

    def survey(self, then: Callable[[], None]) -> None:
        """Ask the nodes who owns the slots. Then call a function, even if none has answered."""
        self._inquirers.append(then)
        self.doubt()

    def end_survey(self) -> None:
        """Note that the nodes have been asked."""
        self._surveyed_ns = self.engine.clock.monotonic_ns()
        inquirers = self._inquirers
        self._inquirers = []
        for then in inquirers:
            then()

    def masters(self) -> list[tuple[int, Target]]:
        """Return the owners of slots in order, each with its first slot."""
        found: dict[Target, int] = {}
        for slot, target in enumerate(self.owners):
            if target is not None and target not in found:
                found[target] = slot
        return [(slot, target) for target, slot in found.items()]

    def close_useless(self) -> None:
        """Close connections to nodes that no longer own slots, if they are idle or silent."""
        owners = set(self.owners)
        now = self.engine.ended_ns
        for pool in list(self.pools):
            for upstream in list(pool.upstreams.values()):
                if upstream.target in owners or upstream.target.is_importing:
                    continue
                if not upstream.is_busy and pool.on_loss is None:
                    upstream.close()
                elif not upstream.is_busy:
                    upstream.fail()  # subscriptions, watches and tracking end with it
                elif upstream.sock is not None and now - upstream.heard_ns > FAREWELL_NS:
                    upstream.fail()
        self.flush()


def _name(request: Request) -> bytes:
    """Return the name of a request's command, or nothing for a transaction."""
    return request.argv[0].lower() if request.argv else b""


def _get_serial(request: Request) -> int:
    return request.serial


def _ignore_upstream(upstream: Upstream) -> None:
    return None


def _ignore() -> None:
    return None
