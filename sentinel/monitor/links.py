"""Connections to the monitored instances: when they are opened and closed.

A master or replica has two connections: one for commands, and one that is subscribed to its hello
channel. A replica in a cluster has only a command connection. Another sentinel also has only a
command connection, shared across all masters that both sentinels monitor.

A missing connection is retried once per ping period. While an instance is failing but not yet down,
the connection is retried about four times within ``down-after-milliseconds``, so that an instance
that recovers in time is not marked as down. (``sentinelReconnectInstance``.)

The connection to a master with an in-sync set is retried within milliseconds, and then with
backoff, because a refused connection shows that the master is dead (:mod:`.failure`).
"""

# Compiled by mypyc.
from __future__ import annotations

from functools import partial
from typing import Final

from sentrio.node.client.login import Credentials
from sentrio.node.protocol.peer_version import (
    GREETING,
    explain_mismatch,
    is_other_version,
    read_answer,
)
from sentrio.node.protocol.resp import Error, Reply, Status
from sentrio.sentinel.monitor.context import MonitorContext
from sentrio.sentinel.monitor.driver import ConnectionType
from sentrio.sentinel.monitor.state import (
    PROMOTED,
    S_DOWN,
    Instance,
    InstanceLink,
    Master,
    Peer,
    ReplicaInstance,
    Seed,
)

ATTEMPTS_BEFORE_SDOWN: Final = 4  # connection attempts within down-after-milliseconds
MIN_RECONNECT_INTERVAL_MS: Final = 100  # the minimum interval between attempts to reconnect
# The minimum time allowed for opening a connection. It is long enough for a busy server to complete
# a TLS handshake. `OutboundConnections` has a much shorter timeout for the TCP connection itself.
MIN_CONNECT_TIMEOUT_MS: Final = 10_000
# The minimum interval between the quick reconnects that test whether a master is dead.
MIN_PROBE_INTERVAL_MS: Final = 5
REFUSALS: Final = ("Connection refused", "Connection reset")  # ECONNREFUSED and ECONNRESET
HELLO_CHANNEL: Final = b"__sentinel__:hello"


