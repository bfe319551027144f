"""A refusal that a single Redis would not have made has a first word that clients raise."""

from __future__ import annotations

import ast
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.protocol import refusals
from sentrio.testing import Cluster, RouterProcess, scale_timeout
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.support.clients.wire import OK, Client, Error, Reply
from tests.support.deployments.clusters import make_managed_cluster

ROOT: Final = Path(__file__).parents[2]
CATALOGUE: Final = ROOT / "node/protocol/refusals.py"
WORDS: Final = (refusals.REFUSED, refusals.UNCONFIRMED, refusals.NOREPLY)
# phpredis returns `false` for errors that begin like this.
HIDDEN: Final = re.compile(
    rb"-?(?:ERR|NOSCRIPT|NOQUORUM|NOGOODSLAVE|WRONGTYPE|BUSYGROUP|NOGROUP) (.+)"
)
COMPARED_BYTES: Final = 30

# The beginnings of our own texts that rightly have such a word.
EXCEPTIONS: Final = (
    # Redis refuses the same requests, with a text that it assembles or that a later version has.
    b"MODULE command not allowed",
    b"DEBUG command not allowed",
    b"IDMP-MAXSIZE must be",
    b"MAXCOUNT must be",
    b"must be exactly 16 hexadecimal",
    # A module's code or its argument is wrong, also on a single server.
    b"'%b' uses the undeclared key",
    b"'%b' attempted to write",
    b"'%b' cannot call '%b'",
    b"Commands of modules call each other",
    b"value is not valid UTF-8",
    # Only other servers and the operator's tools send these requests.
    b"The metadata of modules are malformed",
    b"The request for a module is malformed",
    b"The transaction's request is malformed",
    b"REPLCONF ",
    b"SYNCSETUP ",
    b"This connection is ",
    b"Invalid stream ID. Use the reply to OPEN",
    b"This node has sync-sentinels, and",
    b"The node that creates a cluster",
    b"Invalid ID. Use those of CLUSTER MYID",
    b"Shard %b must be listed once",
    b"the slot ",
    b"The source node has agreed",
    b"Moving the slot's keys of other databases failed",
)


def list_texts() -> Iterator[tuple[Path, bytes]]:
    """Yield the string constants of nodes and routers. No real server here has modules."""
    for folder in ("node", "cluster"):
        for path in sorted((ROOT / folder).rglob("*.py")):
            if not {ROOT / "node/modules", ROOT / "cluster/operator"} & set(path.parents):
                for node in ast.walk(ast.parse(path.read_text())):
                    if isinstance(node, ast.Constant) and isinstance(node.value, bytes | str):
                        text = node.value
                        yield (
                            path,
                            text if isinstance(text, bytes) else text.encode(errors="replace"),
                        )


@pytest.fixture(scope="module")
def texts() -> list[tuple[Path, bytes]]:
    return list(list_texts())


def test_every_error_that_phpredis_hides_is_one_of_a_real_server(
    texts: list[tuple[Path, bytes]],
) -> None:
    """If this fails for a new error, define it in `node/protocol/refusals.py` instead."""
    commands = (require_oracle(), require_newest(), require_valkey())
    programs = [Path(shutil.which(command[0]) or command[0]).read_bytes() for command in commands]
    own: dict[bytes, Path] = {}
    for path, text in texts:
        if found := HIDDEN.match(text):
            fragment = max(re.split(rb"%\w|\r", found[1]), key=len)[:COMPARED_BYTES].strip()
            if not any(fragment in program for program in programs):
                own[found[1]] = path
    assert {text: path for text, path in own.items() if not text.startswith(EXCEPTIONS)} == {}
    assert [each for each in EXCEPTIONS if not any(text.startswith(each) for text in own)] == []


def test_refusals_are_defined_in_one_place(texts: list[tuple[Path, bytes]]) -> None:
    found = {path for path, text in texts if text.lstrip(b"-").startswith(WORDS)}
    assert found == {CATALOGUE}
    constants = [text for name, text in vars(refusals).items() if name.isupper()]
    assert [text for text in constants if not text.startswith(WORDS)] == []


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    directives = "--client-output-buffer-limit", "normal 4mb 0 0"
    with make_managed_cluster(2, *directives) as formed:
        yield formed.form(2)


@pytest.fixture(scope="module")
def router(cluster: Cluster) -> Iterator[RouterProcess]:
    with RouterProcess(cluster.nodes) as running:
        running.call("SET", "a", "x" * 2_000_000)
        yield running


# Requests that a single Redis executes. The keys a and b are in different shards.
REFUSED: Final = [
    ["SWAPDB", "0", "1"],
    ["SELECT", "1"],
    ["MOVE", "a", "1"],
    ["COPY", "a", "{a}2", "DB", "1"],
    ["EVAL", "return redis.call('MOVE', KEYS[1], 1)", "1", "{a}"],
    ["EVAL", "return redis.call('SWAPDB', 0, 1)", "0"],
    ["FT.CONFIG", "SET", "MINPREFIX", "1"],
]


def get_word(reply: Reply) -> bytes:
    assert isinstance(reply, Error), reply
    return reply.text.split()[0]


@pytest.mark.parametrize("words", REFUSED, ids=lambda words: " ".join(words)[:60])
def test_router_refuses_a_request_alone_and_in_a_transaction(
    router: RouterProcess, words: list[str]
) -> None:
    with Client(router) as client:
        assert get_word(client(*words)) == b"REFUSED"
        assert client("MULTI") == OK
        client(*words)
        reply = client("EXEC")
        assert get_word(reply[0] if isinstance(reply, list) else reply) in (
            b"REFUSED",
            b"EXECABORT",
        )
        assert client("EXISTS", "b") == 0


def test_a_transaction_whose_reply_is_too_large_is_not_reported_as_discarded(
    router: RouterProcess,
) -> None:
    requests = ["MULTI", "INCR {a}count", *["GET a"] * 70, "EXEC"]  # beyond a link's limit
    with Client(router) as client:
        assert get_word([client(*text.split()) for text in requests][-1]) == b"NOREPLY"
        assert client("GET", "{a}count") == b"1"


PHP: Final = """
$raised = [];
foreach (json_decode($argv[2]) as $words) {
    $redis = new Redis();
    $redis->connect('127.0.0.1', (int) $argv[1]);
    try {
        if ($words[0] == 'EVAL') {
            $redis->eval($words[1], array_slice($words, 3), (int) $words[2]);
        } else {
            $redis->rawCommand(...$words);
        }
        $raised[] = false;
    } catch (RedisException $error) {
        $raised[] = true;
    }
}
echo json_encode($raised);
"""


def test_phpredis_raises_refusals_but_not_the_errors_of_redis(router: RouterProcess) -> None:
    php = shutil.which("php")
    if (
        php is None
        or subprocess.run([php, "--ri", "redis"], capture_output=True, check=False).returncode
    ):
        pytest.skip("needs phpredis (Debian: apt install php-cli php-redis)")
    requests = [["INCR", "a"], *REFUSED]
    command = [php, "-r", PHP, str(router.port), json.dumps(requests)]
    output = subprocess.check_output(command, timeout=scale_timeout(20))
    assert json.loads(output) == [False] + [True] * len(REFUSED)
