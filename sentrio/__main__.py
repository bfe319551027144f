"""The entry point of `sentrio`, `python -m sentrio` and `python PATH/sentrio/__main__.py`.

Servers start without the modules that only the other commands need.
"""

from __future__ import annotations

import sys
from typing import Final

if not __package__:
    # Python has put this file's folder first in its path. Imports need its parent instead.
    sys.path[0] = __file__.rpartition("/")[0].rpartition("/")[0] or "."

from sentrio.node.system.collector import postpone_collection

SERVERS: Final = ("node", "sentinel")
NAMES: Final = {
    "redis-server": "node",
    "valkey-server": "node",
    "redis-sentinel": "sentinel",
    "valkey-sentinel": "sentinel",
}
"""The names of symbolic links through which a server may be called."""


def main() -> None:
    """Run the command in the program's arguments, and exit."""
    path, *words = sys.argv
    name = path.rpartition("/")[2]
    if name in NAMES:
        words.insert(0, NAMES[name])
    if words and words[0] in SERVERS and words[1:2] not in (["-h"], ["--help"]):
        from sentrio.programs import run_node, run_sentinel  # only servers need these modules

        if words[0] == "sentinel":
            sys.exit(run_sentinel(words[1:]))
        sys.exit(run_node(words[1:], as_redis=name in NAMES))
    postpone_collection()
    from sentrio import command_line  # servers do not need click

    command_line.main(words, prog_name="sentrio")


if __name__ == "__main__":
    main()
