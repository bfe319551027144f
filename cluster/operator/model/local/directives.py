"""Works out the router's share of the directives that `sentrio up` is given."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

from sentrio.node.client.address import LOOPBACK
from sentrio.node.config import Config, Scope, make_config
from sentrio.node.config.modules import LOAD_OPTION

# The addresses in `bind` at which a server accepts connections to LOOPBACK.
COVERS_LOOPBACK: Final = frozenset(("*", "0.0.0.0", "localhost", LOOPBACK))


def read_directives(words: Sequence[str], home: str = "") -> Config:
    """Parse a command line and its includes, as a server in ``home`` does.

    Raises ConfigFileError.
    """
    config = make_config(home)
    config.read_options([os.fsencode(word) for word in words])
    return config


def list_router_words(config: Config) -> list[str]:
    """Return the arguments that give a router its directives and modules from ``config``.

    >>> list_router_words(read_directives(["--bind", "172.17.0.1", "--maxmemory", "1gb"]))
    ['--bind', '127.0.0.1 172.17.0.1']
    """
    words = []
    for directive in config.directives():
        name = directive.name
        if name in config.loaded and directive.scope in (Scope.CLUSTER, Scope.ENDPOINT):
            text = directive.write(config.value(name))
            # The supervisor, the console and the other tools always connect to LOOPBACK.
            if name == "bind" and COVERS_LOOPBACK.isdisjoint(text.replace("-", "").split()):
                text = f"{LOOPBACK} {text}"
            words += [f"--{name}", text]
    for statement in config.statements("loadmodule"):
        words += [LOAD_OPTION, *statement.words]
    return words
