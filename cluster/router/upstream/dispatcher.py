"""Sends requests to the owners of their slots, and follows slots that move.

Redirections never reach a client. A request is resent if it certainly was not executed: after
MOVED, ASK and TRYAGAIN, or if the connection broke before it was sent. A request that may have been
executed is resent only if it is read-only. For a write, the router asks the shard whether it was
executed (:mod:`.recovery`). If the shard cannot tell, the client gets UNCONFIRMED.

**Scripts** can return any error, including a fake redirection. So their errors are matched against
the server's exact texts, and redirects are followed only to known addresses, because a new
connection would send the client's password there.

**Order.** A client's requests are executed in the order in which it sent them (:mod:`.sequence`).
With ``router-order key``, simple requests are not linked to each other. These rules then keep the
requests for each key in order:

- One connection keeps the order by itself, until the node refuses a request. The node then refuses
  the following requests, too (`node/engine/proxies.py`), and all are retried together.
- A request is not retried if a later request has nevertheless overtaken it (:mod:`.overtaking`).
- While a request waits for a retry, or is in flight to a node other than the slot's owner, later
  requests for its slot are held back (a *hold*).

**Slow reads** for which a node has no free child process are *parked*, along with their client's
later requests for the slot. Unlike a hold, parking delays no other client.

**Clients that disconnect** may send their requests again on a new connection. So a request is
dropped if its client disconnects while it waits for a shard without a master. The client's later
requests are dropped, too.
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final
from zlib import crc32

from sentrio.cluster.managed.sharing.scope import NOTHING
from sentrio.cluster.router.upstream.errors import (
    CONNECTION_KEEPS_CLOSING,
    DROPPED,
    OVERTAKEN,
    RUNAWAY,
    SKIPPED,
    TOO_MANY_SLOW_READS,
    UNBOUND,
    UNCERTAIN,
)
from sentrio.cluster.router.upstream.identity import Identity
from sentrio.cluster.router.upstream.node import UpstreamNode
from sentrio.cluster.router.upstream.overtaking import (
    find_overtaken,
    is_administrative,
    is_step,
    may_write,
)
from sentrio.cluster.router.upstream.pool import Hold, Pool, PoolDriver, Upstream
from sentrio.cluster.router.upstream.request import (
    CUSTOM_ERROR_COMMANDS,
    REDIRECTION,
    Callback,
    Request,
    Sender,
)
from sentrio.cluster.router.upstream.sequence import is_worth_a_transaction, must_wait
from sentrio.cluster.router.upstream.verified import VerifiedLogins
from sentrio.node.engine.proxies import CROWDED, DISTRIBUTED, STOPPED
from sentrio.node.protocol.resp import encode_error
from sentrio.node.protocol.retries import MIXED_RELEASES, OUTAGES, REDIRECTS, TRY_AGAIN
from sentrio.node.protocol.slots import SLOTS

if TYPE_CHECKING:
    from sentrio.node.engine.engine import Engine
    from sentrio.node.server.hub import Hub

# How long a request waits before it is sent again to a cluster that could not execute it.
RETRY_DELAY_NS: Final = 10_000_000
# The retry delay for a slow read that is parked because its node has no free child process. It is
# longer than RETRY_DELAY_NS, since each refused attempt makes a shared connection stop sending for
# a round trip.
PARKING_DELAY_NS: Final = 5 * RETRY_DELAY_NS
# A failure this long after the previous one restarts the retry deadline.
RETRY_RESET_NS: Final = 5_000_000_000
# Time for a node that has lost its slots to answer the requests still in flight.
DRAIN_TIMEOUT_NS: Final = 1_000_000_000
# Broadcasts reuse a slot map up to this age without refreshing it.
MAX_TOPOLOGY_AGE_NS: Final = 100_000_000

CONNECTION_STOPPED: Final = encode_error(STOPPED.text)
NEEDS_TRANSACTION: Final = encode_error(DISTRIBUTED.text)
NO_CHILD: Final = encode_error(CROWDED.text)
# How often a request is retried after its connection has broken. Without a limit, a request that
# makes the node close the connection would break one connection after another.
MAX_CONNECTION_LOSSES: Final = 3
ASKING: Final = [b"ASKING"]


class Dispatcher(PoolDriver):
    """Owns the slot map and all upstream connections, and retries requests.

    Every request passed to :meth:`send` is answered once, unless its pool is closed first: with the
    node's reply, or with an error if it cannot be retried or ``router-timeout`` expires. All
    ``_ns`` times are monotonic. Example::

        request = dispatcher.make([b"GET", key], key_slot(key), is_retryable=True)
        request.receiver = Callback(on_reply)  # called with the encoded reply
        dispatcher.send(dispatcher.find_pool(identity), request)
        dispatcher.flush()  # only needed in a task or timer; the event loop flushes otherwise
    """

    __slots__ = (
        "timeout_ns",
        "owners",
        "has_one_shard",
        "slotless_nodes",
        "sharing",
        "slotless_masters",
        "targets",
        "pools",
        "shared",
        "logins",
        "was_open",
        "refusal",
        "distribute",
        "_released",
        "_connect",
        "refresh_soon",
        "_claim",
        "_recover",
        "_on_delay",
        "_on_masters",
        "_serial",
        "_delayed",
        "_parked",
        "_refreshed_ns",
        "refresh_waiters",
        "_layout",
        "_first_slots",
    )

    def __init__(
        self,
        engine: Engine,
        hub: Hub,
        connect: Callable[[Upstream], None],
        refresh_soon: Callable[[], None],
        on_delay: Callable[[], None],
        on_masters: Callable[[], None],
        recover: Callable[[Upstream, list[tuple[int, Request]]], None],
        claim: Callable[[Upstream, Request, bytes, list[Request]], None],
    ) -> None:
        super().__init__(engine, hub)
        self.timeout_ns = 0  # the value of `router-timeout`
        self.owners: list[UpstreamNode | None] = [None] * SLOTS
        self._first_slots: dict[UpstreamNode, int] = {}  # a cache for `masters`
        self.has_one_shard = False  # one node owns all slots
        self.slotless_nodes: list[UpstreamNode] = []  # replicas, and masters without slots
        self.sharing = NOTHING  # which kinds of settings the nodes share through the sentinels
        # The live masters without slots, each with whether it was importing keys when last asked.
        self.slotless_masters: dict[UpstreamNode, bool] = {}
        self.targets: dict[tuple[str, int], UpstreamNode] = {}  # by host and port
        self.pools: dict[Pool, None] = {}  # all open pools, both shared and private
        # The pools that clients share, by identity.
        self.shared: dict[tuple[bytes, bytes, int, int], Pool] = {}
        self.logins = VerifiedLogins(engine)
        self.was_open = False  # a node has accepted a connection without a password
        self.refusal = b""  # the error for all requests while no slot map is available
        # A callback that runs a request as a distributed transaction. `Coordination` sets it.
        self.distribute: Callable[[Request], None] | None = None
        self._released: deque[tuple[Pool, Request]] = deque()  # the work queue of `proceed`
        self._connect = connect  # begins to open a connection
        self.refresh_soon = refresh_soon  # schedules a refresh of the slot map
        self._claim = claim  # fetches the reply to a slow read (`Claims.begin`)
        self._recover = recover  # recovers a broken connection's replies (`Recoveries.begin`)
        self._on_delay = on_delay  # called when a `Hold` with a retry time is added
        self._on_masters = on_masters  # called when new masters appear
        self._serial = 0  # the serial of the newest request
        self._delayed: list[Hold] = []  # the holds that wait for a retry time
        # The slow reads that wait for a node to have a free child process (see `_park`). These
        # holds are not in `Pool.holds`.
        self._parked: list[Hold] = []
        self._refreshed_ns = -MAX_TOPOLOGY_AGE_NS  # when the slot map was last refreshed
        self.refresh_waiters: list[Callable[[], None]] = []  # called after the next refresh
        self._layout = -1  # the cached checksum for `find_layout`; negative until computed

    # Managing pools and connections.

    def find_target(self, host: str, port: int) -> UpstreamNode:
        """Return the node at an address."""
        target = self.targets.get((host, port))
        if target is None:
            target = self.targets[host, port] = UpstreamNode(host, port)
        return target

    def find_pool(self, identity: Identity) -> Pool:
        """Return the shared connections for an identity."""
        pool = self.shared.get(identity.key)
        if pool is None:
            pool = self.shared[identity.key] = self.open_pool(identity)
        return pool

    def open_pool(
        self,
        identity: Identity,
        on_push: Callable[[bytes], None] | None = None,
        on_loss: Callable[[UpstreamNode], None] | None = None,
        on_move: Callable[[int], None] | None = None,
        prepare: Callable[[UpstreamNode], Awaitable[list[bytes]]] | None = None,
    ) -> Pool:
        """Return a new private pool. The caller must close it."""
        pool = Pool(self, identity, on_push, on_loss, on_move, prepare)
        self.pools[pool] = None
        return pool

    def close_pool(self, pool: Pool) -> None:
        """Close a pool, or defer that while it is referenced. Pending requests get no reply."""
        if self.shared.get(pool.identity.key) is pool:
            del self.shared[pool.identity.key]
        pool.close_requested = True
        if not pool.ref_count:
            self.pools.pop(pool, None)
            pool.close()

    def connect(self, upstream: Upstream) -> None:
        self._connect(upstream)

    def claim(
        self, upstream: Upstream, request: Request, ticket: bytes, later: list[Request]
    ) -> None:
        self._claim(upstream, request, ticket, later)

    # Sending and delaying requests.

    def make(
        self, argv: list[bytes], slot: int, is_retryable: bool, sender: Sender | None = None
    ) -> Request:
        """Return a new request."""
        self._serial += 1
        request = Request(argv, slot, is_retryable, self._serial)
        request.sender = sender
        return request

    def send(self, pool: Pool, request: Request) -> None:
        """Send a request to the owner of its slot, as soon as that is possible."""
        if request.any_node:
            self._choose_node(pool, request)
        if request.earlier is not None and must_wait(request, self._find_connection(pool, request)):
            return
        if request.is_distributed:
            assert self.distribute is not None
            self.distribute(request)
            return
        if pool.holds:
            hold = pool.holds.get(request.slot)
            if hold is not None:
                if hold.due or request.pinned:
                    self.delay(pool, request, UNBOUND, hold.is_outage)
                else:
                    request.is_stalled = request.is_stalled or hold.is_outage
                    hold.requests.append(request)
                return
        target = self.owners[request.slot]
        if target is None:
            if self.refusal:
                request.answer(self.refusal)
            else:
                self.delay(pool, request, UNBOUND, self._refreshed_ns >= 0)
        elif target.silent_since_ns:
            self.delay(pool, request, UNBOUND, target.is_failed)
        else:
            self._post(pool.open(target), request)

    def _find_connection(self, pool: Pool, request: Request) -> Upstream | None:
        """Return the connection on which a request would be posted now, if it exists."""
        target = self.owners[request.slot]
        if target is None or target.silent_since_ns or request.is_distributed:
            return None
        return None if pool.holds and request.slot in pool.holds else pool.upstreams.get(target)

    def _post(self, upstream: Upstream, request: Request) -> None:
        request.connection = upstream
        upstream.post(request)
        if request.later is not None:
            request.release_later()

    def proceed(self, pool: Pool, request: Request) -> None:
        """Send a request that has waited for its client's previous request.

        The request may be run as one distributed transaction with the requests that wait behind it.
        """
        released = self._released
        released.append((pool, request))
        if len(released) > 1:
            return  # the outer call sends it; recursion could overflow the stack
        while released:
            pool, request = released[0]
            try:
                self._proceed(pool, request)
            except Exception:
                self.report_bug()
            released.popleft()

    def _proceed(self, pool: Pool, request: Request) -> None:
        if self._drop(request):
            return
        if request.find_earlier() is None and is_worth_a_transaction(request, self.owners):
            assert self.distribute is not None
            self.distribute(request)
        else:
            self.send(pool if pool in self.pools else self.find_pool(pool.identity), request)

    def ask(
        self,
        pool: Pool,
        argv: list[bytes],
        slot: int,
        on_reply: Callable[[bytes], None],
        any_node: bool = False,
        sender: Sender | None = None,
    ) -> Request:
        """Send a read-only request to the owner of a slot, and call ``on_reply`` with the reply.

        With ``any_node``, any node may execute it. ``sender`` is the client whose own request waits
        for the reply. If this request is dropped, the client's request is dropped with it.
        """
        request = self.make(argv, slot, True, sender)
        request.any_node = any_node
        request.receiver = Callback(on_reply)
        self.send(pool, request)
        return request

    def _choose_node(self, pool: Pool, request: Request) -> None:
        """Direct a keyless request to a live node.

        The request keeps its slot while replies for that slot are being recovered from a broken
        connection, so that it does not overtake those earlier requests.
        """
        hold = pool.holds.get(request.slot)
        if hold is None or not hold.recoveries:
            request.slot = self.find_live_slot(request.slot)

    def _send_again(self, pool: Pool, request: Request) -> None:
        if not self._drop(request):
            self.send(pool, request)

    def find_live_slot(self, slot: int) -> int:
        """Return the first slot, from ``slot`` on, whose owner is alive, or else ``slot``."""
        other = slot
        for _ in range(SLOTS):
            owner = self.owners[other]
            if owner is not None and not (
                owner.is_lost or owner.is_failed or owner.silent_since_ns
            ):
                return other
            other = (other + 1) % SLOTS
        return slot

    def delay(self, pool: Pool, request: Request, error: bytes, is_outage: bool = False) -> None:
        """Retry a request after a short delay, or reply with ``error`` if its deadline passed.

        ``is_outage`` means that the request waits because its shard has no master.
        """
        request.connection = None
        owner = self.owners[request.slot]
        if request.is_optional and owner is not None and owner.is_failed:
            request.answer(SKIPPED)
            return
        if request.pinned or self.record_failure(request):
            request.answer(error)
            return
        if request.any_node:
            self._choose_node(pool, request)  # later keyless requests will choose the same node
        hold = pool.hold(request.slot)
        if not hold.due:
            hold.due = request.failed_ns + RETRY_DELAY_NS
            hold.reasons += 1
            self._delayed.append(hold)
            self._on_delay()
        if is_outage:
            hold.is_outage = request.is_stalled = True
        hold.requests.append(request)
        self.refresh_soon()

    def _drop(self, request: Request) -> bool:
        """Drop an unsent request that must not be sent. Return whether it was dropped.

        A request is dropped if its client has disconnected during an outage, or if the request has
        already hung a master.
        """
        if request.is_runaway:
            request.answer(RUNAWAY)
            return True
        sender = request.sender
        if sender is None:
            return False
        if not sender.dropped or request.serial < sender.dropped:
            connection = sender.connection
            if not request.is_stalled or not (connection.input_ended or connection.closed):
                return False
            sender.drop_from(request)
        request.answer(DROPPED)
        return True

    def drop_abandoned(self, upstream: Upstream) -> None:
        """Drop the requests whose clients left while the connection was being opened."""
        queue = upstream.take_queue()
        holds = upstream.take_holds()
        for request in queue:
            if not self._drop(request):
                upstream.queue.append(request)
        for hold in holds:
            if upstream.queue:
                upstream.hold_slot(hold.slot)
            self.release(hold)

    def record_failure(self, request: Request) -> bool:
        """Record a failed attempt. Return whether the request's deadline has passed."""
        now = self.engine.clock.monotonic_ns()
        if now - request.failed_ns > RETRY_RESET_NS:
            # The first failure, or the first in a long time if the request was blocked in a node.
            request.deadline = now + self.timeout_ns
            request.connection_losses = 0
        request.failed_ns = now
        return now > request.deadline

    def release_due(self) -> bool:
        """Resend the requests whose retry time has come. Return whether any are still waiting."""
        now = self.engine.clock.monotonic_ns()
        due = [hold for hold in self._delayed if hold.due <= now]
        self._delayed = [hold for hold in self._delayed if hold.due > now]
        for hold in due:
            hold.due = 0
            self.release(hold)
        while self._parked and self._parked[0].due <= now:
            hold = self._parked.pop(0)
            if hold.pool in self.pools:
                self._send_held(hold)
        self.flush()
        return bool(self._delayed or self._parked)

    def release(self, hold: Hold) -> None:
        """Clear one reason for a :class:`Hold`. After the last one, send its requests in order."""
        hold.reasons -= 1
        if hold.reasons or hold.pool.holds.get(hold.slot) is not hold:
            return
        del hold.pool.holds[hold.slot]
        self._send_held(hold)

    def _send_held(self, hold: Hold) -> None:
        hold.requests.sort(key=_get_serial)
        for request in hold.requests:
            self._send_again(hold.pool, request)

    # Handling refusals, redirections and broken connections.

    def resume(self, upstream: Upstream) -> None:
        """Retry a connection's refused and queued requests, now that none are in flight."""
        pool = upstream.pool
        waiting = upstream.refused + [(request, b"") for request in upstream.take_queue()]
        overtaken = find_overtaken(
            self.engine.table,
            [request for request, _ in upstream.refused],
            upstream.executed_while_stopped,
        )
        holds = upstream.take_holds()
        upstream.refused = []
        upstream.executed_while_stopped = []
        upstream.is_stopped = False
        if upstream.is_outdated:
            if pool.on_loss is not None:
                pool.on_loss(upstream.target)
            # The node accepts no more data requests on this connection. If it also declined to
            # record the connection's replies (`stream` is empty), it may not serve again soon, so
            # treat it as lost.
            upstream.target.is_lost = not upstream.stream
            upstream.close()
        else:
            self._post_internal(upstream, pool.identity.make_hello(), 0)
        waiting.sort(key=_get_first_serial)
        for request, _ in waiting:
            request.connection = None
        parked: dict[tuple[Sender | None, int], Hold] = {}
        for request, wire in waiting:
            sender = request.sender
            behind = parked.get((sender, request.slot)) if parked else None
            if request in overtaken:
                request.answer(OVERTAKEN)
            elif behind is not None:
                if request.pinned:
                    request.answer(UNBOUND)
                else:
                    behind.requests.append(request)
            elif wire == NO_CHILD and sender is not None:
                if sender.connection.is_abandoned or self.record_failure(request):
                    request.answer(TOO_MANY_SLOW_READS)
                else:
                    parked[sender, request.slot] = self._park(pool, request, sender)
            elif request.pinned and not wire:
                if upstream.is_closed or (
                    request.slot in pool.holds and request.sender is not None
                ):
                    request.answer(UNBOUND)
                elif request.argv is not ASKING:
                    self._post(upstream, request)
            else:
                self._repeat(upstream, request, wire)
        for hold in holds:
            self.release(hold)

    def _park(self, pool: Pool, request: Request, sender: Sender) -> Hold:
        """Schedule the retry of a slow read for which the node had no free child process.

        Return the :class:`Hold` that contains the read. The client's later requests for the same
        slot wait in that hold, too.
        """
        parked = Hold(pool, request.slot)
        parked.due = request.failed_ns + PARKING_DELAY_NS
        parked.requests.append(request)
        hold = pool.holds.get(request.slot)
        if hold is not None:
            parked.requests += [each for each in hold.requests if each.sender is sender]
            hold.requests = [each for each in hold.requests if each.sender is not sender]
        sender.fence()
        self._parked.append(parked)
        self._on_delay()
        return parked

    def _post_internal(self, upstream: Upstream, argv: list[bytes], slot: int) -> None:
        """Send a request about the connection itself, and ignore its reply."""
        request = self.make(argv, slot, True)
        request.pinned = True
        upstream.post(request)

    def _repeat(self, upstream: Upstream, request: Request, wire: bytes) -> None:
        """Resend a request that was refused with the error ``wire``, or never sent (b"")."""
        pool = upstream.pool
        if wire.startswith(OUTAGES):
            self.delay(pool, request, wire, True)
        elif self._drop(request):
            return
        elif not wire or (wire == CONNECTION_STOPPED and not self.record_failure(request)):
            self.send(pool, request)
        elif wire == NEEDS_TRANSACTION:
            if request.batch is None and request.make_plan is None:
                request.answer(wire)  # `request.receiver` handles this refusal itself
            else:
                request.is_distributed = True
                self.send(pool, request)
        elif wire.startswith(REDIRECTS):
            self._redirect(upstream, request, wire)
        elif wire.startswith(TRY_AGAIN) and not wire.startswith(MIXED_RELEASES):
            self.delay(pool, request, UNBOUND)
        else:
            self.delay(pool, request, wire)

    def _redirect(self, upstream: Upstream, request: Request, wire: bytes) -> None:
        """Follow MOVED or ASK."""
        found = REDIRECTION.fullmatch(wire)
        assert found is not None
        pool = upstream.pool
        hold = pool.holds.get(request.slot)
        # An empty host means the host of the node that sent the redirection.
        host = found[3].decode(errors="replace").strip("[]") or upstream.target.host
        port = int(found[4])
        if not port or (request.name in CUSTOM_ERROR_COMMANDS and (host, port) not in self.targets):
            self.delay(pool, request, UNBOUND, not port)
        elif request.group is not None and int(found[2]) != request.slot:
            # Another key of the transaction has left the node, so no single node can execute it.
            self.refresh_soon()
            self._repeat(upstream, request, NEEDS_TRANSACTION)
        elif found[1] == b"MOVED":
            if self.owners[request.slot] is upstream.target:
                self.move(request.slot, self.find_target(host, port))
            self.refresh_soon()
            if request.failed_ns:
                # This is not the first failure, so wait. Two nodes may redirect to each other until
                # both know of a change.
                self.delay(pool, request, UNBOUND)
            else:
                self.record_failure(request)
                self.send(pool, request)
        elif request.name == b"watch" or (request.argv and request.group is not None):
            # Do not follow ASK, but wait for the migration. EXEC would go to the slot's owner,
            # which would not know of a WATCH at the importing node. And ASKING cannot be combined
            # with CLIENT CACHING, since each applies only to the next request.
            self.delay(pool, request, UNBOUND)
        elif self.record_failure(request):
            request.answer(UNBOUND)
        elif hold is not None and hold.requests:
            hold.requests.append(request)
        else:
            importer = pool.open(self.find_target(host, port))
            importer.target.is_importing = True
            if not must_wait(request, importer):
                self._post_internal(importer, ASKING, request.slot)
                request.connection = importer
                importer.post(request)
                importer.hold_slot(request.slot)

    def reroute(self, upstream: Upstream) -> None:
        """Retry the requests of a broken connection where that is safe, and fail the others."""
        pool, target = upstream.pool, upstream.target
        if pool.on_loss is not None and upstream.sock is not None:
            pool.on_loss(target)
        self.refresh_soon()
        # A node that is merely slow to answer may be running a script, which is not an outage.
        is_outage = target.is_failed or (target.is_lost and not target.silent_since_ns)
        table = self.engine.table
        # If the node was silent for long, one of the requests may have hung it, even a read. Such a
        # request must not be retried, so ask the shard whether it has recorded one
        # (:mod:`.recovery`).
        was_silent = self.engine.ended_ns - upstream.last_read_ns > DRAIN_TIMEOUT_NS
        is_suspect = was_silent and len(upstream.stream) > 0
        # Ask about the steps of distributed transactions only if the node has already been
        # replaced. Otherwise the answer would have to wait for a failover, and the transaction
        # would keep its locks all that time.
        has_suspect_steps = is_suspect and target not in self.owners
        must_ask = False
        index = upstream.received - 1
        uncertain: list[Request] = []
        # The requests that can be resent or whose outcome can be recovered, each with the index of
        # its last reply.
        sent: list[tuple[int, Request]] = []
        for request in upstream.take_sent():
            index += request.reply_count
            if not (upstream.stream or upstream.is_outdated):
                is_uncertain = not request.is_retryable
            elif may_write(table, request) or (has_suspect_steps and is_step(request)):
                is_uncertain = False
                must_ask = True
            else:
                is_uncertain = request.pinned or is_administrative(table, request)
                must_ask |= is_suspect and not is_uncertain and _is_bound_to_shard(request)
            if is_uncertain:
                uncertain.append(request)
            else:
                sent.append((index, request))
        upstream.executed_while_stopped += uncertain
        repeatable: list[Request] = []
        if upstream.stream and must_ask:
            self._recover(upstream, sent)
        else:
            repeatable = [each for each, _ in upstream.refused] + [each for _, each in sent]
        overtaken = find_overtaken(table, repeatable, upstream.executed_while_stopped)
        for request in uncertain:
            request.answer(SKIPPED if request.is_optional and target.is_failed else UNCERTAIN)
        for request in repeatable:
            if request.pinned or request in overtaken:
                request.answer(UNCERTAIN)
            elif (
                not self.record_failure(request)
                and request.connection_losses >= MAX_CONNECTION_LOSSES
            ):
                request.answer(UNCERTAIN if may_write(table, request) else CONNECTION_KEEPS_CLOSING)
            else:
                request.connection_losses += 1
                self.delay(pool, request, UNBOUND, is_outage)
        for request in upstream.take_queue():
            self.delay(pool, request, UNBOUND, is_outage)
        for hold in upstream.take_holds():
            self.release(hold)

    # Maintaining the slot map.

    def move(self, slot: int, target: UpstreamNode) -> None:
        """Note that a slot has another owner."""
        self._reassign({slot: target})

    def _reassign(self, owners: dict[int, UpstreamNode | None]) -> None:
        """Record new owners. Hold a slot's requests until its old owner has answered."""
        self._layout = -1
        lost: dict[UpstreamNode, set[int]] = {}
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
        self._first_slots = {}
        first = self.owners[0]
        self.has_one_shard = first is self.owners[-1] and self.owners.count(first) == SLOTS
        for old, slots in lost.items():
            for pool in list(self.pools):
                upstream = pool.upstreams.get(old)
                if upstream is None:
                    continue
                if pool.on_move is not None:
                    for slot in slots:
                        pool.on_move(slot)
                for slot in slots & {request.slot for request in upstream.list_unexecuted()}:
                    upstream.hold_slot(slot)

    def assign(self, owners: list[UpstreamNode | None]) -> None:
        """Note the owners of all slots."""
        if owners == self.owners:
            return
        known = set(self.owners)
        self._reassign(dict(enumerate(owners)))
        if not known.issuperset(owners):
            self._on_masters()
        self.flush()

    @property
    def is_topology_fresh(self) -> bool:
        """True if the slot map was refreshed within MAX_TOPOLOGY_AGE_NS.

        Always False while a master has no slots, because it may begin to import keys at any time.
        """
        if self.slotless_masters:
            return False
        return self.engine.ended_ns - self._refreshed_ns < MAX_TOPOLOGY_AGE_NS

    def expire_topology(self) -> None:
        """Make the next broadcast wait for a slot map refresh, which also updates ``sharing``."""
        self._refreshed_ns = 0

    def refresh(self, callback: Callable[[], None]) -> None:
        """Refresh the slot map, then call ``callback``, even if no node has answered."""
        self.refresh_waiters.append(callback)
        self.refresh_soon()

    def finish_refresh(self, count: int) -> None:
        """Record a completed slot map refresh, and call the first ``count`` waiting callbacks."""
        self._refreshed_ns = self.engine.clock.monotonic_ns()
        refresh_waiters = self.refresh_waiters[:count]
        del self.refresh_waiters[:count]
        for callback in refresh_waiters:
            callback()
        self.flush()

    def masters(self) -> list[tuple[int, UpstreamNode]]:
        """Return the owners of slots in order, each with its first slot."""
        found = self._first_slots
        if not found:
            for slot, target in enumerate(self.owners):
                if target is not None and target not in found:
                    found[target] = slot
        return [(slot, target) for target, slot in found.items()]

    def list_nodes(self) -> list[UpstreamNode]:
        """Return the masters, and then the other nodes, without those that seem to be down."""
        nodes = [target for _, target in self.masters()] + self.slotless_nodes
        return [node for node in nodes if not node.is_failed and not node.silent_since_ns]

    def list_importers(self) -> list[UpstreamNode]:
        """Return the masters that have keys but no slot yet, in the same order at all routers.

        These masters are importing their first slot by a key-by-key migration.
        """
        found = [node for node, is_importing in self.slotless_masters.items() if is_importing]
        return [node for node in found if node not in self.owners]

    def find_layout(self) -> int:
        """Return a checksum of how slots are grouped by owner, ignoring the owners' identities."""
        if self._layout < 0:
            firsts: dict[UpstreamNode | None, int] = {}
            slots = [firsts.setdefault(owner, slot) for slot, owner in enumerate(self.owners)]
            self._layout = crc32(repr(slots).encode())
        return crc32(
            " ".join([node.node_id for node in self.list_importers()]).encode(), self._layout
        )

    def disconnect(self, target: UpstreamNode) -> None:
        """End all connections to a node that does not answer."""
        for pool in list(self.pools):
            upstream = pool.upstreams.get(target)
            if upstream is not None:
                upstream.fail()
        self.flush()

    def close_stale(self) -> None:
        """Close connections to nodes that no longer own slots, if they are idle or silent."""
        owners = {*[master for _, master in self.masters()], *self.list_importers()}
        now = self.engine.ended_ns
        for pool in list(self.pools):
            for upstream in list(pool.upstreams.values()):
                if upstream.target in owners or upstream.target.is_importing:
                    continue
                if not upstream.is_busy and pool.on_loss is None:
                    upstream.close()
                elif not upstream.is_busy:
                    upstream.fail()  # report the loss of subscriptions, watches and tracking
                elif upstream.sock is not None and now - upstream.last_read_ns > DRAIN_TIMEOUT_NS:
                    upstream.fail()
        self.flush()


def _is_bound_to_shard(request: Request) -> bool:
    return request.sender is not None and not request.any_node and not request.is_optional


def _get_serial(request: Request) -> int:
    return request.serial


def _get_first_serial(refusal: tuple[Request, bytes]) -> int:
    return refusal[0].serial
