"""A module whose timer publishes the simulation's time."""

from __future__ import annotations

import trio

from sentrio.modules import Context, Module, Server

module = Module("timers")


def publish_time(ctx: Context) -> None:
    ctx.call("PUBLISH", "time", repr(trio.current_time()))


@module.on_load
def start(server: Server) -> None:
    server.every(3.03, publish_time, write=True)  # drifts against the server's ticks
