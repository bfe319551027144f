"""Users: their rules, what they may do, and how they are defined in files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sentrio.node.acl.selector import Patterns
from sentrio.node.config import ConfigError, ConfigFileError
from sentrio.node.config.rewriting import rewrite_text
from sentrio.node.engine.proxies import is_sentinel
from sentrio.node.protocol import pattern as glob
from sentrio.node.server.process import CannotStart
from tests.support.clients.wire import NULL_BULK, OK, QUEUED, Error, Simple
from tests.support.engine.inprocess import LocalClient, LocalServer
from tests.support.saved_text import (
    NAMES_ENCODING,
    Save,
    each_readable_form,
    each_utf16_form,
)

X = "2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881"  # the password x
PLAIN = b"user default on nopass sanitize-payload ~* &* +@all"


@pytest.fixture
def admin(server: LocalServer) -> LocalClient:
    return server.connect()


class User(LocalClient):
    """A client that a connection has let in, so its rights are checked."""

    def __init__(self, server: LocalServer, name: str, rules: str) -> None:
        super().__init__(server.engine)
        assert server.connect()("ACL", "SETUSER", name, "on", "nopass", *rules.split()) == OK
        assert self("AUTH", name, "") == OK


def describe(admin: LocalClient, *rules: str) -> str:
    """Return what ACL LIST says of a new user with these rules, after the flags."""
    admin("ACL", "DELUSER", "u")
    assert admin("ACL", "SETUSER", "u", *rules) == OK
    lines = admin("ACL", "LIST")
    assert isinstance(lines, list)
    line = lines[-1]
    assert isinstance(line, bytes)
    return line.removeprefix(b"user u off sanitize-payload ").decode()


@pytest.mark.parametrize(
    ("rules", "described"),
    [
        ("", "resetchannels -@all"),
        ("~a* %R~b* %W~c* %RW~d* &ch*", "~a* %R~b* %W~c* ~d* resetchannels &ch* -@all"),
        ("%R~x %W~x ~x", "~x resetchannels -@all"),
        ("%R~* ~y", "%R~* ~y resetchannels -@all"),
        ("~x allkeys allchannels", "~* &* -@all"),
        ("+GET +@Read -@hash +config|get", "resetchannels -@all +get +@read -@hash +config|get"),
        ("+get +@read +get", "resetchannels -@all +@read +get"),
        ("+config|get +config|set +config", "resetchannels -@all +config"),
        ("+config -config|get", "resetchannels -@all +config -config|get"),
        ("+get +@all -set", "resetchannels +@all -set"),
        ("+select|0 +select|1", "resetchannels -@all +select|0 +select|1"),
        ("~x (db=3)", "~x resetchannels -@all (resetchannels db=3 -@all)"),
        ("db=2 db=1", "resetchannels db=1 -@all"),
        ("db=1 alldbs", "resetchannels -@all"),
        ("resetdbs", "resetchannels resetdbs -@all"),
    ],
)  # fmt: skip
def test_rules_are_described(admin: LocalClient, rules: str, described: str) -> None:
    assert describe(admin, *rules.split()) == described
    # The description makes the same user.
    assert describe(admin, *described.split()) == described


@pytest.mark.parametrize(
    ("rules", "error"),
    [
        (
            ["~*", "~x"],
            b"'~x': Adding a pattern after the * pattern (or the 'allkeys",
        ),
        (["&*", "&x"], b"'&x': Adding a pattern after the * pattern (or the 'allchannels'"),
        (["+nosuch"], b"'+nosuch': Unknown command or category name in ACL"),
        (["+@nosuch"], b"'+@nosuch': Unknown command or category name in ACL"),
        (["-get|x"], b"'-get|x': Unknown command or category name in ACL"),
        (["+config|get|x"], b"'+config|get|x': Allowing first-arg of a subcommand is not"),
        (["+debug|"], b"'+debug|': Syntax error"),
        (["%X~x"], b"'%X~x': Syntax error"),
        (["%~x"], b"'%~x': Syntax error"),
        (["~a b"], b"'~a b': Syntax error"),
        (["bogus"], b"'bogus': Syntax error"),
        (["(+get on)"], b"'(+get on)': Syntax error"),
        (["#abc"], b"'#abc': The password hash must be exactly 64 characters"),
        (["<x"], b"'<x': The password you are trying to remove from the user does not exist"),
        (["db=-1"], b"'db=-1': The provided database ID is out of range"),
        (["db=1,,2"], b"'db=1,,2': Syntax error"),
    ],
)
def test_wrong_rules(admin: LocalClient, rules: Sequence[str], error: bytes) -> None:
    """The user stays as it was, even if other rules were right."""
    assert admin("ACL", "SETUSER", "u", "+get") == OK
    before = admin("ACL", "GETUSER", "u")
    reply = admin("ACL", "SETUSER", "u", "on", "+set", *rules)
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"ERR Error in ACL SETUSER modifier " + error)
    assert admin("ACL", "GETUSER", "u") == before


def test_unfinished_selector(admin: LocalClient) -> None:
    assert admin("ACL", "SETUSER", "u", "on", "(+get", "~x") == Error(
        b"ERR Unmatched parenthesis in acl selector starting at '(+get'."
    )
    assert admin("ACL", "USERS") == [b"default"]


def test_passwords(server: LocalServer, admin: LocalClient) -> None:
    client = server.connect()
    wrong = Error(b"WRONGPASS invalid username-password pair or user is disabled.")
    assert admin("ACL", "SETUSER", "u", ">x", f"#{X}", ">y") == OK
    assert client("AUTH", "u", "x") == wrong  # the user is off
    assert admin("ACL", "SETUSER", "u", "on") == OK
    assert [client("AUTH", "u", word) for word in ("x", "y", "z", "")] == [OK, OK, wrong, wrong]
    assert admin("ACL", "SETUSER", "u", f"!{X}") == OK
    assert [client("AUTH", "u", word) for word in ("x", "y")] == [wrong, OK]
    assert admin("ACL", "SETUSER", "u", "resetpass") == OK
    assert [client("AUTH", "u", word) for word in ("y", "")] == [wrong, wrong]
    assert admin("ACL", "SETUSER", "u", "nopass") == OK
    assert client("AUTH", "u", "anything") == OK
    assert client("ACL", "WHOAMI") == Error(
        b"NOPERM User u has no permissions to run the 'acl|whoami' command"
    )


# --- attacks -------------------------------------------------------------------------------------

NO_KEY = b"No permissions to access a key"
NO_CHANNEL = b"No permissions to access a channel"
NO_DATABASE = b"No permissions to access database"
# A user of one application, who may nearly do everything with its keys.
RULES = (
    "+@all -@admin -@dangerous +sort +migrate +keys -config +config|get ~app:* %R~shared:* &news.*"
)


@pytest.fixture(scope="module")
def attacked() -> Iterator[LocalServer]:
    with LocalServer("--enable-debug-command", "yes") as local:
        yield local


@pytest.mark.parametrize(
    ("request_", "reason", "subject"),
    [
        # Patterns that almost fit.
        ("GET app", "key", "app"),
        ("GET App:1", "key", "App:1"),
        ("GET xapp:1", "key", "xapp:1"),
        ("GET other", "key", "other"),
        ("SET shared:1 x", "key", "shared:1"),
        ("SET shared:1 x GET", "key", "shared:1"),
        ("GETEX shared:1 EX 1", "key", "shared:1"),
        ("GETDEL shared:1", "key", "shared:1"),
        ("MGET app:1 shared:1 secret", "key", "secret"),
        ("DEL app:1 shared:1", "key", "shared:1"),
        # Keys in odd positions.
        ("SORT app:1 STORE secret", "key", "secret"),
        ("SORT app:1 LIMIT 0 1 STORE app:2 STORE secret", "key", "secret"),
        ("GEORADIUS app:1 0 0 1 m STORE secret", "key", "secret"),
        ("GEORADIUS app:1 0 0 1 m STOREDIST secret", "key", "secret"),
        ("GEOSEARCHSTORE secret app:1 FROMLONLAT 0 0 BYRADIUS 1 m", "key", "secret"),
        ("BITOP AND secret app:1", "key", "secret"),
        ("BITOP AND app:1 secret", "key", "secret"),
        ("EVAL return(1) 2 app:1 secret", "key", "secret"),
        ("MIGRATE host 1 secret 0 10", "key", "secret"),
        ("MIGRATE host 1 '' 0 10 COPY KEYS app:1 secret", "key", "secret"),
        ("MIGRATE host 1 '' 0 10 AUTH KEYS KEYS app:1 secret", "key", "secret"),
        ("XREAD COUNT 1 STREAMS app:1 secret 0 0", "key", "secret"),
        ("XREADGROUP GROUP g c COUNT 1 STREAMS app:1 secret > >", "key", "secret"),
        ("ZUNIONSTORE app:1 2 app:2 secret", "key", "secret"),
        ("ZUNIONSTORE secret 1 app:2", "key", "secret"),
        ("ZUNION 2 app:1 secret", "key", "secret"),
        ("LMPOP 2 app:1 secret LEFT", "key", "secret"),
        ("BLMPOP 0 2 app:1 secret LEFT", "key", "secret"),
        ("OBJECT ENCODING secret", "key", "secret"),
        ("MEMORY USAGE secret", "key", "secret"),
        ("COPY shared:1 secret", "key", "secret"),
        ("COPY app:1 shared:1", "key", "shared:1"),
        ("RENAME shared:1 app:1", "key", "shared:1"),
        ("LMOVE shared:1 app:1 LEFT LEFT", "key", "shared:1"),
        ("PFCOUNT app:1 secret", "key", "secret"),
        ("PFMERGE app:1 secret", "key", "secret"),
        ("WATCH app:1 secret", "key", "secret"),
        ("MSET app:1 x secret y", "key", "secret"),
        ("MSETNX app:1 x secret y", "key", "secret"),
        ("BRPOPLPUSH app:1 secret 0", "key", "secret"),
        ("SINTERCARD 2 app:1 secret", "key", "secret"),
        ("LCS app:1 secret", "key", "secret"),
        # Channels.
        ("SUBSCRIBE news.1 secret", "channel", "secret"),
        ("SSUBSCRIBE secret", "channel", "secret"),
        ("PUBLISH secret x", "channel", "secret"),
        ("SPUBLISH news x", "channel", "news"),
        ("PSUBSCRIBE news.1", "channel", "news.1"),
        ("PSUBSCRIBE *", "channel", "*"),
        # Commands and subcommands.
        ("CONFIG SET requirepass x", "command", "config|set"),
        ("config rewrite", "command", "config|rewrite"),
        ("FLUSHALL", "command", "flushall"),
        ("ACL SETUSER u +@all", "command", "acl|setuser"),
        ("ACL LIST", "command", "acl|list"),
        ("DEBUG SLEEP 0", "command", "debug"),
        ("CLIENT KILL TYPE normal", "command", "client|kill"),
        ("PSYNC ? -1", "command", "psync"),
        ("REPLICAOF NO ONE", "command", "replicaof"),
        ("MONITOR", "command", "monitor"),
    ],
)  # fmt: skip
def test_attacks(attacked: LocalServer, request_: str, reason: str, subject: str) -> None:
    """Each is refused, changes nothing, and is in the log: alone, in MULTI and in a script."""
    admin = attacked.connect()
    assert admin("ACL", "LOG", "RESET") == OK
    client = User(attacked, "u", RULES)
    words = request_.replace("''", "\0").split()
    argv = [word.replace("\0", "") for word in words]
    for key in ("secret", "shared:1", "app:1"):
        admin("SET", key, "x")
    before = admin("DEBUG", "DIGEST")
    reply = client(*argv)
    assert isinstance(reply, Error)
    expected = {
        "key": NO_KEY,
        "channel": NO_CHANNEL,
        "command": f"User u has no permissions to run the '{subject}' command".encode(),
    }[reason]
    assert reply == Error(b"NOPERM " + expected)
    assert read_log(admin) == [(1, reason, "toplevel", subject, "u")]
    assert admin("ACL", "DRYRUN", "u", *argv) != OK
    if argv[0] not in ("WATCH", "PSYNC"):  # other errors forbid them in MULTI
        assert client("MULTI") == OK
        assert client(*argv) == reply
        assert isinstance(client("EXEC"), Error)
        assert read_log(admin)[0] == (1, reason, "multi", subject, "u")
    script = client("EVAL", "return redis.call(unpack(ARGV))", 0, *argv)
    assert isinstance(script, Error)
    if b"not allowed from script" not in script.text:
        assert script.text.startswith(b"ERR ACL failure in script: " + expected)
        assert read_log(admin)[0] == (1, reason, "lua", subject, "u")
    assert admin("DEBUG", "DIGEST") == before


def read_log(admin: LocalClient) -> list[tuple[object, ...]]:
    """Return the count, reason, context, object and user name of each entry of ACL LOG."""
    entries = admin("ACL", "LOG")
    assert isinstance(entries, list)
    found = []
    for entry in entries:
        assert isinstance(entry, list)
        about = dict(zip(entry[::2], entry[1::2], strict=True))
        texts = [about[name] for name in (b"reason", b"context", b"object", b"username")]
        found.append((about[b"count"], *(text.decode() for text in texts)))  # type: ignore[union-attr]
    return found


def test_renamed_commands_keep_their_rights() -> None:
    """Rules name them by their original names."""
    directives = (
        "--rename-command GET fetch --rename-command DEL _ --user u on nopass ~* +get +auth"
    )
    with LocalServer(*directives.split()) as server:
        client = server.connect()
        assert client("AUTH", "u", "") == OK
        assert client("FETCH", "x") == NULL_BULK
        assert client("_", "x") == Error(
            b"NOPERM User u has no permissions to run the 'del' command"
        )
        assert server.connect()("ACL", "SETUSER", "u", "-get") == OK
        assert client("fetch", "x") == Error(
            b"NOPERM User u has no permissions to run the 'get' command"
        )


def test_patterns_of_sort_need_the_right_to_read_all_keys(server: LocalServer) -> None:
    client = User(server, "u", "+sort +sort_ro +eval ~x")
    for option in ("BY", "GET"):
        refusal = b"ERR %b option of SORT denied due to insufficient ACL permissions."
        expected = Error(refusal % option.encode())
        assert client("SORT", "x", option, "secret_*") == expected
        assert client("SORT_RO", "x", option, "secret_*") == expected
        reply = client("EVAL", "return redis.call(unpack(ARGV))", 0, "SORT", "x", option, "a*")
        assert isinstance(reply, Error)
        assert reply.text.startswith(expected.text)
    assert client("SORT", "x", "BY", "nosort") == []
    other = User(server, "v", "+sort %R~* ~x")
    assert other("SORT", "x", "BY", "w_*", "GET", "w_*") == []


def test_one_selector_must_allow_the_whole_request(server: LocalServer) -> None:
    client = User(server, "u", "+get ~a* (+mget +copy %R~b* %W~c*) (+set|x ~*)")
    assert client("GET", "a1") == NULL_BULK
    assert client("GET", "b1") == Error(b"NOPERM " + NO_KEY)
    assert client("MGET", "b1", "b2") == [NULL_BULK, NULL_BULK]
    assert client("MGET", "b1", "a1") == Error(b"NOPERM " + NO_KEY)
    assert client("COPY", "b1", "c1") == 0
    assert client("COPY", "c1", "b1") == Error(b"NOPERM " + NO_KEY)
    assert client("SET", "X", "1") == OK  # a command with this first argument only
    assert client("SET", "y", "1") == Error(
        b"NOPERM User u has no permissions to run the 'set' command"
    )


def test_databases(server: LocalServer) -> None:
    """The rule `db=` is Valkey's."""
    client = User(server, "u", "+@all ~* &* db=1,3")
    refusal = Error(b"NOPERM " + NO_DATABASE)
    for request in ("GET x", "DBSIZE", "SELECT 0", "SWAPDB 1 2", "FLUSHALL", "KEYS *"):
        assert client(*request.split()) == refusal, request
    assert client("PING") == Simple(b"PONG")
    assert client("SELECT", 1) == OK
    assert client("SET", "x", "1") == OK
    assert client("MOVE", "x", 2) == refusal
    assert client("COPY", "x", "y", "DB", 3, "REPLACE", "DB", 2) == refusal
    assert client("MOVE", "x", 3) == 1
    assert client("FLUSHALL") == refusal


