"""The commands that several programs name as a remedy.

They use `sentrio` and not `redis-cli`, because it finds a deployment's login and certificates.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from sentrio.node.client.address import LOOPBACK, Address


def format_request(server: Address | str, request: str) -> str:
    """Return the command that sends a request to one server, in backticks.

    >>> format_request("127.0.0.1:7000", "PING"), format_request("db:7000", "PING")
    ('`sentrio cli -p 7000 PING`', '`sentrio cli -u db:7000 PING`')
    """
    host, _, port = str(server).rpartition(":")
    option = f"-p {port}" if host == LOOPBACK else f"-u {server}"
    return f"`sentrio cli {option} {request}`"


def add_option(text: str, option: str) -> str:
    """Add an option, which is empty or starts with a space, to the commands that a text quotes.

    >>> add_option("`sentrio cli PING` or `sentrio cluster fix 7000`", " --dir a")
    '`sentrio cli --dir a PING` or `sentrio cluster fix --dir a 7000`'
    """
    command = r"`sentrio (cli|status|cluster (password )?[a-z-]+)(?![^`]* --dir )"
    return re.sub(command, lambda found: found[0] + option, text)


def is_deployed(info: Mapping[str, str]) -> bool:
    """Return whether a node's INFO shows the paths at which `sentrio deploy` installs it."""
    has_config = re.fullmatch(r"/etc/sentrio/node-\d+\.conf", info.get("config_file", ""))
    return bool(has_config) and info.get("executable", "").startswith("/opt/sentrio/")


def explain_lost_host(host: str) -> str:
    """Return how to go on without a host of `sentrio deploy`, whose plan must change too."""
    command = f"sentrio deploy --replace {host} NEW_HOST --install SOURCE"
    return f"If its host is gone for good: `{command}`"


def explain_lost_shard(entry: Address) -> str:
    """Return how to go on without a shard. ``entry`` is a node that answers."""
    return (
        "If all copies of the shard are lost, give its slots to other masters, without their keys: "
        f"`sentrio cluster fix {entry} --fix-with-unreachable-masters`"
    )
