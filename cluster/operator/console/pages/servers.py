"""One server: its state, and its clients, slow log or configuration."""

from __future__ import annotations

import re
from typing import Final

from starlette.responses import Response

from sentrio.cluster.operator.console.pages.handling import Visit, attempt, page
from sentrio.cluster.operator.observer.actions import Caller, Listing, read_clients, read_slow_log
from sentrio.cluster.operator.observer.survey import ServerRole
from sentrio.node.client.address import Address
from sentrio.node.client.codec import parse_pairs

MAX_ROWS: Final = 500
SECRET: Final = re.compile(r"(pass|password|auth|secret)$")
"""The names of directives whose values are not shown."""


async def read_configuration(call: Caller, address: Address) -> Listing:
    """Return a server's configuration, with secrets hidden. Raises ErrorReply, Unreachable."""
    directives = parse_pairs(await call(address, "CONFIG", "GET", "*"))
    rows = [
        [name, "(hidden)" if value and SECRET.search(name) else value or ""]
        for name, value in sorted(directives.items())
    ]
    return Listing(f"Configuration of {address}", ("directive", "value"), rows)


TABS: Final = {
    "clients": ("Clients", read_clients),
    "slow-log": ("Slow log", read_slow_log),
    "configuration": ("Configuration", read_configuration),
}


@page
async def show_server(visit: Visit) -> Response:
    """Show a server with its clients, slow log or configuration, as the parameter `tab` says."""
    server = visit.find_server(visit.request.path_params["address"])
    tab = visit.get("tab") if visit.get("tab") in TABS else "clients"
    # Offer no listings for a sentinel. They are fetched with the user's login, and sentinels do not
    # have the nodes' ACL users.
    tabs = {} if server.role is ServerRole.SENTINEL else {k: v[0] for k, v in TABS.items()}
    listing, error = None, ""
    if tabs and not server.is_reachable:
        error = f"{server.address} does not answer."
    elif tabs:
        listing, error = await attempt(TABS[tab][1](visit.account.call, server.address))
    return visit.render(
        "server.html",
        server=server,
        tabs=tabs,
        tab=tab,
        listing=listing,
        error=error,
        max_rows=MAX_ROWS,
    )