# --- changes -------------------------------------------------------------------------------------


def test_a_new_client_with_a_restricted_default_user(
    server: LocalServer, admin: LocalClient
) -> None:
    """A client with all rights has no gate, so its requests are not checked."""
    client = server.connect()
    assert client("AUTH", "default", "") == OK
    assert client.session.gate == 0
    assert admin("ACL", "SETUSER", "default", "-get") == OK
    assert client.session.gate != 0
    assert isinstance(client("GET", "x"), Error)
    assert client("ACL", "SETUSER", "default", "+@all") == OK
    assert client.session.gate == 0
    assert client("GET", "x") == NULL_BULK


def test_rights_are_checked_again_by_exec(server: LocalServer, admin: LocalClient) -> None:
    client = User(server, "u", "+@all ~* &*")
    assert client("MULTI") == OK
    for request in (["SET", "x", "1"], ["GET", "x"], ["PUBLISH", "c", "m"], ["INCR", "y"]):
        assert client(*request) == QUEUED
    assert admin("ACL", "SETUSER", "u", "-set", "resetkeys", "~y", "resetchannels") == OK
    changed = (
        b"NOPERM ACLs rules changed between the moment the transaction was accumulated and the "
        b"EXEC call. This command is no longer allowed for the following reason: "
    )
    assert client("EXEC") == [
        Error(changed + b"no permission to execute the command or subcommand"),
        Error(changed + b"no permission to touch the specified keys"),
        Error(changed + b"no permission to access one of the channels used as arguments"),
        1,
    ]
    assert read_log(admin) == [
        (1, "channel", "multi", "c", "u"),
        (1, "key", "multi", "x", "u"),
        (1, "command", "multi", "set", "u"),
    ]


