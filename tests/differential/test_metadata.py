"""COMMAND's replies about every command, compared with the real server's.

`COMMAND INFO` is compared whole: arity, flags, key positions, ACL categories, tips, key
specifications, subcommands. Of `COMMAND DOCS`, only what programs read is compared: group, since,
deprecation, and the syntax tree of the arguments. The sentences are our own.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.testing import ServerProcess
from tests.conftest import require_newest, require_patched_oracle, require_valkey
from tests.differential.families import FAMILIES
from tests.differential.families.acl import RULES
from tests.differential.families.blocking import BLOCKING, WAKING
from tests.differential.families.pubsub import PUBSUB
from tests.differential.families.transactions import TRANSACTIONS
from tests.differential.grammar import Step, step
from tests.differential.pair import Argv, Pair, as_multiset, compare, members_of, plain
from tests.support.clients.wire import Client, Error, Map, Reply, Set, Simple

# What 7.2 has changed since 7.0, the oracle: command, field, value in 7.2.
# Fields: arity, flags, first, last, step, acl, tips, keys, subcommands.
CHANGED: Final[dict[tuple[bytes, str], object]] = {
    # Scripts may call blocking commands, which do not block there.
    (b"blmove", "flags"): [repr(flag) for flag in (b"blocking", b"denyoom", b"write")],
    (b"blpop", "flags"): [repr(flag) for flag in (b"blocking", b"write")],
    (b"brpop", "flags"): [repr(flag) for flag in (b"blocking", b"write")],
    (b"brpoplpush", "flags"): [repr(flag) for flag in (b"blocking", b"denyoom", b"write")],
    (b"bzpopmax", "flags"): [repr(flag) for flag in (b"blocking", b"fast", b"write")],
    (b"bzpopmin", "flags"): [repr(flag) for flag in (b"blocking", b"fast", b"write")],
    (b"wait", "flags"): [repr(b"blocking")],
    (b"wait", "acl"): [repr(word) for word in (b"@blocking", b"@connection", b"@slow")],
    # A command without arguments is enough.
    (b"command|getkeys", "arity"): -3,
    (b"command|getkeysandflags", "arity"): -3,
    # WITHSCORE.
    (b"zrank", "arity"): -3,
    (b"zrevrank", "arity"): -3,
    # Clients may look for other nodes while a node is loading its data, and since 8.8 and Valkey 9
    # at everything that a cluster's node knows.
    **{
        (b"cluster|" + name, "flags"): [repr(flag) for flag in (b"loading", b"stale")]
        for name in (
            *(b"info", b"keyslot", b"links", b"myid", b"nodes"),
            *(b"shards", b"slots"),
        )
    },
    **{
        (b"cluster|" + name, "flags"): [repr(flag) for flag in (b"admin", b"loading", b"stale")]
        for name in (b"count-failure-reports", b"replicas", b"slaves")
    },
    # NO ONE of Valkey 9.
    (b"cluster|replicate", "arity"): -3,
    # Users are not replicated.
    **{
        (name, "tips"): [repr(b"request_policy:all_nodes"), repr(b"response_policy:all_succeeded")]
        for name in (b"acl|deluser", b"acl|save", b"acl|setuser")
    },
    # MSETNX cannot be split among shards, and RANDOMKEY's and SCAN's replies are not simple to
    # merge.
    (b"msetnx", "tips"): [],
    (b"randomkey", "tips"): [
        repr(b"nondeterministic_output"),
        repr(b"request_policy:all_shards"),
        repr(b"response_policy:special"),
    ],
    (b"scan", "tips"): [
        repr(b"nondeterministic_output"),
        repr(b"request_policy:special"),
        repr(b"response_policy:special"),
    ],
}

# Commands and subcommands that are new in 7.2.
NEW: Final = frozenset(
    {
        *(b"client|no-touch", b"client|setinfo", b"cluster|myshardid", b"waitaof"),
        *(b"credentials", b"scrub"),
        b"client|capa",  # of Valkey 8
        b"script|show",  # of Valkey 8
        *(b"xackdel", b"xdelex"),  # of Redis 8.2
        *(b"hexpire", b"hpexpire", b"hexpireat", b"hpexpireat", b"hpersist"),  # of Redis 7.4
        *(b"httl", b"hpttl", b"hexpiretime", b"hpexpiretime"),
        *(b"hgetdel", b"hgetex", b"hsetex"),  # of Redis 8.0
        *(b"delex", b"digest", b"msetex"),  # of Redis 8.4
        *(b"xcfgset", b"xidmprecord"),  # of Redis 8.6
        *(b"increx", b"xnack"),  # of Redis 8.8
        *(b"lmovem", b"blmovem", b"sunioncard", b"sdiffcard"),  # of Redis 8.10
        *(b"delifeq", b"cluster|flushslot", b"clusterscan"),  # of Valkey 9
        b"cluster|slot-stats",  # of Redis 8.2 and Valkey 8
        *(b"cluster|completions", b"cluster|coverage", b"cluster|feed"),  # our own
        *(b"cluster|bootstrap", b"cluster|catalog", b"cluster|slot-table"),
        *(b"cluster|accept-loss", b"cluster|await_abandon", b"syncsetup"),
        b"cluster|await_return",
        *(b"cluster|await_acks", b"cluster|await_cancel", b"cluster|await_keys"),
        *(b"cluster|transaction", b"cluster|transaction_ro"),
        *(b"cluster|transaction_forget", b"cluster|transaction_status", b"cluster|slot_memory"),
        *(b"cluster|transaction_list", b"cluster|transaction_read"),
        b"cluster|suspend_colocation",
        *(b"cluster|impersonate", b"cluster|sessions"),
        *(b"cluster|module", b"cluster|module_ro", b"module|dump", b"module|restore"),
        *(b"cluster|migrateslots", b"cluster|getslotmigrations"),  # of Valkey 9
        *(b"cluster|cancelslotmigrations", b"cluster|syncslots"),
        *(b"cluster|migration", b"trimslots"),  # of Redis 8.4
        *(b"hotkeys|start", b"hotkeys|stop", b"hotkeys|get"),  # of Redis 8.6
        *(b"hotkeys|reset", b"hotkeys|help"),
        *(b"commandlog|get", b"commandlog|len"),  # of Valkey 8.1
        *(b"commandlog|reset", b"commandlog|help"),
        *(b"cluster|routers", b"cluster|router_announce", b"cluster|settings"),  # our own
        *(b"cluster|users", b"cluster|declare-users", b"cluster|await-users", b"cluster|user-ids"),
        b"cluster|retire-passwords",
    }
)

# Commands of which all subcommands are new.
NEW_CONTAINERS: Final = frozenset({b"hotkeys", b"commandlog"})
# The real servers are built without these.
OF_MODULES: Final = (b"json.", b"ft.", b"bf.", b"cf.", b"cms.", b"ts.")

FIELDS: Final = (
    "name",
    "arity",
    "flags",
    "first",
    "last",
    "step",
    "acl",
    "tips",
    "keys",
    "subcommands",
)


def names(server: ServerProcess) -> list[bytes]:
    """Return all commands that a server lists, without their subcommands."""
    return sorted(name for name in all_names(server) if b"|" not in name)


def all_names(server: ServerProcess) -> list[bytes]:
    """Return all commands and subcommands that a server lists."""
    with Client(server) as client:
        reply = client("COMMAND", "LIST")
    assert isinstance(reply, list)
    return [name for name in reply if isinstance(name, bytes)]


def described(reply: Reply) -> dict[bytes, dict[str, object]]:
    """Return the fields in COMMAND INFO of a command and of its subcommands, by name."""
    found: dict[bytes, dict[str, object]] = {}
    assert isinstance(reply, list), reply
    fields = dict(zip(FIELDS, reply, strict=True))
    name = fields["name"]
    assert isinstance(name, bytes)
    # An empty list of subcommands is returned as a set.
    for subcommand in members_of(fields["subcommands"]):
        found |= described(subcommand)
    found[name] = {field: texts(value) for field, value in fields.items() if field != "subcommands"}
    found[name]["type of subcommands"] = type(fields["subcommands"])
    found[name]["subcommands"] = sorted(sub for sub in found if sub != name and sub not in NEW)
    return found


def texts(value: Reply) -> object:
    """Normalise a field: sort sets, and leave out the notes of key specifications."""
    match value:
        case Set(items):
            return sorted(
                repr(item.text if isinstance(item, Simple) else texts(item)) for item in items
            )
        case list():
            return [texts(item) for item in value]
        case Map(pairs):
            return {repr(key): texts(item) for key, item in pairs if key != b"notes"}
        case _:
            return value


def test_info_of_every_command(node: ServerProcess, oracle: ServerProcess) -> None:
    different: list[str] = []
    with Client(node, 3) as ours, Client(oracle, 3) as theirs:
        for name in names(node):
            our_info = ours("COMMAND", "INFO", name)
            their_info = theirs("COMMAND", "INFO", name)
            assert isinstance(our_info, list)
            assert isinstance(their_info, list)
            if not isinstance(their_info[0], list):
                if name not in NEW | NEW_CONTAINERS and not name.startswith(OF_MODULES):
                    different.append(f"{name!r} is not a command of the real server")
                continue
            mine, real = described(our_info[0]), described(their_info[0])
            for each, fields in mine.items():
                if each in NEW | NEW_CONTAINERS:
                    continue
                if each not in real:
                    different.append(f"{each!r} is not a command of the real server")
                    continue
                for field, value in fields.items():
                    expected = CHANGED.get((each, field), real[each][field])
                    if value != expected:
                        different.append(f"{each!r} {field}: {value} instead of {expected}")
    assert not different, "\n".join(different)


# --- COMMAND DOCS --------------------------------------------------------------------------------

# Commands that 7.2 documents differently from 7.0.
DOCS_CHANGED: Final[frozenset[bytes]] = frozenset(
    {
        # Deprecated in favour of SET since 7.2.
        *(b"psetex", b"setex", b"setnx"),
        # WITHSCORE.
        *(b"zrank", b"zrevrank"),
        # Repeated arguments without a block around each.
        *(b"client|list", b"config|get", b"module|loadex", b"psubscribe"),
        # Not documented in 7.0.
        *(b"command|getkeys", b"command|getkeysandflags"),
        # Deprecated.
        b"quit",
        # Our ACCEPT-LOSS.
        b"failover",
        # NO ONE of Valkey 9, TIMEOUT of Valkey 8.
        *(b"cluster|replicate", b"cluster|setslot"),
        # The operations of 8.2.
        b"bitop",
        # NOVALUES of 7.4. NOSCORES, CANCEL and BYPOLYGON of Valkey.
        *(b"hscan", b"zscan", b"bgsave", b"geosearch", b"geosearchstore"),
        # FAILOVER of Valkey 9.
        b"shutdown",
        # The comparisons of 8.4.
        b"set",
        # The policies of 8.2, and idempotent IDs of 8.6.
        *(b"xadd", b"xtrim"),
        # CLAIM of 8.4, MAXCOUNT and MAXSIZE of 8.10.
        *(b"xread", b"xreadgroup"),
        # The filters of 8.0 and of Valkey 9.
        b"client|kill",
        # The aggregate COUNT of 8.8.
        *(b"zunion", b"zinter", b"zunionstore", b"zinterstore"),
        # No source or member is necessary.
        *(b"pfmerge", b"geohash", b"geopos"),
        # STORE and STOREDIST exclude each other.
        *(b"georadius", b"georadiusbymember"),
        # The empty key is a token of two quotes, and the ways to authenticate are not optional
        # themselves.
        b"migrate",
    }
)


def syntax(value: Reply) -> object:
    """Reduce an argument to its type and its parts: names and displayed texts are documentation."""
    match value:
        case list():
            return [syntax(item) for item in value]
        case Map(pairs):
            return {
                repr(key): syntax(item)
                for key, item in pairs
                if key in (b"type", b"token", b"flags", b"arguments", b"key_spec_index")
            }
        case Set(items):
            return sorted(map(repr, items))
        case _:
            return value


def documented(reply: Reply) -> dict[bytes, dict[str, object]]:
    """Return what is compared of COMMAND DOCS, by the names of commands and subcommands."""
    found: dict[bytes, dict[str, object]] = {}
    assert isinstance(reply, Map), reply
    for name, about in reply.pairs:
        assert isinstance(name, bytes)
        assert isinstance(about, Map)
        fields = {key: value for key, value in about.pairs if isinstance(key, bytes)}
        for text in (b"summary", b"since", b"group"):
            assert isinstance(fields[text], bytes), (name, text)
        subcommands = fields.get(b"subcommands")
        found[name] = {
            "group": fields[b"group"],
            "since": fields[b"since"],
            "flags": texts(fields.get(b"doc_flags", Set([]))),
            "deprecated": fields.get(b"deprecated_since"),
            "replaced": fields.get(b"replaced_by"),
            "arguments": syntax(fields.get(b"arguments", [])),
        }
        if subcommands is not None:
            found |= documented(subcommands)
    return found


def test_docs_of_every_command(node: ServerProcess, oracle: ServerProcess) -> None:
    require_patched_oracle()
    different: list[str] = []
    with Client(node, 3) as ours, Client(oracle, 3) as theirs:
        for name in names(node):
            mine = documented(ours("COMMAND", "DOCS", name))
            real = documented(theirs("COMMAND", "DOCS", name))
            for each, fields in mine.items():
                if each in NEW | NEW_CONTAINERS | DOCS_CHANGED or each.startswith(OF_MODULES):
                    continue
                for field, value in fields.items():
                    expected = real.get(each, {}).get(field)
                    if value != expected:
                        different.append(f"{each!r} {field}: {value} instead of {expected}")
    assert not different, "\n".join(different)


# Options of the newer servers that we lack, and why.
MISSING_OPTIONS: Final = {
    # Redis's own protocol for moving slots. We speak Valkey's.
    b"cluster|syncslots": {b"ACK", b"CONF", b"FAIL", b"RDBCHANNEL", b"SYNC"}
    | {b"SNAPSHOT-EOF", b"STREAM-EOF"},
    # The empty key, which we show as two quotes.
    b"migrate": {b""},
}


def list_options(reply: Reply, name: bytes = b"") -> set[tuple[bytes, bytes]]:
    """Return the tokens in a part of COMMAND DOCS, each with the name of its command."""
    if isinstance(reply, list):
        return {option for item in reply for option in list_options(item, name)}
    assert isinstance(reply, Map)
    found: set[tuple[bytes, bytes]] = set()
    for key, value in reply.pairs:
        assert isinstance(key, bytes)
        if not name:
            found |= list_options(value, key)
        elif key == b"token" and isinstance(value, bytes):
            found.add((name, value.upper()))
        elif key in (b"arguments", b"subcommands"):
            found |= list_options(value, name if key == b"arguments" else b"")
    return found


@pytest.mark.parametrize("find", [require_newest, require_valkey])
def test_commands_have_the_options_of_newer_servers(
    node: ServerProcess, find: Callable[[], list[str]]
) -> None:
    with ServerProcess(find()) as real, Client(real, 3) as theirs, Client(node, 3) as ours:
        missing = list_options(theirs("COMMAND", "DOCS")) - list_options(ours("COMMAND", "DOCS"))
    known = set(all_names(node))
    assert {
        (name, option)
        for name, option in missing
        if name in known and option not in MISSING_OPTIONS.get(name, ())
    } == set()


def test_command_without_arguments_lists_every_command(node: ServerProcess) -> None:
    with Client(node, 3) as client:
        everything = client("COMMAND")
        assert isinstance(everything, list)
        infos = [described(info) for info in everything]
        listed = sorted(next(name for name in info if b"|" not in name) for info in infos)
        assert listed == names(node)
        assert sorted(name for info in infos for name in info) == sorted(all_names(node))
        assert client("COMMAND", "COUNT") == len(listed)
        docs = client("COMMAND", "DOCS")
        assert isinstance(docs, Map)
        assert sorted(name for name, _ in docs.pairs if isinstance(name, bytes)) == listed


# --- coverage ------------------------------------------------------------------------------------

# Commands that end a connection or the server, or are new in 7.2, have their own tests.
IN_NO_TABLE: Final = frozenset(
    {b"quit", b"monitor", b"shutdown", b"sync", *NEW}
    | {b"module|help", b"module|list", b"module|load", b"module|loadex", b"module|unload"}
)


def test_every_command_is_in_a_table(node: ServerProcess) -> None:
    tables = [*FAMILIES.values(), TRANSACTIONS, PUBSUB, BLOCKING, WAKING, RULES]
    compared = {
        command.name.lower().replace(" ", "|").encode() for table in tables for command in table
    }
    listed = {name for name in all_names(node) if not name.startswith(OF_MODULES)}
    containers = {name.partition(b"|")[0] for name in listed if b"|" in name}
    assert listed - containers - compared == IN_NO_TABLE


# --- keys of a request ---------------------------------------------------------------------------

ALL_STEPS: Final = st.one_of([step(commands) for commands in FAMILIES.values()])


@settings(suppress_health_check=list(HealthCheck))
@given(taken=ALL_STEPS)
def test_keys_of_a_request(
    shared_node: ServerProcess, shared_oracle: ServerProcess, taken: Step
) -> None:
    pair = Pair.connect(shared_node, shared_oracle, 2)
    try:
        for subcommand in (b"GETKEYS", b"GETKEYSANDFLAGS"):
            argv: Argv = [b"COMMAND", subcommand, *taken.argv]
            ours, theirs = pair.run(argv)
            if isinstance(ours, Error) and isinstance(theirs, Error):
                continue
            if isinstance(theirs, Error) and (taken.argv[0].lower(), "arity") in CHANGED:
                continue
            compare(pair, ours, theirs, plain if subcommand == b"GETKEYS" else as_multiset)
    finally:
        pair.close()
