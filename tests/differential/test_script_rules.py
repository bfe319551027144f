"""The checks around a script, against Redis 8.8: on a node, and through a router.

The scripts declare keys of two shards, so with several shards the router runs them itself.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import pytest

from sentrio.testing import ServerProcess, wait_until
from tests.conftest import require_newest
from tests.support.clients.wire import OK, Argument, Client, Error, Reply
from tests.support.deployments.clusters import make_managed_cluster
from tests.support.deployments.servers import node_command

Request = Sequence[Argument]

KEYS: Final = (2, "a", "b")
DATA: Final = ("MSET a 1 b 2 c 3", "RPUSH {a}list 1 2", "SADD {a}set 1", "SADD {b}set 2")
USER: Final = "ACL SETUSER user reset on >secret ~a ~b &news +@all -incr -swapdb -slowlog"
# Directives that make a server refuse writes. The value 0 turns them off.
REFUSING: Final = ("maxmemory", "min-replicas-to-write")
WRITES: Final = (
    *("SET c 4", "MSET a 5 b 6", "MSET {a}1 1 {a}2 2", "DEL a b", "COPY a {b}new"),
    *("SUNIONSTORE c {a}set {b}set", "LMOVE {a}list {b}list LEFT LEFT", "RENAME a {b}new"),
    *("MSETNX a 5 b 6", "LMOVE {a}none {b}list LEFT LEFT"),  # these change nothing
)


@pytest.fixture(scope="module")
def real() -> Iterator[ServerProcess]:
    with ServerProcess(require_newest(), "--save", "", name="newest") as server:
        yield server


@pytest.fixture(scope="module", params=[0, 1, 2], ids=["node", "one-shard", "two-shards"])
def ours(request: pytest.FixtureRequest) -> Iterator[ServerProcess]:
    if request.param:
        with make_managed_cluster(request.param) as cluster:
            yield cluster.form(request.param).router
    else:
        with ServerProcess(node_command(), "--save", "") as server:
            yield server


@contextmanager
def connect(server: ServerProcess, directive: str = "") -> Iterator[Client]:
    """Provide a client of a server that has only DATA, with a directive set to 1."""
    with Client(server) as client:
        for line in ("FLUSHALL", *DATA):
            assert not isinstance(client(*line.split()), Error)
        if directive:
            assert client("CONFIG", "SET", directive, 1) == OK
        try:
            yield client
        finally:
            if directive:
                assert client("CONFIG", "SET", directive, 0) == OK


def write_call(line: str, function: str = "pcall") -> str:
    return f"redis.{function}({', '.join(map(repr, line.split()))})"


def execute(client: Client, *requests: Request) -> Reply:
    """Return the reply to a transaction, or why it was discarded. A router says that at EXEC."""
    replies = [client(*request) for request in [("MULTI",), *requests, ("EXEC",)]]
    last = replies[-1]
    if isinstance(last, Error) and last.text.startswith(b"EXECABORT"):
        first = next(reply for reply in replies if isinstance(reply, Error))
        return re.sub(rb"^EXECABORT .* because of: ", b"", first.text)
    return last


@pytest.mark.parametrize("directive", REFUSING)
@pytest.mark.parametrize("flags", ["", "no-writes", "allow-oom", "allow-stale"])
def test_script_flags_apply_as_in_redis_alone_and_in_transactions(
    ours: ServerProcess, real: ServerProcess, directive: str, flags: str
) -> None:
    body = "return redis.pcall('SET', 'c', 4)"
    text = f"#!lua flags={flags}\n{body}"
    library = (
        "#!lua name=library\nredis.register_function{function_name='f', "
        f"flags={{{flags and repr(flags)}}}, callback=function() {body} end}}"
    )
    digest = hashlib.sha1(text.encode()).hexdigest()
    scripts = [("EVAL", text), ("EVAL_RO", text), ("EVALSHA", digest), ("FCALL", "f")]

    def run(server: ServerProcess) -> list[Reply]:
        server.call("SCRIPT", "LOAD", text)
        server.call("FUNCTION", "LOAD", "REPLACE", library)
        with connect(server, directive) as client:
            alone = [client(*script, *KEYS) for script in scripts]
            queued = [execute(client, ("GET", "b"), (*script, *KEYS)) for script in scripts]
            dropped = [execute(client, ("DEL", "b"), (*script, *KEYS)) for script in scripts]
            return [*alone, *queued, *dropped, client("MGET", "b", "c")]

    assert run(ours) == run(real)


@pytest.mark.parametrize("directive", REFUSING)
@pytest.mark.parametrize("line", WRITES)
def test_a_script_can_catch_a_refused_write(
    ours: ServerProcess, real: ServerProcess, directive: str, line: str
) -> None:
    text = f"return {{{write_call(line)}, redis.pcall('SET', 'c', 7), redis.call('GET', 'a')}}"
    script = "EVAL", text, *KEYS

    def run(server: ServerProcess) -> list[Reply]:
        with connect(server) as client:
            client(*script)  # from which a router learns to predict the replies
        with connect(server, directive) as client:
            return [
                client(*script),
                client("EVAL", write_call(line, "call"), *KEYS),
                execute(client, ("GET", "b"), script),
                execute(client, ("SMOVE", "{a}set", "{b}set", 1), script),
                client("MGET", "a", "b", "c", "{b}new"),
            ]

    assert run(ours) == run(real)


@pytest.mark.parametrize("directive", REFUSING)
def test_a_write_is_refused_even_if_it_would_change_nothing(
    ours: ServerProcess, real: ServerProcess, directive: str
) -> None:
    lines = ["MSETNX a 5 b 6", "MSETEX 2 a 5 b 6 NX", "SMOVE {a}set {b}set 9", "COPY a b"]
    lines += ("LMOVE {a}none {b}list LEFT LEFT", "BRPOPLPUSH {a}none {b}list 0.01")

    def run(server: ServerProcess) -> list[Reply]:
        with connect(server, directive) as client:
            return [client(*line.split()) for line in lines]

    assert run(ours) == run(real)


def test_a_script_cannot_catch_the_refusal_of_an_earlier_command(
    ours: ServerProcess, real: ServerProcess
) -> None:
    move = "LMOVE", "{a}list", "{b}list", "LEFT", "LEFT"

    def run(server: ServerProcess) -> list[Reply]:
        with connect(server, "maxmemory") as client:
            texts = [write_call(line) for line in ("LLEN {b}list", "SET b 4", "MSET a 3 b 4")]
            replies = [execute(client, move, ("EVAL", text, *KEYS)) for text in texts]
            return [*replies, client("LLEN", "{a}list")]

    assert run(ours) == run(real)


@pytest.mark.parametrize("directive", ["", "maxmemory"])
def test_acl_denials_in_scripts_have_the_same_priority_as_in_redis(
    ours: ServerProcess, real: ServerProcess, directive: str
) -> None:
    lines = ["INCR a", "SET c 1", "MSET a 1 c 1", "MSET c 1 a 1", "PUBLISH other 1", "SWAPDB 0 1"]
    lines += ("SLOWLOG LEN", "INCR", "SUBSCRIBE other", "PUBLISH news 1", "SET a 1")
    text = f"return {{{', '.join(map(write_call, lines))}}}"

    def run(server: ServerProcess) -> list[Reply]:
        server.call(*USER.split())
        with connect(server, directive) as client:
            assert client("AUTH", "user", "secret") == OK
            return [client(name, text, *KEYS) for name in ("EVAL_RO", "EVAL")]

    assert run(ours) == run(real)


@pytest.mark.parametrize("name", ["EVAL", "EVAL_RO"])
def test_acl_denial_in_a_script_is_logged_with_context_lua(ours: ServerProcess, name: str) -> None:
    ours.call(*USER.split())
    with connect(ours) as client:
        assert client("ACL", "LOG", "RESET") == client("AUTH", "user", "secret") == OK
        client(name, write_call("INCR a"), *KEYS)
    (entry,) = ours.call("ACL", "LOG")
    assert entry[entry.index("context") + 1] == "lua"


def test_acl_check_cmd_replies_and_acl_log_match_redis(
    ours: ServerProcess, real: ServerProcess
) -> None:
    lines = ("INCR a", "GET a", "GET c", "DEBUG SLEEP 0", "EVAL invalid 0", "GET", "CONFIG")

    def run(server: ServerProcess) -> list[Reply]:
        server.call(*USER.split())
        with connect(server) as client:
            assert client("ACL", "LOG", "RESET") == client("AUTH", "user", "secret") == OK
            texts = [f"return {write_call(line, 'acl_check_cmd')}" for line in lines]
            return [*(client("EVAL", text, *KEYS) for text in texts), client("ACL", "LOG")]

    assert run(ours) == run(real)


@pytest.mark.parametrize(
    "words",
    [
        ("EVAL", "return redis.call('WAITAOF', 0, 0, 0)", *KEYS),
        ("WAITAOF", 0, 0, 0),
        ("EVAL", "return redis.call('COMMAND', 'INFO', 'get')[1][3]", *KEYS),  # status replies
        ("EVAL", "return redis.pcall('ZUNIONSTORE', 'a', 'no count', 'b')", *KEYS),
        ("EVAL", "return redis.pcall('LMPOP', 0, 'a', 'LEFT')", *KEYS),
        ("EVAL", "invalid", 1),
        ("EVALSHA", "f" * 40, -1),
        ("EVALSHA", "f", -1),
        ("FCALL", "missing", -1),
    ],
)
def test_replies_in_a_transaction(ours: ServerProcess, real: ServerProcess, words: Request) -> None:
    def run(server: ServerProcess) -> Reply:
        with connect(server) as client:
            return execute(client, ("MGET", "a", "b"), words)

    assert run(ours) == run(real)


def test_eval_caches_its_script(ours: ServerProcess) -> None:
    text = b"return 'cached'"
    assert ours.call("EVAL", text, *KEYS) == "cached"
    digest = hashlib.sha1(text).hexdigest()
    wait_until(lambda: ours.call("SCRIPT", "EXISTS", digest) == [1], "the script")