def test_rights_are_checked_again_for_blocked_clients(
    server: LocalServer, admin: LocalClient
) -> None:
    client = User(server, "u", "+@all ~*")
    client.send("BLPOP", "queue", 0)
    assert admin("ACL", "SETUSER", "u", "-blpop") == OK
    assert admin("RPUSH", "queue", "x") == 1
    assert client.read() == Error(b"NOPERM User u has no permissions to run the 'blpop' command")
    assert admin("LLEN", "queue") == 1


def test_subscribers_who_lose_a_channel_are_disconnected(
    server: LocalServer, admin: LocalClient
) -> None:
    closed = []
    rules = "+@all &news.* (+ssubscribe &other)"
    for number, request in enumerate(
        ["SUBSCRIBE news.1", "PSUBSCRIBE news.*", "SSUBSCRIBE other", "PING"]
    ):
        client = User(server, "u", rules)
        assert not isinstance(client(*request.split()), Error)
        client.session.close = lambda number=number: closed.append(number)
    assert admin("ACL", "SETUSER", "u", "-get") == OK
    assert closed == []
    assert admin("ACL", "SETUSER", "u", "resetchannels", "&news.1") == OK
    assert closed == [1]
    assert admin("ACL", "SETUSER", "u", "clearselectors") == OK
    assert closed == [1, 1, 2]


