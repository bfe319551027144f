"""The router's control connection to a node, used to query its identity and cluster view."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.router.upstream.node import UNKNOWN, ServerInstance, UpstreamNode
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable, WrongPassword
from sentrio.node.client.info import parse_info
from sentrio.node.client.login import Credentials
from sentrio.node.client.topology import NotClusterNodes, View, parse_view
from sentrio.node.engine.proxies import ROUTER_NAME
from sentrio.node.protocol import refusals

if TYPE_CHECKING:
    from sentrio.node.system.clock import Clock
    from sentrio.node.system.network import Connector

# How long a node may take to answer before it counts as silent.
REPLY_TIMEOUT_SECONDS: Final = 1.0
# If a timeout is noticed this late, the router itself was not running, and the reply may be unread.
MIN_STALL_SECONDS: Final = 0.1
STALL_GRACE_SECONDS: Final = 10.0  # how much longer such a router waits, until it is quick again
# How long a connection is kept if its server does not answer as a node of the cluster. A router
# that waits for its cluster asks so often that a new connection for each query would cost too much.
RECONNECT_SECONDS: Final = 1.0
SET_NAME: Final = ("HELLO", "2", "SETNAME", ROUTER_NAME.decode())


class LoginDenied(Unreachable):
    """The node rejects the router's credentials, or the router's user lacks a permission."""


class ForeignNode(Unreachable):
    """The node belongs to another cluster than the router's."""


class PlainNode(Unreachable):
    """The node belongs to a plain cluster, which a router cannot serve."""


