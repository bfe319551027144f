"""Finds the clients that have logged in with a password or a secret that is about to be retired."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from contextlib import closing
from typing import Final

import trio

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.cluster.operator.model.renewal import FOLLOWER
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.engine.proxies import is_internal_name

FIELD: Final = re.compile(r"(\S+?)=(\S*)")
MAX_SHOWN_GROUPS: Final = 20
NAME: Final = "sentrio-retire"  # of this command's own connections, which are not shown


async def show_old_logins(
    pool: NodePool, servers: Iterable[Address], noun: str, kept_hash: str, display: Display
) -> list[dict[str, str]]:
    """Print the clients whose login has another hash, and return them for `--json`.

    ``noun`` is `password` or `secret`.
    """
    # The pool's own connections may have the old value too.
    pool.close()
    found: dict[tuple[str, str], dict[str, str]] = {}  # a router also lists the nodes' clients
    faults: list[str] = []

    async def ask(server: Address) -> None:
        options = (f"OTHER-{noun.upper()}", kept_hash, "NOT-NAME", NAME, "SKIPME", "yes")
        try:
            with closing(pool.open(server, pool.timeout)) as connection:
                await connection.call("CLIENT", "SETNAME", NAME)
                text = await connection.call("CLIENT", "LIST", *options)
        except ErrorReply as error:
            faults.append(f"{server}: {error.text}")
        except Unreachable as error:
            faults.append(str(error))
        else:
            for line in text.decode(errors="replace").splitlines():
                fields = dict(FIELD.findall(line))
                if fields["lib-name"] == FOLLOWER or is_internal_name(fields["name"].encode()):
                    continue
                found[fields["addr"], fields["laddr"]] = {
                    "address": fields["addr"],
                    "server": fields["laddr"],
                    "name": fields["name"],
                    "library": fields["lib-name"],
                }

    async with trio.open_nursery() as nursery:
        for server in servers:
            nursery.start_soon(ask, server)
    clients = [found[key] for key in sorted(found)]
    for fault in sorted(faults):
        display.warn(
            f"One server's clients cannot be listed. It closes old logins once it is back. {fault}"
        )
    _print(clients, noun, display)
    return clients


def _print(clients: list[dict[str, str]], noun: str, display: Display) -> None:
    if not clients:
        display.say(f"No server has listed a client that is logged in with an old {noun}")
        return
    display.warn(f"These clients have logged in with an old {noun}, and will be disconnected:")
    groups = Counter(
        (each["address"].rpartition(":")[0], each["name"], each["library"]) for each in clients
    )
    for (host, name, library), count in groups.most_common(MAX_SHOWN_GROUPS):
        details = "".join(
            f", {key} {text}" for key, text in (("name", name), ("library", library)) if text
        )
        display.say(f"  {count} connection{'s' * (count > 1)} from {host}{details}")
    if len(groups) > MAX_SHOWN_GROUPS:
        display.say(f"  and {len(groups) - MAX_SHOWN_GROUPS} more groups, which --json lists")