def test_a_deleted_user(server: LocalServer, admin: LocalClient) -> None:
    client = User(server, "u", "+@all")
    closed = []
    client.session.close = lambda: closed.append("u")
    assert admin("CLIENT", "KILL", "USER", "u") == 1
    assert isinstance(admin("CLIENT", "KILL", "USER", "nobody"), Error)
    assert admin("ACL", "DELUSER", "u", "nobody") == 1
    assert closed == ["u", "u"]
    assert admin("ACL", "GETUSER", "u") == NULL_BULK
    assert isinstance(admin("ACL", "DELUSER", "default"), Error)
    # Who deletes itself gets the reply first.
    other = User(server, "u", "+@all")
    assert other("ACL", "DELUSER", "u") == 1
    assert other.session.closing


def test_the_user_that_a_certificate_names(server: LocalServer, admin: LocalClient) -> None:
    assert admin("ACL", "SETUSER", "u", "+acl|whoami") == OK
    client = server.connect()
    for name, state, user in (
        (b"u", "off", b"default"),
        (b"x", "on", b"default"),
        (b"u", "on", b"u"),
    ):
        assert admin("ACL", "SETUSER", "u", state) == OK
        for notify in server.server.tls.on_name:
            notify(client.session, name)
        assert client("ACL", "WHOAMI") == user
    assert isinstance(client("GET", "x"), Error)


