"""Serves HTTP connections with Hypercorn, so that one connection cannot affect the others.

With Hypercorn 0.18's public `serve`, an exception in one connection ends the whole server, and an
open connection can delay the server's shutdown. This module therefore runs each connection with
Hypercorn's internal classes. With any other version of Hypercorn, it uses `serve`
(node/native/__init__.py).
"""

from __future__ import annotations

import logging
import socket
import ssl
from functools import partial
from importlib.metadata import version
from typing import Final

import trio
from hypercorn.config import Config
from hypercorn.trio import serve
from starlette.applications import Starlette

TESTED_HYPERCORN: Final = "0.18."
"""The prefix of the versions whose internal classes have been tested."""


async def serve_clients(
    application: Starlette, config: Config, tls: ssl.SSLContext | None, listener: socket.socket
) -> None:
    """Accept and serve connections until cancelled. This function owns and closes ``listener``.

    ``tls`` is the context that ``config`` creates, or None without TLS.
    """
    if version("hypercorn").startswith(TESTED_HYPERCORN):
        listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]
        await trio.serve_listeners(partial(_serve_client, application, config, tls), listeners)
    else:
        config.bind = [f"fd://{listener.detach()}"]
        await serve(application, config, mode="asgi")  # type: ignore[arg-type]


async def _serve_client(
    application: Starlette, config: Config, tls: ssl.SSLContext | None, stream: trio.SocketStream
) -> None:
    """Serve one connection, and log its exception instead of raising it."""
    # These are imported late, because other versions of Hypercorn may lack them.
    from hypercorn.trio.tcp_server import TCPServer
    from hypercorn.trio.worker_context import WorkerContext
    from hypercorn.typing import ConnectionState
    from hypercorn.utils import wrap_app

    async def close_at_end() -> None:
        try:
            await trio.sleep_forever()
        finally:
            stream.socket.close()

    server = TCPServer(
        wrap_app(application, 0, "asgi"),  # type: ignore[arg-type]
        config,
        WorkerContext(None),
        ConnectionState({}),
        trio.SSLStream(stream, tls, server_side=True, https_compatible=True) if tls else stream,  # type: ignore[arg-type]
    )
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(close_at_end)
            await server.run()
            nursery.cancel_scope.cancel()
    except* Exception as errors:
        logging.getLogger("console").warning("Closed a connection: %r", errors.exceptions[0])
