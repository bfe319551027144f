"""The extension points at which a component may run code around another component's command.

A command lists its points as ``intercepted_by`` in its declaration. Without any, it always runs
exactly the handler below that declaration. A component implements a point by passing an
*interceptor* to ``CommandTable.intercept``. A point costs nothing on a server that has no
interceptor for it.

Unlike a guard (:mod:`.guards`), an interceptor runs for every call of its commands, also in a
transaction, a script or a replayed log, and it can change the arguments and the reply.
"""

# Compiled by mypyc.
from __future__ import annotations

from enum import Enum


class Interception(Enum):
    """A word of ``intercepted_by``. Search for a member's name to find its interceptor."""

    # Without cluster mode, the command is refused. This is implied by the group `cluster`.
    CLUSTER_SUPPORT = "cluster_support"
    # In cluster mode, it is refused if it reaches beyond one slot, or beyond the only database.
    CLUSTER_LIMITS = "cluster_limits"

    # These apply to the nodes of a managed cluster.
    COVERAGE_CHECK = "coverage_check"  # it is refused if a slot has moved since CLUSTER COVERAGE
    ROUTED_KEY_SCAN = "routed_key_scan"  # a router's clients get cursors that any node accepts
    ROUTED_ELEMENT_SCAN = "routed_element_scan"  # likewise, within one collection
    DIRECT_KEY_SCAN = "direct_key_scan"  # from a client that uses no router, it suspends colocation
    DIRECT_ELEMENT_SCAN = "direct_element_scan"  # likewise, if the collection takes several pages
    MIGRATION_FENCE = "migration_fence"  # it is refused if a later MIGRATE has replaced its sender
    SHARED_SETTINGS = "shared_settings"  # the directives that it sets go to the catalog
    SHARED_USERS = "shared_users"  # likewise for users
    SHARED_LIBRARIES = "shared_libraries"  # likewise for function libraries

    # A sentinel takes the message as another sentinel's hello, and publishes nothing.
    SENTINEL_HELLO = "sentinel_hello"