def test_log(server: LocalServer, admin: LocalClient) -> None:
    """Equal events within a minute are one entry, which becomes the first again."""
    client = User(server, "u", "+@all -get -set")
    for request in ("GET x", "SET x y", "GET x", "AUTH u2 x", "HELLO 2 AUTH u3 x"):
        client(*request.split())
    assert read_log(admin) == [
        (1, "auth", "toplevel", "HELLO", "u3"),
        (1, "auth", "toplevel", "AUTH", "u2"),
        (2, "command", "toplevel", "get", "u"),
        (1, "command", "toplevel", "set", "u"),
    ]
    server.advance(61)
    client("GET", "x")
    assert read_log(admin)[0] == (1, "command", "toplevel", "get", "u")
    first = admin("ACL", "LOG", 1)
    assert isinstance(first, list)
    (entry,) = first
    assert isinstance(entry, list)
    about = dict(zip(entry[::2], entry[1::2], strict=True))
    assert about[b"entry-id"] == 4
    assert about[b"age-seconds"] == b"0"
    assert about[b"timestamp-created"] == about[b"timestamp-last-updated"]
    client_info = about[b"client-info"]
    assert isinstance(client_info, bytes)
    assert b" user=u " in client_info
    assert admin("CONFIG", "SET", "acllog-max-len", 2) == OK
    client("DEL", "x")
    client("SET", "x", "y")
    assert len(read_log(admin)) == 2
    fields = server.info("stats")
    denied = [fields[f"acl_access_denied_{name}"] for name in ("auth", "cmd", "key", "channel")]
    assert denied == ["2", "5", "1", "0"]
    assert admin("ACL", "LOG", "RESET") == OK
    assert admin("ACL", "LOG") == []


