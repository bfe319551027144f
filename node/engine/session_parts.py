"""The parts of a session that ordinary requests do not use, by subject."""

# Compiled by mypyc.
from __future__ import annotations


class ClientSocket:
    """A client's socket and addresses, set by the connection's owner before any request."""

    __slots__ = ("fd", "address", "local_address", "is_unix", "is_tls")

    def __init__(self) -> None:
        self.fd = -1  # the descriptor; negative without a socket, or once it has been closed
        self.address = b""  # the client's address, as ``ip:port``
        self.local_address = b""
        self.is_unix = False
        self.is_tls = False

    @property
    def is_local(self) -> bool:
        """True if the client is connected by loopback or a Unix socket."""
        return self.is_unix or self.address.startswith((b"127.", b"[::1]:"))


class ClientInfo:
    """What a client has said about itself. That does not affect its commands."""

    __slots__ = ("name", "library_name", "library_version", "proof", "secret", "is_server")

    def __init__(self) -> None:
        self.name = b""  # CLIENT SETNAME
        self.library_name = b""  # CLIENT SETINFO
        self.library_version = b""
        self.proof = b""  # how it has logged in (`acl/proofs.py`), or empty if it has not
        self.secret = b""  # the SHA-256 of the cluster secret that it has logged in with, if any
        self.is_server = False  # it has stated a protocol version


class ClientModes:
    """The modes that a client has chosen."""

    __slots__ = ("no_evict", "read_only", "follows_redirects", "is_restoring", "is_link")

    def __init__(self) -> None:
        self.no_evict = False  # CLIENT NO-EVICT
        self.read_only = False  # READONLY: a replica serves reads instead of redirecting them
        self.follows_redirects = False  # CLIENT CAPA redirect, outside of a cluster
        self.is_restoring = False  # REPLCONF restore: requests may have any size
        # The connection of a router, a sentinel or another node, which clients' limits spare.
        self.is_link = False


class ClientSubscriptions:
    """A client's subscriptions, each kind in order. GATE_SUBSCRIBED is set if there are any."""

    __slots__ = ("channels", "patterns", "shard_channels", "memory")

    def __init__(self) -> None:
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        self.memory = 0  # bytes of all channel names and patterns

    @property
    def count(self) -> int:
        """The subscription count in SUBSCRIBE's reply: channels and patterns, no shard channels."""
        return len(self.channels) + len(self.patterns)

    @property
    def is_empty(self) -> bool:
        """True if there is no subscription of any kind."""
        return not (self.channels or self.patterns or self.shard_channels)


class ClientAccount:
    """The state that the checks of memory keep for a client."""

    __slots__ = ("counted", "counted_as", "soft_limit_since", "reply_limit")

    def __init__(self) -> None:
        # The client's size in bytes and its kind (client, master or replica), as last counted by
        # :mod:`.client_stats`.
        self.counted = 0
        self.counted_as = -1
        # When the client's output reached the soft limit, in Unix seconds. 0 while it is below the
        # limit.
        self.soft_limit_since = 0.0
        # For an internal session whose replies travel over a link: that link's limit for a reply.
        self.reply_limit = 0
