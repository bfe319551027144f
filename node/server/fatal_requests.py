"""Tells a router which of its requests is ending this server, so that it ends no other."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from sentrio.node.engine.recording import FATAL_REQUEST

if TYPE_CHECKING:
    from sentrio.node.server.event_loop import EventLoop


def report_fatal_request(loop: EventLoop) -> None:
    """Send the push message FATAL_REQUEST if a request is to blame, in one attempt.

    Only output that was released earlier precedes it. Raises OSError.
    """
    engine = loop.engine
    if engine.offloading.is_child:
        return  # the sockets belong to the parent
    request = engine.recorder.find_suspect(isinstance(sys.exception(), MemoryError))
    if request is None:
        return
    session = request.stream.session
    connection = loop.connections.get(session.socket.fd)
    if connection is not None and connection.session is session:
        notice = b"%b%d\r\n" % (FATAL_REQUEST, request.index)
        connection.wire.send(b"".join([*connection.unsent, notice]))