# --- where users are defined ---------------------------------------------------------------------


def test_users_in_the_config_file() -> None:
    line = f"--user u on #{X} ~x* -@all +@read (+set ~y &*)"
    with LocalServer(*line.split(), "--user", "default", "off") as server:
        client = server.connect()
        assert client("AUTH", "u", "x") == OK
        assert client("GET", "x1") == NULL_BULK
        assert client("SET", "y", "1") == OK
        saved = rewrite_text(server.config, b"user u on\nhz 10\nuser gone on\n").decode()
    assert saved.splitlines()[:3] == [
        "user default off sanitize-payload resetchannels -@all",
        "hz 10",
        f"user u on sanitize-payload #{X} ~x* resetchannels -@all +@read (~y &* -@all +set)",
    ]


def test_the_default_users_line_is_not_added_without_need() -> None:
    """Whoever changes `requirepass` in the file does not have to change this line, too."""
    with LocalServer("--requirepass", "x") as server:
        assert "user" not in rewrite_text(server.config, b"").decode().split()
        old = rewrite_text(server.config, b"user default on nopass ~* &* +@all")
        assert old.startswith(b"user default on sanitize-payload #" + X.encode())
        assert server.connect()("ACL", "SETUSER", "default", "-debug") == OK
        assert b"\nuser default on sanitize" in rewrite_text(server.config, b"")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("a on --user a on", "'a': Duplicate user found"),
        ("a on +nosuch", r"'\+nosuch': Unknown command or category name in ACL"),
        ("a on sesame", r"'\(redacted rule 2\)': Syntax error"),
        ("a on <sesame", r"'\(redacted rule 2\)': The password you are trying"),
        ("a >sesame #sesame", r"'\(redacted rule 2\)': The password hash must"),
        ("a (>sesame ~*)", r"'\(redacted\)': Syntax error"),
        ("a (on", r"'\(on': Unmatched parenthesis"),
    ],
)
def test_wrong_users_in_the_config_file(line: str, reason: str) -> None:
    with pytest.raises(ConfigFileError, match="Error in user declaration " + reason) as caught:
        LocalServer("--user", *line.split())
    assert "sesame" not in str(caught.value)


def refuse() -> None:
    raise ConfigError("no")


def test_the_password_of_the_default_user(server: LocalServer, admin: LocalClient) -> None:
    """`requirepass` sets it, but does not follow ACL SETUSER, as in Redis."""
    assert admin("CONFIG", "SET", "requirepass", "x") == OK
    assert admin("ACL", "LIST") == [
        PLAIN.replace(b"nopass sanitize-payload", b"sanitize-payload #" + X.encode())
    ]
    assert admin("ACL", "SETUSER", "default", "nopass") == OK
    assert admin("CONFIG", "GET", "requirepass") == [b"requirepass", b"x"]
    assert admin("CONFIG", "SET", "requirepass", "x") == OK  # the same again
    assert server.connect()("AUTH", "x") == OK
    assert isinstance(server.connect()("AUTH", "y"), Error)
    assert admin("CONFIG", "SET", "requirepass", "") == OK
    assert admin("ACL", "LIST") == [PLAIN]
    # A change that fails leaves the password alone.
    assert admin("ACL", "SETUSER", "default", ">x") == OK
    before = admin("ACL", "LIST")
    assert isinstance(admin("CONFIG", "SET", "requirepass", "", "port", "1", "hz", "x"), Error)
    server.config.on_change("hz", refuse)
    assert isinstance(admin("CONFIG", "SET", "requirepass", "", "hz", "99"), Error)
    assert admin("ACL", "LIST") == before


