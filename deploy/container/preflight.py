"""Tries a configuration before pods restart with it: `preflight.py NODE_OPTIONS -- ROUTER_OPTIONS`.

It builds a node and a router without running them, so it finds what would stop them from starting:
a wrong value, a directive of the other program, or an error in a module or in the ACL file.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Final

from sentrio.cluster.router.composition import compose as compose_router
from sentrio.node.config import ConfigFileError, make_config
from sentrio.node.server.process import CannotStart
from sentrio.node.system.clock import choose_clock
from sentrio.node.system.files import SYSTEM_FILES
from sentrio.node.system.log import Log
from sentrio.node.system.network import SystemNetwork
from sentrio.programs import describe_node, read_configuration, refuse_statement

# These make the servers part of a managed cluster. Nothing connects to the addresses.
NODE_OPTIONS: Final = (
    *("--cluster-enabled", "yes", "--appendonly", "yes"),
    *("--sync-sentinels", "localhost:26379"),
)
ROUTER_OPTIONS: Final = ("--cluster", "localhost:6379")


def check(words: Sequence[str]) -> None:
    """Exit with the server's own complaint if it would not start."""
    os.chdir(os.environ["DATA"])
    clock = choose_clock(os.environ)
    log = Log(clock, level="warning")
    middle = words.index("--")
    for name, compose, options in (
        ("nodes", describe_node().compose, [*words[:middle], *NODE_OPTIONS]),
        ("routers", compose_router, [*words[middle + 1 :], *ROUTER_OPTIONS]),
    ):
        config = make_config()
        try:
            read_configuration(config, options, log, refuse_statement)
            compose(config, log, clock, SystemNetwork(), SYSTEM_FILES)
        except (CannotStart, ConfigFileError) as error:
            sys.exit(f"{error}\nThe {name} would not start. Correct this, and upgrade again.")


# Before the first installation, there is no pod to protect, and the Secrets may not exist yet.
if __name__ == "__main__" and os.environ.get("APPLIED_SHARDS"):
    check(sys.argv[1:])
