"""Connections of routers, which carry the pipelined requests of many clients.

A proxy retries a request that was refused temporarily, with LOADING or CLUSTERDOWN for example. But
that condition may clear in the middle of the pipeline, and later requests would then overtake the
refused one. So after such a refusal the connection is *stopped*: requests with keys, scripts and
messages are refused until the proxy acknowledges the refusal.

A proxy's request may use any slots that the node serves. If the request needs any other slot, it
changes nothing and is refused with DISTRIBUTED (:mod:`.tentative`).

Disconnecting a proxy would fail the requests of all its clients. So `client-output-buffer-limit`
applies to each reply separately, and an oversized reply is replaced by an error. The node executes
no further requests of the proxy while many replies are unsent.

A slow read (:mod:`.offloading`) would hold up all replies behind it. So the node forks the child
when it reaches the read, and replies ``-DEFERRED <ticket>`` at once. The proxy claims the real
reply on another connection, with ``CLUSTER COMPLETIONS CLAIM <ticket>``. If no child is free, the
read is refused.

``HELLO protover PROXY`` declares a connection to be a proxy's, and also resumes a stopped
connection. Redis has no such option. A router's connections are left out of some reports, so the
option and a router's name need the right to impersonate (:func:`check_claim`).
"""

# Compiled by mypyc.
from __future__ import annotations

import re
from typing import Final

from sentrio.node.acl.control import SERVERS
from sentrio.node.engine.command import MAY_REPLICATE, NO_MANDATORY_KEYS, Command
from sentrio.node.engine.session import (
    CLASS_REPLICA,
    GATE_NO_KEYSPACE,
    GATE_PUSHED,
    GATE_STOPPED,
    GATE_SUBSCRIBED,
    Session,
)
from sentrio.node.protocol import refusals, retries, traits
from sentrio.node.protocol.resp import Error, Reply, ReplyError

RETRYABLE_ERRORS: Final = tuple(
    wire[1:] for wire in (*retries.REDIRECTS, retries.TRY_AGAIN, *retries.OUTAGES)
)
DISTRIBUTED: Final = Error(b"TRYAGAIN The request needs a distributed transaction")
STOPPED: Final = Error(b"TRYAGAIN An earlier request on this connection was refused")
# A prefix for the error of a script that has already written. Without the prefix, an error text
# such as TRYAGAIN would make the proxy run the script again. The proxy removes the prefix.
EXECUTED: Final = b"EXECUTED "
TICKET: Final = b"DEFERRED "
UNKNOWN_TICKET: Final = Error(b"TRYAGAIN The ticket of the slow read has expired")
CROWDED: Final = Error(b"TRYAGAIN All children for slow reads are busy")
CANCELLED: Final = Error(refusals.SLOW_READ_CANCELLED)
# Clients compare the whole text to tell a single server from a cluster, so it names no remedy.
CLUSTER_DISABLED: Final = b"ERR This instance has cluster support disabled"
HELLO_IS_RESERVED: Final = (
    b"NOPERM Only sentinels may publish to __sentinel__:hello. Use another channel."
)

ROUTER_NAME: Final = b"sentrio-router"  # the client name of a router's connections
# The names that a sentinel gives to its two connections to a server (``setClientName`` in Redis's
# sentinel.c).
SENTINEL_NAME: Final = re.compile(rb"sentinel-[0-9a-f]{8}-(?:cmd|pubsub)")
# The channel on which sentinels announce themselves.
HELLO_CHANNEL: Final = b"__sentinel__:hello"


def is_internal_name(name: bytes) -> bool:
    """Return whether a client's name is that of a router's or a sentinel's connection."""
    return name == ROUTER_NAME or SENTINEL_NAME.fullmatch(name) is not None


def may_be_sentinel(session: Session) -> bool:
    """Return whether a client has a sentinel's rights, that is, may cause a failover."""
    if session.is_application:
        return False
    return session.is_replaying or session.engine.users.may_cause_failover(session.user)