@pytest.mark.parametrize(
    ("lines", "options", "passwords"),
    [
        ("user default on nopass", "--requirepass new", "new"),
        ("requirepass new\nuser default on nopass", "", "new"),
        ("user default on nopass\nrequirepass new", "", "new"),
        ("requirepass old\nuser default on >old", "--requirepass new", "new"),
        ("user default on >old >new", "--requirepass new", "old new"),
        # CONFIG REWRITE writes these after ACL SETUSER has replaced the password.
        ("requirepass old\nuser default on >new", "", "new"),
        ("user default on >new\nrequirepass old", "", "new"),
        ("requirepass old", "--user default on >new", "new"),
        ("user default off nopass", "--requirepass new", ""),
    ],
)
def test_requirepass_beside_a_default_user(lines: str, options: str, passwords: str) -> None:
    with LocalServer(*options.split(), file=lines.encode()) as server:
        accepted = [word for word in ("old", "new") if server.connect()("AUTH", word) == OK]
        assert accepted == passwords.split()
        assert not server.engine.users.default.is_open


@pytest.mark.parametrize(("rule", "password"), [("nopass", b"option"), (">file", b"file")])
def test_requirepass_beside_an_acl_file(tmp_path: Path, rule: str, password: bytes) -> None:
    path = tmp_path / "users.acl"
    path.write_text(f"user default on {rule} +@all -flushall")
    with LocalServer("--aclfile", str(path), "--requirepass", "option") as server:
        default = server.engine.users.default
        assert [word for word in (b"file", b"option") if default.accepts(word)] == [password]
        assert b"-flushall" in default.describe()


def test_acl_file(tmp_path: Path) -> None:
    path = tmp_path / "users.acl"
    with pytest.raises(CannotStart, match=r"opening file .*: No such file or directory"):
        LocalServer("--aclfile", str(path))
    path.write_text("user a on nopass +@all ~*\n\n  user b on nopass +@all  \n")
    with pytest.raises(CannotStart, match="Remove either"):
        LocalServer("--aclfile", str(path), "--user", "c", "on")
    with LocalServer("--aclfile", str(path), "--requirepass", "secret") as server:
        assert not server.engine.users.default.accepts(b"any")  # the file does not define it
    with LocalServer("--aclfile", str(path)) as server:
        admin, first, second = [server.connect() for _ in range(3)]
        closed = []
        second.session.close = lambda: closed.append("b")
        assert [first("AUTH", "a", ""), second("AUTH", "b", "")] == [OK, OK]
        assert admin("ACL", "USERS") == [b"a", b"b", b"default"]
        assert admin("ACL", "SETUSER", "a", "-@all", "+get") == OK
        assert admin("ACL", "SAVE") == OK
        lines = path.read_bytes().splitlines()
        assert lines == admin("ACL", "LIST")
        # All or nothing.
        path.write_text("user c on\nhello\nuser c off\nuser d bar +nosuch\n")
        name = str(path).encode()
        assert admin("ACL", "LOAD") == Error(
            b"ERR %b:2 should start with user keyword followed by the username. "
            b"WARNING: Duplicate user 'c' found on line 3. %b:4: Syntax error. "
            b"%b:4: Error in applying operation '+nosuch': Unknown command or category name in "
            b"ACL. WARNING: ACL errors detected, no change to the previously active ACL rules was "
            b"performed" % (name, name, name)
        )
        assert admin("ACL", "LIST") == lines
        path.write_text("user a on nopass +set ~*\nuser default on nopass +@all\n")
        assert admin("ACL", "LOAD") == OK
        assert closed == ["b"]
        assert first("SET", "x", "1") == OK
        assert isinstance(admin("GET", "x"), Error)
        path.unlink()
        assert isinstance(admin("ACL", "LOAD"), Error)
        assert admin("ACL", "USERS") == [b"a", b"default"]
        # Users are not in the config file as well.
        assert b"user" not in rewrite_text(server.config, b"user x on\n").split()


def test_without_an_acl_file(admin: LocalClient) -> None:
    for name in ("LOAD", "SAVE"):
        reply = admin("ACL", name)
        assert isinstance(reply, Error)
        assert b"not configured to use an ACL file" in reply.text


def test_informational_subcommands(admin: LocalClient) -> None:
    categories = admin("ACL", "CAT")
    assert isinstance(categories, list)
    assert (len(categories), categories[0]) == (30, b"keyspace")
    assert admin("ACL", "CAT", "array") == []
    assert admin("ACL", "CAT", "TRANSACTION") == [
        b"multi",
        b"discard",
        b"watch",
        b"unwatch",
        b"exec",
    ]
    assert isinstance(admin("ACL", "HELP"), list)
    for bits, digits in (((), 64), ((1,), 1), ((5,), 2), ((4096,), 1024)):
        password = admin("ACL", "GENPASS", *bits)
        assert isinstance(password, bytes)
        assert len(password) == digits
        assert not password.strip(b"0123456789abcdef")
    assert admin("ACL", "WHOAMI") == b"default"
    assert admin("ACL", "DRYRUN", "default", "get", "x") == OK


