"""The ways in which a command can run when it needs more than one shard."""

# Compiled by mypyc.
from __future__ import annotations

from enum import Enum


class Strategy(Enum):
    """The value of ``across_shards`` in a command's declaration.

    GATHER is the default, and is correct for every command that names all its keys. Each of the
    others is a promise about the command, on which its plan (`cluster/router/planning/`) relies.
    """

    # The handler runs at one shard, with the values of the other shards' keys.
    GATHER = "gather"
    # Like GATHER, for a set operation. Only members that every input has affect the result.
    INTERSECTION = "intersection"
    DIFFERENCE = "difference"  # only the members of the first input affect the result
    UNION = "union"  # it stores a result if any input exists
    # Like GATHER, but the second key gets the first key's value, which the handler never inspects.
    RENAME = "rename"
    COPY = "copy"
    SORT = "sort"  # like GATHER, but BY and GET patterns may name more keys

    # Each shard runs the handler for its own keys, because no key affects another. The reply is an
    # array with one element for each key, unless a `response_policy` tip says otherwise.
    SPLIT = "split"
    # Like SPLIT, but nothing is written if any key would cause an error. All parts reply alike.
    CHECKED_SPLIT = "checked_split"
    SET_IF_ABSENT = "set_if_absent"  # it sets all its strings, or none if any key exists
    SET_WITH_OPTIONS = "set_with_options"  # it sets strings, and ends with the options of SET
    # The handler runs at its first key's shard, and treats the second key as a linked key.
    LINK = "link"

    # These transfer elements instead of whole values.
    POP = "pop"  # it uses only the first of its keys that exists
    MOVE_TAIL = "move_tail"  # it has the arguments of RPOPLPUSH, and a timeout if it blocks
    MOVE_ELEMENT = "move_element"  # likewise for LMOVE
    MOVE_ELEMENTS = "move_elements"  # likewise for LMOVEM
    MOVE_MEMBER = "move_member"  # it has the arguments of SMOVE
    READ_STREAMS = "read_streams"  # it has the arguments of XREAD, or of XREADGROUP if it writes

    # These are for commands without keys.
    READ_ALL = "read_all"  # it reads all keys, so a transaction locks all shards for it
    FLUSH = "flush"  # it deletes all keys, on all shards at one instant
    SCAN = "scan"  # its first argument is a cursor, which selects the shard

    # These name the nodes that get an administrative command. A `request_policy` tip implies
    # MASTERS or LIVE_NODES. With neither, a command without keys goes to any one master.
    ONE_MASTER = "one_master"  # it only has to be checked, or all masters would reply alike
    MASTERS = "masters"  # it needs all the data, so it fails while a shard is down
    LIVE_MASTERS = "live_masters"
    ALL_COPIES = "all_copies"  # like MASTERS, and also the other nodes that are up
    LIVE_NODES = "live_nodes"
    KEY_OWNER = "key_owner"  # the word after its subcommand is a key
    NO_NODE = "no_node"  # it is refused, since it makes sense only for a node that the user chooses

    # It sends its keys to another server. That cannot be undone, so it is refused across slots.
    MIGRATE = "migrate"