class UpstreamProbe:
    """Queries one node over the router's own connection, and records its health in ``target``.

    ``is_ours`` returns whether a catalog ID is that of the router's cluster. ``find_address``
    returns a node's address, with the ID of the server that is meant there.
    """

    def __init__(
        self,
        target: UpstreamNode,
        network: Connector,
        credentials: Credentials,
        clock: Clock,
        is_ours: Callable[[str], bool],
        find_address: Callable[[UpstreamNode], Address],
    ) -> None:
        self.target = target
        self._address = Address(target.host, target.port)
        self._network = network
        self._connection = AsyncConnection(
            network, self._address, credentials, REPLY_TIMEOUT_SECONDS, greets=True
        )
        self._clock = clock
        self._is_ours = is_ours
        self._find_address = find_address
        self._lock = trio.Lock()
        self.is_script_busy = False  # the node's last reply was BUSY
        self.is_open = False
        self._opened_at = 0.0
        self.grace_seconds = 0.0  # what the router's own stalls add to the timeouts for this node
        self._process = UNKNOWN  # the identified server behind the open connection
        self._checks = 0  # identity checks started so far
        self._outcome: ServerInstance | Unreachable = UNKNOWN  # the last check's result

    @property
    def is_busy(self) -> bool:
        return self._lock.locked()

    def close(self) -> None:
        self._connection.close()
        self.is_open = False
        self._process = UNKNOWN

    async def refresh(self) -> tuple[View, Reply, dict[str, str]]:
        """Return the node's CLUSTER NODES and CLUSTER SLOTS, and the fields of CLUSTER INFO.

        Raises Unreachable, or its subclasses LoginDenied, ForeignNode and PlainNode.
        """
        async with self._lock:
            nodes, slots, about = await self._ask(
                [["CLUSTER", "NODES"], ["CLUSTER", "SLOTS"], ["CLUSTER", "INFO"]]
            )
            with self._disconnect_if_rejected():
                view = self._read_nodes(nodes)
                self._raise_if_error(slots)
                return view, slots, self._check_membership(about)

    async def call(self, request: Sequence[str]) -> Reply:
        """Return the reply to a request, which may be an ErrorReply. Raises Unreachable."""
        async with self._lock:
            return (await self._ask([request]))[0]

    async def call_if_identified(self, request: Sequence[str]) -> list[Reply]:
        """Return a list of the reply, or [] if no connection to an identified server has lasted.

        Raises Unreachable.
        """
        async with self._lock:
            if self._process is UNKNOWN:
                return []
            return await self._ask([request], may_reconnect=False)

    async def call_and_close(self, request: Sequence[str]) -> None:
        """Send a request, and then close the connection. Raises Unreachable."""
        async with self._lock:
            await self._ask([request])
            self.close()

    async def requires_password(self) -> bool:
        """Return whether a new client needs a password. Raises Unreachable if that is unknown."""
        connection = AsyncConnection(
            self._network, self._address, Credentials(), REPLY_TIMEOUT_SECONDS
        )
        with closing(connection):
            # Every user may send RESET and HELLO. RESET undoes an automatic login by the router's
            # TLS certificate.
            _, reply = await connection.pipeline([["RESET"], ["HELLO"]])
        if isinstance(reply, ErrorReply) and reply.code == "LOADING":
            raise Unreachable(f"{self._address}: {reply.text}")
        return isinstance(reply, ErrorReply) and reply.code == "NOAUTH"

    async def identify(self) -> ServerInstance:
        """Return the server that is at the address now, or UNKNOWN if a script keeps it busy.

        Any connection to the address that was opened before this call, and is still open, leads to
        the returned server. Concurrent callers share one query.

        Raises Unreachable, or its subclasses LoginDenied, ForeignNode and PlainNode.
        """
        wanted = self._checks + 1
        async with self._lock:
            if self._checks < wanted:
                self._checks += 1
                try:
                    self._outcome = await self._identify()
                except Unreachable as error:
                    self._outcome = error
            if isinstance(self._outcome, Unreachable):
                raise self._outcome
            return self._outcome

    async def _identify(self) -> ServerInstance:
        if self._process is not UNKNOWN:
            await self._ask([["PING"]])  # if the connection survives, the server is the same
        if self._process is UNKNOWN:
            replies = await self._ask(
                [["CLUSTER", "NODES"], ["CLUSTER", "INFO"], ["INFO", "server"]]
            )
            if any(isinstance(each, ErrorReply) and each.code == "BUSY" for each in replies):
                return UNKNOWN  # not an error, because SCRIPT KILL must still get through
            nodes, cluster, about = replies
            with self._disconnect_if_rejected():
                own = self._read_nodes(nodes).own
                self._check_membership(cluster)
            fields = parse_info(about)  # empty if the router's user may not send INFO
            self._process = ServerInstance(fields.get("run_id", own.id))
        return self._process

    async def _ask(
        self, requests: Sequence[Sequence[str]], *, may_reconnect: bool = True
    ) -> list[Reply]:
        """Send requests and return the replies.

        If the old connection has broken, reconnect, or return [] without ``may_reconnect``.
        """
        while True:
            was_open = self.is_open
            began_ns = self._clock.monotonic_ns()
            began = trio.current_time()
            if not was_open:
                self._connection.address = self._find_address(self.target)
            try:
                greeting = [] if was_open else [SET_NAME]
                replies = await self._connection.pipeline(
                    [*greeting, *requests], self.grace_seconds
                )
            except Unreachable as error:
                self.close()
                overdue = trio.current_time() - (began + REPLY_TIMEOUT_SECONDS)
                has_stalled = overdue - self.grace_seconds > MIN_STALL_SECONDS
                self.grace_seconds = STALL_GRACE_SECONDS if has_stalled else 0.0
                is_silent = overdue >= 0
                self.target.silent_since_ns = (
                    (self.target.silent_since_ns or began_ns) if is_silent else 0
                )
                self.target.has_missed_probe = not isinstance(error, WrongPassword)
                if isinstance(error, WrongPassword):
                    raise LoginDenied(str(error)) from None
                if is_silent or not was_open:
                    raise
                if not may_reconnect:
                    return []
            else:
                if trio.current_time() < began + REPLY_TIMEOUT_SECONDS:
                    self.grace_seconds = 0.0
                if not was_open:
                    self.is_open, self._opened_at = True, began
                self.target.has_missed_probe = False
                self.target.silent_since_ns = 0
                last = replies[-1]
                self.is_script_busy = isinstance(last, ErrorReply) and last.code == "BUSY"
                return replies[len(greeting) :]

    @contextmanager
    def _disconnect_if_rejected(self) -> Iterator[None]:
        """Close the connection if the block rejects the server's replies.

        A stale DNS record can point to the wrong server, such as a pod that has taken over a node's
        former address. Only a new connection resolves the host name again.
        """
        try:
            yield
        except Unreachable:
            is_old = trio.current_time() - self._opened_at >= RECONNECT_SECONDS
            if is_old and not self.is_script_busy:
                self.close()
            raise

    def _raise_if_error(self, reply: Reply) -> None:
        if isinstance(reply, ErrorReply):
            kind = LoginDenied if reply.code in ("NOAUTH", "NOPERM") else Unreachable
            raise kind(f"{self._address}: {reply.text}")

    def _read_nodes(self, reply: Reply) -> View:
        self._raise_if_error(reply)
        try:
            return parse_view(reply)
        except NotClusterNodes as error:
            raise Unreachable(f"{self._address}: {error}") from None

    def _check_membership(self, reply: Reply) -> dict[str, str]:
        """Return the fields of CLUSTER INFO, if the node is a member of the router's cluster."""
        self._raise_if_error(reply)
        info = parse_info(reply)
        catalog_id = info.get("cluster_catalog_id")
        if catalog_id and self._is_ours(catalog_id):
            return info
        self._process = UNKNOWN
        if catalog_id is None:
            refusal = refusals.ROUTER_NEEDS_MANAGED_CLUSTER.removeprefix(refusals.REFUSED)
            raise PlainNode(f"{self._address}: {refusal.decode()}")
        if not catalog_id:
            raise Unreachable(
                f"{self._address} belongs to no cluster yet. Waiting for `sentrio cluster create`."
            )
        raise ForeignNode(
            f"{self._address} belongs to another cluster, and is ignored. If that cluster has "
            "replaced the former one, restart the router."
        )