@pytest.mark.slow
@settings(max_examples=settings().max_examples * 4)
@given(
    patterns=st.lists(st.text("ab:*?", min_size=1, max_size=5).map(str.encode), max_size=6),
    text=st.text("ab:", max_size=6).map(str.encode),
)
def test_pattern_set_matches_if_any_pattern_does(patterns: list[bytes], text: bytes) -> None:
    assert Patterns(patterns).match(text) == any(glob.compile(each)(text) for each in patterns)


def test_rule_change_revokes_earlier_access(server: LocalServer, admin: LocalClient) -> None:
    user = User(server, "ada", "+get +select ~a:* ~b:*")
    for _ in range(3):
        assert user("GET", "a:1") == NULL_BULK
        assert user("GET", "c:1") == Error(b"NOPERM No permissions to access a key")
    log = admin("ACL", "LOG")
    assert isinstance(log, list)
    assert isinstance(log[0], list)
    assert log[0][1] == 3
    assert admin("ACL", "SETUSER", "ada", "resetkeys", "~b:*") == OK
    assert user("GET", "a:1") == Error(b"NOPERM No permissions to access a key")
    assert user("GET", "b:1") == NULL_BULK
    assert admin("ACL", "SETUSER", "ada", "db=0") == OK
    assert user("SELECT", 1) == Error(b"NOPERM No permissions to access database")


def test_sort_reads_other_keys_only_by_a_selector_for_its_database(server: LocalServer) -> None:
    client = User(server, "u", "db=0 ~list +@all (db=1 ~* +@all)")
    assert server.connect()("SET", "secret:1", "x") == OK
    assert client("RPUSH", "list", 1) == 1
    assert (
        b"insufficient ACL permissions" in repr(client("SORT", "list", "GET", "secret:*")).encode()
    )


def test_a_user_without_rights_cannot_fill_the_log(server: LocalServer, admin: LocalClient) -> None:
    client = User(server, "u", "-@all")
    long_name = b"x" * 1_000_000
    before = client.session.memory
    client("HELLO", 2, "SETNAME", long_name)
    assert client.session.memory >= before + len(long_name)
    assert isinstance(client("AUTH", long_name, "wrong"), Error)
    assert 1000 < len(repr(admin("ACL", "LOG"))) < 10_000


@pytest.mark.parametrize(
    ("rules", "is_trusted"), [("&* +@all -@admin", False), ("-@all +slaveof", True)]
)
def test_only_a_user_that_may_fail_over_is_served_as_a_sentinel(
    server: LocalServer, rules: str, is_trusted: bool
) -> None:
    client = User(server, "u", rules)
    client("HELLO", 2, "SETNAME", "sentinel-0123abcd-cmd")
    assert is_sentinel(client.session) == is_trusted


@each_readable_form
def test_an_acl_file_means_the_same_however_it_is_saved(tmp_path: Path, save: Save) -> None:
    path, listings = tmp_path / "users.acl", []
    text = "user shop on >x ~shop:* +get (~log:* +set)\nuser report on >y ~* +@read\n"
    for content in (text.encode(), save(text)):
        path.write_bytes(content)
        with LocalServer("--aclfile", str(path)) as server:
            listings.append(server.connect()("ACL", "LIST"))
            assert server.connect()("AUTH", "report", "y") == OK
    assert listings[0] == listings[1]


@each_utf16_form
def test_an_acl_file_in_utf16_is_refused(tmp_path: Path, save: Save) -> None:
    path = tmp_path / "users.acl"
    path.write_bytes(save("user default on >x ~* +@all\n"))
    with pytest.raises(CannotStart, match=NAMES_ENCODING):
        LocalServer("--aclfile", str(path))


def test_a_user_with_an_empty_name_survives_the_acl_file(tmp_path: Path) -> None:
    path = tmp_path / "users.acl"
    path.touch()
    with LocalServer("--aclfile", str(path)) as server:
        admin = server.connect()
        assert admin("ACL", "SETUSER", "", "on", ">x") == OK
        assert (admin("ACL", "SAVE"), admin("ACL", "LOAD")) == (OK, OK)
        assert admin("ACL", "USERS") == [b"", b"default"]
