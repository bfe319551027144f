"""Connections from a node to another one, for a slot migration."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from sentrio.cluster.machine.slot_moves import LOST
from sentrio.cluster.machine.state import Node
from sentrio.node.protocol.resp import encode_request

if TYPE_CHECKING:
    from sentrio.cluster.mode.component import Cluster
    from sentrio.node.config import Config
    from sentrio.node.server.server import Server

CONNECT_SECONDS: Final = 5.0
LONGEST_LINE: Final = 64 * 1024


class Rejected(Exception):
    """The other node has replied with an error, or cannot be reached. The text says which."""


class Contact:
    """Opens connections, as replication does: with its address, its port, its user and its TLS."""

    def __init__(self, server: Server, cluster: Cluster) -> None:
        self._tls = server.tls
        self._config = server.config
        self._cluster = cluster

    @property
    def name(self) -> str:
        """The ID of this node."""
        return self._cluster.state.myself.name

    async def ask(self, node: Node, request: bytes, role: str) -> trio.abc.Stream:
        """Connect, log in and send a request. Return the connection after a positive reply.

        ``role`` is what the node is called in errors: the target or the source. Raises Rejected.
        """
        try:
            with trio.fail_after(CONNECT_SECONDS):
                stream = await self._tls.to_masters.connect(
                    node.ip,
                    self._cluster.replication_port(node),
                    self._config.text("bind-source-addr"),
                )
                try:
                    await self._log_in(stream)
                    await _check_identity(stream, node, role)
                    await stream.send_all(request)
                    await _read_status(stream)
                except BaseException:
                    await trio.aclose_forcefully(stream)
                    raise
        except trio.TooSlowError:
            raise Rejected(f"Timed out while connecting to the {role}") from None
        except OSError as error:
            reason = error.strerror or str(error)
            raise Rejected(f"Unable to connect to the {role}: {reason}") from None
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise Rejected(LOST.format(role)) from None
        except _Refusal as refusal:
            raise Rejected(f"Received error during handshake to {role}: -{refusal}") from None
        return stream

    async def _log_in(self, stream: trio.abc.Stream) -> None:
        login = find_login(self._config)
        if login:
            await stream.send_all(encode_request([b"AUTH", *login]))
            await _read_status(stream)


def find_login(config: Config) -> list[bytes]:
    """Return the arguments of AUTH by which nodes log in to each other: none without a password."""
    user, password = config.octets("masteruser"), config.octets("masterauth")
    if not password:
        return []
    return [user, password] if user else [password]


class _Refusal(Exception):
    """An error reply."""


async def _check_identity(stream: trio.abc.Stream, node: Node, role: str) -> None:
    """Raise Rejected if another node answers. One that refuses to tell its ID is believed."""
    await stream.send_all(encode_request([b"CLUSTER", b"MYID"]))
    reply = await _read_reply(stream)
    if reply.startswith(b"$"):
        name = reply.partition(b"\r\n")[2].decode(errors="replace")
        if name != node.name:
            raise Rejected(f"The node at the address of the {role} is {name}, not {node.name}")


async def _read_status(stream: trio.abc.Stream) -> None:
    """Read a positive reply. Raises _Refusal and BrokenResourceError."""
    line = await _read_reply(stream)
    if not line.startswith(b"+"):
        raise _Refusal(line[1:].decode(errors="replace"))


async def _read_reply(stream: trio.abc.Stream) -> bytes:
    """Read a status, an error or a one-line string, and nothing after it.

    Raises BrokenResourceError.
    """
    line = b""
    while line.count(b"\n") < (2 if line.startswith(b"$") else 1) and len(line) < LONGEST_LINE:
        data = await stream.receive_some(1)
        if not data:
            raise trio.BrokenResourceError
        line += data
    return line.strip()