def is_sentinel(session: Session) -> bool:
    """Return whether a client has both a sentinel's connection name and a sentinel's rights.

    The name alone proves nothing, because outside a cluster every user may choose it.
    """
    is_named = SENTINEL_NAME.fullmatch(session.info.name) is not None
    return is_named and may_be_sentinel(session)


def check_claim(session: Session, name: bytes, is_proxy: bool) -> None:
    """Raise ReplyError if a node's client claims to be a router or sentinel without their rights.

    ``name`` is the client name that it asks for, and ``is_proxy`` whether it has sent PROXY. What a
    connection already is needs no check: a router repeats its HELLO while it acts for a client.
    """
    new_name = b"" if name == session.info.name else name
    if new_name == ROUTER_NAME or (is_proxy and not session.is_proxy):
        if not session.engine.users.may_impersonate(session.user):
            raise ReplyError(
                refusals.ROUTER_MAY_NOT_IMPERSONATE if is_proxy else refusals.RESERVED_NAME
            )
    # Only routers hide sentinels, so outside a cluster the name is as free as in Redis.
    if session.engine.cluster is not None and SENTINEL_NAME.fullmatch(new_name):
        if not may_be_sentinel(session):
            raise ReplyError(refusals.RESERVED_NAME)


def check_hello(session: Session) -> None:
    """Raise ReplyError unless a client may publish to HELLO_CHANNEL.

    A forged hello is dangerous: sentinels and the operator's tools send their passwords to the
    addresses in it, and sentinels follow the master that it names. A router's clients are always
    refused, because no sentinel sends its hellos through a router.
    """
    client = session.caller or session
    if serves_router(session) or client.lacks_secret(SERVERS) or not may_be_sentinel(client):
        raise ReplyError(HELLO_IS_RESERVED)


def is_internal(session: Session) -> bool:
    """Return whether a connection is that of a router, a sentinel, a replica or a master."""
    is_replica = session.client_class == CLASS_REPLICA and not session.monitor
    return is_replica or session.is_replaying or is_internal_name(session.info.name)


def is_shared(session: Session) -> bool:
    """Return whether a connection is a router's (HELLO PROXY), with only this server's replies.

    Many clients share such a connection. Return False if the connection also gets pushed messages,
    or if this server forwards its requests.
    """
    if not session.is_proxy or session.is_routed:
        return False
    return not session.gate & (GATE_SUBSCRIBED | GATE_PUSHED | GATE_NO_KEYSPACE)


def serves_router(session: Session) -> bool:
    """Return whether a session executes requests of a router's clients, also within a script."""
    client = session.caller or session
    return client.is_proxy or client.info.name == ROUTER_NAME


def adapt_cluster_error(session: Session, text: bytes) -> bytes:
    """Change the code of a Redis Cluster error from ERR to REFUSED for a router's client."""
    if serves_router(session) and text.startswith(b"ERR "):
        return refusals.REFUSED + text.removeprefix(b"ERR ")
    return text


def note_refusal(session: Session, error: Error) -> None:
    """Stop a proxy's connection if the proxy will retry the refused request.

    A stopped connection refuses later requests, so that they cannot overtake the retry.
    """
    if session.is_proxy and error.text.startswith(RETRYABLE_ERRORS):
        session.gate |= GATE_STOPPED


def check_stopped(command: Command, argv: list[bytes]) -> Reply:
    """Return the error for a request, or None if it may run although the connection is stopped.

    A proxy's connection is stopped after a refusal that it will retry (:func:`note_refusal`).
    """
    if command.flags & (MAY_REPLICATE | NO_MANDATORY_KEYS):
        return STOPPED
    if command.traits & traits.REGISTERS_WAIT:
        return None
    try:
        return STOPPED if command.key_positions(argv) else None
    except ValueError:
        return None  # the handler reports the error
