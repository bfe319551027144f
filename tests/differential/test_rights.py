"""Every command against every kind of ACL rule, at a node, a router and a sentinel.

The requests are made from the command table, so a new command is tested without a change here.
Redis 8.8 and Valkey 9.1 say what the rules allow. For the commands that neither has, which are
those of modules and Sentrio's internal ones, the expectations follow from their declarations.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import cycle
from typing import Final

import pytest

from sentrio.node.acl.categories import CATEGORIES
from sentrio.node.acl.control import LEVELS
from sentrio.node.acl.selector import CommandIndex
from sentrio.node.engine.command import BLOCKING, MODULE, NO_MULTI, NOSCRIPT, Command
from sentrio.node.protocol import traits
from sentrio.testing import Cluster, RouterProcess, SentinelProcess, ServerProcess, wait_until
from tests.conftest import require_newest, require_valkey
from tests.support.clients.wire import OK, PONG, Client, Error, Reply, info
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.deployments.servers import sentinel_command
from tests.support.engine.inprocess import LocalServer

Request = list[bytes]

PASSWORD: Final = "secret"
KEYS: Final = (b"a:1", b"b:1")  # in different shards
# CLUSTER IMPERSONATE checks the login itself (`test_router_sessions.py`).
WITHOUT_LOGIN: Final = (b"auth", b"cluster|impersonate", b"hello", b"quit", b"reset")
CLUSTER_ONLY: Final = (b"cluster", b"trimslots", b"asking", b"readonly", b"readwrite")
UNLOCKED: Final = ("--enable-debug-command", "yes", "--enable-module-command", "yes")
# Requests whose keys or channels do not follow from the key specifications.
SPECIAL_REQUESTS: Final = {
    b"migrate": b"migrate localhost 1 a:1 0 1",
    b"move": b"move a:1 1",
    b"psubscribe": b"psubscribe a:*",
    b"publish": b"publish a:1 1",
    b"sort": b"sort a:1 store b:1",
    b"subscribe": b"subscribe a:1 b:1",
    b"xread": b"xread streams a:1 b:1 0 0",
    b"xreadgroup": b"xreadgroup group g c streams a:1 b:1 0 0",
}


def list_commands() -> dict[bytes, Command]:
    """Return all commands and subcommands that can be called, by their full names."""
    with LocalServer() as server:
        table = server.engine.table
        return {each.name: each for each in table.walk() if each.spec.function is not None}


def make_request(command: Command) -> Request:
    """Return a request of the right length, with two keys if the command takes several."""
    if command.name in SPECIAL_REQUESTS:
        return SPECIAL_REQUESTS[command.name].split()
    argv = command.name.split(b"|")
    keys = cycle(KEYS)
    for spec in command.spec.keys:
        if spec.keyword is None and not spec.unknown:
            argv += [b"1"] * (spec.index - len(argv))
            if spec.keynum is not None:
                argv.append(b"2")
            is_open = spec.keynum is not None or spec.last < 0
            for _ in range(2 if is_open else spec.last // spec.step + 1):
                argv += [next(keys), *[b"1"] * (spec.step - 1)]
            argv += [b"1"] * (-spec.last - 1)
    return argv + [b"1"] * (abs(command.arity) - len(argv))


# The commands that always need the cluster secret are left out, because no rule allows them.
COMMANDS: Final = {name: each for name, each in list_commands().items() if name not in LEVELS}
REQUESTS: Final = {name: make_request(command) for name, command in COMMANDS.items()}
CONTAINERS: Final = sorted({name.partition(b"|")[0].decode() for name in COMMANDS if b"|" in name})
ALL_CATEGORIES: Final = list(CommandIndex(COMMANDS).categories)

# The rules of each kind. They follow those of a user who may do everything.
RULES: Final = {
    "nothing": ["-@all resetkeys resetchannels", "-@all"],
    "container": [" ".join(f"-{name}" for name in CONTAINERS), "-@all +client +acl +object"],
    "first argument": ["-select +select|0", "-select +select|1"],
    "category": [f"-@{name}" for name in ALL_CATEGORIES],
    "key": ["resetkeys", "resetkeys ~a:*", "resetkeys %R~*", "resetkeys %W~*"],
    "key and access": ["resetkeys %R~a:* %W~b:*", "resetkeys %W~a:* %R~b:*"],
    "channel": ["resetchannels", "resetchannels &a:*"],
    "selector": [
        "resetkeys resetchannels ~a:* &a:* (+@all ~b:* &b:*)",
        "-@write resetkeys ~b:* (+@write ~a:*) (+@read %R~*)",
    ],
    "database": ["db=0", "db=1", "resetdbs", "db=1 (+@read ~* db=0)"],
}
EVERYTHING: Final = "reset on >pw +@all ~* &*"


def get_text(reply: Reply) -> bytes:
    """Return the text of an error, or nothing for another reply."""
    return reply.text if isinstance(reply, Error) else b""


def is_denial(reply: Reply) -> bool:
    return b"NOPERM" in get_text(reply)


def define_user(admin: Client, rules: str) -> None:
    assert admin("ACL", "SETUSER", "u", *EVERYTHING.split(), *rules.split()) == OK, rules


def find_denied(admin: Client, rules: str, names: Sequence[bytes]) -> list[bytes]:
    """Define the user, and return the commands whose requests ACL DRYRUN denies."""
    define_user(admin, rules)
    verdicts = admin.pipeline([[b"ACL", b"DRYRUN", b"u", *REQUESTS[name]] for name in names])
    assert not any(map(get_text, verdicts)), [each for each in verdicts if get_text(each)]
    return [name for name, verdict in zip(names, verdicts, strict=True) if verdict != OK]


@contextmanager
def logged_in(server: ServerProcess, user: str = "u", password: str = "pw") -> Iterator[Client]:
    with Client(server) as client:
        assert client("AUTH", user, password) == OK
        yield client


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    directives = ("--cluster-databases", "16", "--enable-module-command", "yes")
    with make_managed_cluster(2, *directives, password=PASSWORD, secret="bus") as formed:
        yield formed.form(2)


@pytest.fixture(scope="module")
def router(cluster: Cluster) -> Iterator[ServerProcess]:
    with RouterProcess(cluster.nodes, "--cluster-secret", "bus", *UNLOCKED) as running:
        yield running


@pytest.fixture
def admin(router: ServerProcess) -> Iterator[Client]:
    """A client of the router, whose changes of users reach all nodes."""
    with logged_in(router, "default", PASSWORD) as client:
        assert client("FLUSHALL") == OK
        yield client


@pytest.fixture
def at_node(cluster: Cluster) -> Iterator[Client]:
    with logged_in(cluster[0], "default", PASSWORD) as client:
        yield client


# What the rules mean.


def list_shared(judge: Client) -> list[bytes]:
    """Return the commands that a real server has, too."""
    entries = judge("COMMAND", "INFO", *COMMANDS)
    assert isinstance(entries, list)
    return [name for name, entry in zip(COMMANDS, entries, strict=True) if entry]


# Valkey 9.1.0 ignores the selected database for MOVE and COPY, which read from it, and demands
# the right to it for OBJECT HELP.
VALKEY_DIFFERS: Final = {b"move", b"copy", b"object|help"}


@pytest.mark.parametrize("require", [require_newest, require_valkey], ids=["redis", "valkey"])
def test_a_node_gives_the_verdicts_of_a_real_server(
    at_node: Client, require: Callable[[], list[str]]
) -> None:
    is_valkey = require is require_valkey
    with ServerProcess(require(), name="judge") as server, Client(server) as judge:
        names = list_shared(judge)
        assert len(names) > 300
        if is_valkey:
            all_rules = RULES["database"]
        else:
            known = [
                name
                for name in CONTAINERS
                if any(each.startswith(f"{name}|".encode()) for each in names)
            ]
            all_rules = [
                *(
                    rules
                    for kind in RULES.keys() - {"database", "category", "container"}
                    for rules in RULES[kind]
                ),
                *(" ".join(f"-{name}" for name in known), *RULES["container"][1:]),
                *(f"-@{name}" for name in CATEGORIES),
                *(f"-@all +@{name}" for name in CATEGORIES),
            ]
        differences = {
            rules: set(find_denied(at_node, rules, names)) ^ set(find_denied(judge, rules, names))
            for rules in all_rules
        }
    ignored = VALKEY_DIFFERS if is_valkey else set()
    assert not {rules: found - ignored for rules, found in differences.items() if found - ignored}


def test_a_user_without_rights_may_only_log_in_and_out(at_node: Client) -> None:
    denied = find_denied(at_node, "-@all", list(COMMANDS))
    assert sorted(COMMANDS.keys() - denied) == list(WITHOUT_LOGIN)


@pytest.mark.parametrize("category", ALL_CATEGORIES)
def test_a_category_covers_internal_and_module_commands(at_node: Client, category: str) -> None:
    names = [
        name
        for name, command in COMMANDS.items()
        if command.flags & MODULE or "syscmd" in command.spec.doc_flags
    ]
    members = {name for name in names if category in COMMANDS[name].spec.categories}
    # These come with the rights to other commands, which `test_implied_rights` covers.
    implied = {b"cluster|coverage", *WITHOUT_LOGIN}
    assert set(find_denied(at_node, f"-@{category}", names)) ^ members <= implied


@pytest.mark.parametrize(
    ("rules", "allowed"),
    [
        ("-@all +@connection +@transaction", []),
        ("-@all +get +publish", []),
        ("-@all +info", [b"cluster|coverage"]),
        ("-cluster -@admin", [b"cluster|coverage"]),
        ("-@all +psync", [b"cluster|transaction_status"]),
        ("-@all +psync -cluster|transaction_status", []),
    ],
)
def test_implied_rights(at_node: Client, rules: str, allowed: list[bytes]) -> None:
    names = [name for name in COMMANDS if name.startswith(b"cluster|")]
    assert sorted({*names} - {*find_denied(at_node, rules, names), *WITHOUT_LOGIN}) == allowed


def test_module_commands_for_data_follow_the_database_rule(at_node: Client) -> None:
    names = [name for name, command in COMMANDS.items() if command.flags & MODULE]
    names.remove(b"ft.config|set")  # like CONFIG SET, it reads and writes no data
    assert find_denied(at_node, "db=1", names) == names


# Whether the servers apply them.


def check_denials(servers: Sequence[ServerProcess], names: list[bytes]) -> None:
    """Check that the user gets the same denials from all servers, alone and in a transaction."""
    names = [name for name in names if name not in (b"multi", b"exec", b"discard")]
    requests = [REQUESTS[name] for name in names]
    queued = [
        REQUESTS[name]
        for name in names
        if not COMMANDS[name].traits & traits.NEVER_QUEUED and not COMMANDS[name].flags & NO_MULTI
    ]
    replies: list[list[Reply]] = []
    for server in servers:
        with logged_in(server) as client:
            found = client.pipeline(requests)
            assert [
                name for name, reply in zip(names, found, strict=True) if not is_denial(reply)
            ] == [], server.name
            if queued and client("MULTI") == OK:
                found += client.pipeline([*queued, [b"EXEC"]])
                assert get_text(found[-1]).startswith(b"EXECABORT"), server.name
            replies.append(found)
    assert all(each == replies[0] for each in replies)


def list_routed(names: list[bytes]) -> list[bytes]:
    """Leave out the commands of cluster mode, which a router refuses to every user."""
    return [name for name in names if not name.startswith(CLUSTER_ONLY)]


@pytest.mark.parametrize("kind", RULES)
def test_node_and_router_deny_what_the_rules_deny(
    cluster: Cluster, router: ServerProcess, admin: Client, at_node: Client, kind: str
) -> None:
    for rules in RULES[kind]:
        define_user(admin, rules)
        denied = find_denied(at_node, rules, list(COMMANDS))
        check_denials([cluster[0]], denied)
        check_denials([cluster[0], router], list_routed(denied))


def test_each_command_can_be_denied_by_its_name(
    cluster: Cluster, router: ServerProcess, admin: Client, at_node: Client
) -> None:
    # The rule for COMMAND would include its subcommands. The rules for containers cover it.
    names = [name for name in COMMANDS if name not in (*WITHOUT_LOGIN, b"command")]
    for half in (names[::2], names[1::2]):
        rules = " ".join(f"-{name.decode()}" for name in half)
        define_user(admin, rules)
        assert find_denied(at_node, rules, names) == half
        check_denials([cluster[0]], half)
        check_denials([cluster[0], router], list_routed(half))


def test_a_router_refuses_the_commands_of_cluster_mode(admin: Client) -> None:
    requests = [request for name, request in REQUESTS.items() if name.startswith(CLUSTER_ONLY)]
    for text in map(get_text, admin.pipeline(requests)):
        assert b"cluster support disabled" in text or b"unknown command" in text


# A router refuses some commands in any script, before it considers the user.
REFUSED_IN_SCRIPTS: Final = (b"ERR ACL failure in script", b"REFUSED", b"CROSSSLOT")


@pytest.mark.parametrize("rules", ["-@all +eval", RULES["selector"][0]])
def test_scripts_cannot_call_what_the_rules_deny(
    router: ServerProcess, admin: Client, at_node: Client, rules: str
) -> None:
    """Without keys, the router runs the script. With one key and a hash tag, a node does."""
    define_user(admin, rules)
    names = [name for name in list_routed(list(COMMANDS)) if not COMMANDS[name].flags & NOSCRIPT]
    denied = find_denied(at_node, rules, names)
    script = [b"EVAL", b"return redis.pcall(unpack(ARGV))"]
    with logged_in(router) as client:
        for keys in ([b"0"], [b"1", b"a:{1}"]):
            replies = client.pipeline([[*script, *keys, *REQUESTS[name]] for name in denied])
            assert [
                (name, reply)
                for name, reply in zip(denied, replies, strict=True)
                if not get_text(reply).startswith(REFUSED_IN_SCRIPTS)
            ] == []


# These would stop or change the servers, or their users.
DISRUPTIVE: Final = (
    *(b"acl|setuser", b"bgrewriteaof", b"bgsave", b"client|pause", b"config|rewrite", b"save"),
    b"shutdown",
)


@pytest.mark.long
def test_router_requires_only_the_commands_own_permission(
    router: ServerProcess, admin: Client
) -> None:
    denied: dict[bytes, Reply] = {}
    for name in list_routed([name for name in COMMANDS if name not in DISRUPTIVE]):
        if COMMANDS[name].flags & BLOCKING:
            assert admin("MSET", KEYS[0], "", KEYS[1], "") == OK  # so that it fails at once
        define_user(admin, f"-@all +{name.decode()}")
        with logged_in(router) as client:
            if is_denial(reply := client(*REQUESTS[name])):
                denied[name] = reply
    assert denied == {}


@pytest.mark.parametrize(
    "requests",
    [
        "SADD a:1 x; SMOVE a:1 b:1 x; SUNIONSTORE a:1 a:1 b:1; SINTERCARD 2 a:1 b:1",
        "RPUSH a:1 1 2 3 4; LMOVE a:1 b:1 LEFT LEFT; BLMOVE a:1 b:1 LEFT LEFT 1; BRPOP c a:1 1",
        "RPUSH a:1 1; SORT a:1 BY w:* GET v:* STORE b:1; RENAME a:1 b:1; COPY b:1 a:1",
        "MSETNX a:1 1 b:1 2; WATCH a:1 b:1; MULTI; INCR a:1; INCR b:1; EXEC",
        "BLPOP a:1 b:1 0.01; XREAD BLOCK 10 STREAMS a:1 b:1 $ $; WAIT 0 1",
        "HELLO 3; CLIENT TRACKING ON BCAST; CLIENT TRACKING OFF; CLIENT TRACKING ON; GET a:1",
        "CLIENT KILL USER default TYPE pubsub; CLIENT UNBLOCK 1; CLIENT PAUSE 0",
        "SELECT 1; SET a:1 1; MOVE a:1 2; SELECT 0",
    ],
)
def test_the_routers_own_steps_need_no_further_rights(
    router: ServerProcess, admin: Client, requests: str
) -> None:
    sequence = [text.split() for text in requests.split("; ")]
    names = ["|".join(words[: 2 if words[0] == "CLIENT" else 1]) for words in sequence]
    define_user(admin, "-@all " + " ".join(f"+{name}" for name in names))
    with logged_in(router) as client:
        assert [get_text(client(*words)) for words in sequence] == [b""] * len(sequence)


@pytest.mark.parametrize(
    ("rules", "requests"),
    [
        ("-multi", "MULTI; SET {a}:1 1; EXEC; GET {a}:1"),
        ("-exec", "MULTI; SET {a}:1 1; EXEC; GET {a}:1; MULTI; EXEC; EXEC"),
        ("-exec", "WATCH {a}:1; MULTI; SET a:1 1; SET b:1 1; EXEC; GET a:1; GET b:1"),
        ("-discard", "MULTI; SET {a}:1 1; DISCARD; EXEC; GET {a}:1"),
        ("-unwatch -watch", "WATCH a:1; UNWATCH; MULTI; UNWATCH; EXEC"),
        ("db=1", "MULTI; SELECT 1; SET a:1 1; EXEC; GET a:1; SELECT 0"),
        ("db=0 (+select db=1)", "MULTI; SELECT 1; SET a:1 1; EXEC; SELECT 1; GET a:1"),
        ("off", "PING; GET a:1; AUTH u pw; PING"),
    ],
)
def test_a_router_answers_a_sequence_as_valkey_does(
    router: ServerProcess, admin: Client, rules: str, requests: str
) -> None:
    """The rules change while the client is logged in."""
    replies = []
    with ServerProcess(require_valkey(), name="judge") as judge, Client(judge) as at_judge:
        for server, changer in ((judge, at_judge), (router, admin)):
            define_user(changer, "")
            with logged_in(server) as client:
                assert client.pipeline([[b"PING"], [b"EXISTS", b"a:1"]]) == [PONG, 0]
                define_user(changer, rules)
                replies.append([client(*text.split()) for text in requests.split("; ")])
    assert replies[1] == replies[0]


def test_a_disabled_user_can_do_nothing(
    cluster: Cluster, router: ServerProcess, admin: Client
) -> None:
    define_user(admin, "off")
    names = [name for name in COMMANDS if name not in WITHOUT_LOGIN]
    for server, known in ((cluster[0], names), (router, list_routed(names))):
        with Client(server) as client:
            assert get_text(client("AUTH", "u", "pw")).startswith(b"WRONGPASS")
            # Before its login, a client may send no more than ten words.
            replies = {name: client(*REQUESTS[name]) for name in known if len(REQUESTS[name]) <= 10}
        assert [name for name, reply in replies.items() if b"NOAUTH" not in get_text(reply)] == []


def test_a_sentinel_serves_no_command_without_the_right() -> None:
    with SentinelProcess(sentinel_command()) as sentinel, Client(sentinel) as admin:
        entries = admin("COMMAND")
        assert isinstance(entries, list)
        requests = [
            [*name.split(b"|"), *[b"1"] * (abs(arity) - 1 - name.count(b"|"))]
            for name, arity in _list_arities(entries)
            if name not in WITHOUT_LOGIN
        ]
        assert [b"sentinel", b"sync-vote"] in [request[:2] for request in requests]
        define_user(admin, "-@all")
        assert admin("ACL", "SETUSER", "default", "off") == OK
        with Client(sentinel) as anonymous, logged_in(sentinel) as client:
            for request in requests:
                assert get_text(anonymous(*request)).startswith(b"NOAUTH"), request
                assert is_denial(client(*request)), request


def _list_arities(entries: list[Reply]) -> Iterator[tuple[bytes, int]]:
    for entry in entries:
        assert isinstance(entry, list)
        name, arity, *_, subcommands = entry
        assert isinstance(name, bytes)
        assert isinstance(arity, int)
        assert isinstance(subcommands, list)
        yield from _list_arities(subcommands) if subcommands else [(name, arity)]


# The router's copy of the rules.


def test_a_router_follows_changes_at_the_nodes_own_ports(
    cluster: Cluster, router: ServerProcess, admin: Client
) -> None:
    def change(*rules: str) -> None:
        for node in cluster.nodes:
            with logged_in(node, "default", PASSWORD) as direct:
                assert direct("ACL", "SETUSER", "u", *rules) == OK

    define_user(admin, "")
    with logged_in(router) as client:
        assert not is_denial(client("CLIENT", "LIST"))
        change("-client|list", "-echo")
        assert is_denial(client("CLIENT", "LIST"))
        change("+echo")
        assert client("ECHO", "x") == b"x"
        change("-ping")
        wait_until(lambda: is_denial(client("PING")), "the denial")


def test_a_routers_denials_are_logged_and_counted(router: ServerProcess, admin: Client) -> None:
    define_user(admin, "-ping")
    assert admin("ACL", "LOG", "RESET") == admin("CONFIG", "RESETSTAT") == OK
    with logged_in(router) as client:
        assert all(map(is_denial, client.pipeline([[b"PING"]] * 2)))
    entries = admin("ACL", "LOG")
    assert isinstance(entries, list)
    assert [entry[1:10:2] for entry in entries if isinstance(entry, list)] == [
        [2, b"command", b"toplevel", b"ping", b"u"]
    ]
    assert info(admin, "stats")["acl_access_denied_cmd"] == "2"


def test_a_router_that_cannot_read_the_rules_refuses(cluster: Cluster, admin: Client) -> None:
    define_user(admin, "-acl|getuser")
    with (
        RouterProcess(cluster.nodes, "--masteruser", "u", "--masterauth", "pw") as blind,
        logged_in(blind) as client,
    ):
        assert get_text(client("PING")).startswith(b"REFUSED The router cannot read")
        assert client("SET", "a:1", 1) == OK