class InstanceLinks:
    """Opens and closes the sentinel's connections to masters, replicas and other sentinels."""

    def __init__(self, context: MonitorContext) -> None:
        self._context = context
        self._driver = context.driver
        self._timings = context.timings

    # Opening.

    def maintain(self, instance: Instance) -> None:
        """Begin to open missing connections, if the next attempt is due."""
        link = instance.link
        if not link.is_disconnected or not instance.address.port:
            return
        commands = not link.commands_open and not link.commands_opening
        messages = link.listens and not link.messages_open and not link.messages_opening
        if not commands and not messages:
            return
        context = self._context
        now = context.now
        if link.last_attempt:
            due = link.last_attempt + self._reconnect_interval(link)
            if now < due:
                context.wake_at(due)
                return
        link.last_attempt = now
        self._resolve(link)
        if not link.address.ip:
            return
        link.expected_server = instance.run_id if isinstance(instance, Peer) else instance.node_id
        link.login = self._find_login(instance)
        if commands:
            link.commands_opening = True
            link.commands_since = now
            self.mark_ping_pending(link)
            self._driver.open(link, "commands")
        if messages:
            link.messages_opening = True
            link.messages_since = now
            self._driver.open(link, "messages")

    def connect_now(self, instance: Instance) -> None:
        """Begin to open missing connections now, ignoring the reconnect interval."""
        instance.link.last_attempt = 0
        self.maintain(instance)

    def _reconnect_interval(self, link: InstanceLink) -> int:
        period = self._timings.ping_period
        if not link.ping_sent or any(user.has(S_DOWN) for user in link.users):
            return period
        min_down_after = min(user.options.down_after for user in link.users)
        usual = min(period, max(MIN_RECONNECT_INTERVAL_MS, min_down_after // ATTEMPTS_BEFORE_SDOWN))
        user = link.users[0]
        if user.has_served if isinstance(user, Master) else user.has(PROMOTED) and user.sync:
            # With synchronous replication, a refused connection shows that the server is dead. So
            # retry quickly, with backoff. One attempt is not enough, because a dying process may
            # close its connections first and still accept a new one.
            return min(usual, max(MIN_PROBE_INTERVAL_MS, link.last_attempt - link.ping_sent))
        return usual

    def _resolve(self, link: InstanceLink) -> None:
        """Resolve the link's host name again, since its IP may have changed."""
        address = link.address
        if self._context.state.resolve_hostnames or not address.ip:
            ip = self._context.resolve(address.host)
            if ip:
                address.ip = ip
                for user in link.users:
                    user.address.ip = ip

    def drop_if_moved(self, peer: Peer) -> None:
        """Close the link to a sentinel whose host name now resolves to another IP.

        The former IP may have passed to another sentinel, which would go on answering.
        """
        address = peer.link.address
        if self._context.resolve(address.host) not in ("", address.ip):
            self.drop(peer.link)

    def mark_ping_pending(self, link: InstanceLink) -> None:
        """Start the down-after-milliseconds countdown, unless it is already running."""
        if not link.ping_sent:
            link.ping_sent = self._context.now

    # Connection events that the driver reports.

    def opened(self, link: InstanceLink, connection_type: ConnectionType) -> None:
        """Send a new connection's password, name it, and subscribe if it is for messages."""
        now = self._context.now
        instance = link.users[0]
        link.login_fault = ""
        if connection_type == "commands":
            link.commands_opening = False
            link.commands_open = True
            link.has_reply = False
            link.commands_since = now
            link.pending = 0
            for argv in (*self._auth_request(instance), self._setname_request(instance, "cmd")):
                self._context.request(instance, argv)
            self._context.request(instance, GREETING, partial(self._check_version, link))
        else:
            link.messages_opening = False
            link.messages_open = True
            link.messages_since = link.last_message = now
            for argv in (*self._auth_request(instance), self._setname_request(instance, "pubsub")):
                self._driver.subscribe(link, argv)
            subscribe = self._context.command(instance, "SUBSCRIBE")
            self._driver.subscribe(link, [subscribe, HELLO_CHANNEL])

    def _check_version(self, link: InstanceLink, reply: Reply) -> None:
        """Close a link if the reply to its greeting shows another protocol version.

        The replies behind this one are never read, so the instance is neither promoted nor counted.
        """
        text = reply.text if isinstance(reply, Status | Error) else reply
        version = read_answer(text) if isinstance(text, bytes) else None
        was_refused, link.has_other_version = link.has_other_version, is_other_version(version)
        if not is_other_version(version):
            return
        instance = link.users[0]
        if not was_refused:
            warning = explain_mismatch(f"The {instance.kind} {instance.address}", version)
            self._context.log("warning", warning)
        self.drop_commands(link)
        self.drop_messages(link)
        if isinstance(instance, Master) and instance.sync is None:
            # The master lives, and may be taking writes. A replica with this sentinel's version
            # does not get them, and no in-sync set would keep it from being promoted.
            link.ping_sent = self._context.now

    def _find_login(self, instance: Instance) -> Credentials:
        """Return the secret or the password for an instance (``sentinelSendAuthIfNeeded``)."""
        state = self._context.state
        secret = state.control_secret
        if state.cluster_secret and any(map(_is_in_cluster, (instance, *instance.link.users))):
            return Credentials("", "", state.cluster_secret, not (secret or state.is_secret_common))
        if not isinstance(instance, Peer):
            configured = Credentials(instance.options.auth_user, instance.options.auth_pass)
        elif state.sentinel_pass:
            configured = Credentials(state.sentinel_user, state.sentinel_pass)
        else:
            configured = Credentials("", state.requirepass)
        # Redis cannot prove a secret, so it is sent if it is also the configured password.
        return Credentials(secret=secret) if secret not in ("", configured.password) else configured

    def _auth_request(self, instance: Instance) -> tuple[tuple[bytes, ...], ...]:
        """Return the AUTH request, if the link has a password. The driver proves a secret."""
        words = [word.encode() for word in instance.link.login.words()]
        return ((self._context.command(instance, "AUTH"), *words),) if words else ()

    def note_login_failure(self, link: InstanceLink, fault: str, is_other_server: bool) -> None:
        """Record that the proof of the secret has failed. The connection is then lost."""
        if is_other_server and link.users[0].node_id:
            link.reaches_other_node = True
        if fault != link.login_fault:
            link.login_fault = fault
            self._context.log("warning", f"Can't log in to the {link.users[0].kind} {fault}")

    def _setname_request(self, instance: Instance, connection_type: str) -> tuple[bytes, ...]:
        """Return the CLIENT SETNAME request, which names the connection as in Redis."""
        name = f"sentinel-{self._context.state.my_id[:8]}-{connection_type}"
        return (self._context.command(instance, "CLIENT"), b"SETNAME", name.encode())

    def lost(self, link: InstanceLink, connection_type: ConnectionType, reason: str) -> bool:
        """Record that a connection was lost, or could not be opened.

        Return whether this shows that the instance has begun to refuse connections.
        """
        is_first_refusal = False
        if connection_type == "commands":
            was_open = link.commands_open
            self._forget_commands(link)
            # A connection that closes before any reply also counts as refused. A proxy, such as
            # Docker's for a published port, accepts the connection even if the server behind it is
            # dead, and then closes it.
            is_refused = not link.has_reply if was_open else any(t in reason for t in REFUSALS)
            if is_refused and not link.refused_at:
                link.refused_at = self._context.now
                is_first_refusal = True
        else:
            was_open = link.messages_open
            link.messages_open = link.messages_opening = False
        if not was_open:
            word = "cmd" if connection_type == "commands" else "pubsub"
            self._context.emit_event(
                "debug", f"-{word}-link-reconnection", link.users[0], f" #{reason}"
            )
        return is_first_refusal

    def _forget_commands(self, link: InstanceLink) -> None:
        link.commands_open = link.commands_opening = False
        link.pending = 0
        for user in link.users:
            user.info_pending = user.hello_pending = False
            if isinstance(user, Peer):
                user.ask_pending = False
        self.mark_ping_pending(link)

    # Closing.

    def drop(self, link: InstanceLink) -> None:
        """Close both connections. The next :meth:`maintain` opens them again at once."""
        self.drop_commands(link)
        self.drop_messages(link)
        link.last_attempt = 0

    def drop_commands(self, link: InstanceLink) -> None:
        """Close the link's command connection."""
        if link.commands_open or link.commands_opening:
            self._driver.close(link, "commands")
            self._forget_commands(link)

    def drop_messages(self, link: InstanceLink) -> None:
        """Close the link's pub/sub connection."""
        if link.messages_open or link.messages_opening:
            self._driver.close(link, "messages")
            link.messages_open = link.messages_opening = False

    def release(self, instance: Instance) -> None:
        """Remove an instance from its link, and close the link if no other instance uses it."""
        link = instance.link
        if instance in link.users:
            if len(link.users) == 1:
                self.drop(link)
            link.users.remove(instance)

    def renew(self, link: InstanceLink) -> None:
        """Reconnect if the credentials have changed since the link was opened.

        If the link is not open, allow the next connection attempt at once.
        """
        is_in_use = link.commands_open or link.commands_opening
        if is_in_use and link.login[:3] != self._find_login(link.users[0])[:3]:
            self.drop(link)
        elif not link.commands_open:
            link.last_attempt = 0

    def drop_unresponsive(self, instance: Instance) -> None:
        """Close connections that take too long to open, or that have gone silent.

        (``sentinelCheckSubjectivelyDown``.)
        """
        link = instance.link
        now = self._context.now
        timings = self._timings
        half_down = instance.options.down_after // 2
        if link.commands_opening:
            timeout = max(MIN_CONNECT_TIMEOUT_MS, half_down)
            if now - link.commands_since > min(timeout, timings.min_link_reconnect_period):
                self.drop_commands(link)
        elif link.commands_open and link.ping_sent:
            silent_since = max(link.ping_sent, link.last_pong)
            if now - link.commands_since > timings.min_link_reconnect_period:
                if now - silent_since > half_down:
                    self.drop_commands(link)
                else:
                    self._context.check_at(silent_since + half_down + 1)
        if link.messages_opening:
            timeout = max(MIN_CONNECT_TIMEOUT_MS, half_down)
            if now - link.messages_since > min(timeout, timings.min_link_reconnect_period):
                self.drop_messages(link)
        elif link.messages_open and not _is_without_hellos(instance):
            silence = timings.publish_period * 3
            if now - link.messages_since > timings.min_link_reconnect_period:
                if now - link.last_message > silence:
                    self.drop_messages(link)
                else:
                    self._context.wake_at(link.last_message + silence + 1)


def _is_without_hellos(instance: Instance) -> bool:
    """Return whether an instance is the master of a cluster's shard.

    No hellos are expected on the pub/sub connection to such a master.
    """
    return isinstance(instance, Master) and instance.cluster is not None


def _is_in_cluster(instance: Instance) -> bool:
    if isinstance(instance, Peer | ReplicaInstance):
        return instance.master.cluster is not None
    return isinstance(instance, Seed) or (
        isinstance(instance, Master) and instance.cluster is not None
    )
