"""The directives that `sentrio router` refuses, because it could only ignore them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sentrio.node.config import ConfigFileError, cluster, directives, durability, replication

if TYPE_CHECKING:
    from sentrio.node.config import Config

# The sections about data, and those directives in them that concern a router, too.
NODE_SECTIONS: Final = (
    *(directives.MONITORING, directives.MEMORY, directives.ENCODINGS),
    *(section for _, section in (*durability.SECTIONS, *replication.SECTIONS, *cluster.SECTIONS)),
)
ROUTER_DIRECTIVES: Final = frozenset(
    ("masterauth", "masteruser", "maxmemory-clients", "latency-tracking-info-percentiles")
)
# Directives for nodes in the other sections.
NODE_DIRECTIVES: Final = (
    *("aclfile", "acl-pubsub-default", "acllog-max-len", "tls-auth-clients-user"),
    *("tracking-table-max-keys", "router-port"),
    *("slow-read-threshold", "slow-read-max-children", "slow-read-max-memory"),
)


def refuse_ignored(config: Config) -> None:
    """Raise ConfigFileError if the configuration asks for something that only a node does."""
    for statement in config.statements("user"):
        raise statement.refuse("A router has no users. Define them on the nodes.")
    for statement in config.statements("rename-command"):
        raise statement.refuse("A router cannot rename commands. Deny them to users of the nodes.")
    names = [directive.name for section in NODE_SECTIONS for directive in section]
    for name in (*names, *NODE_DIRECTIVES):
        directive = config.find(name)
        assert directive is not None
        is_off = name == "save" and not config.save_points()
        if name not in ROUTER_DIRECTIVES and config.value(name) != directive.default and not is_off:
            raise ConfigFileError(
                f"'{name}' has no effect on a router, which keeps no data and has no users. Set it "
                "on the nodes."
            )
