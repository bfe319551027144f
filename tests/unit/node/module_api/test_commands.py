"""What follows from a command's declaration: parsing, replies, keys, documentation and rights."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Literal

import pytest

from sentrio.modules import Arguments, Context, Key, Module, Status
from tests.support.clients.wire import OK, Error
from tests.support.engine.inprocess import LocalClient
from tests.support.samples.modules import EXAMPLES, LIMITER, TALLY, serve

module = Module("demo")
CIRCULAR: list[object] = []
CIRCULAR.append(CIRCULAR)
RESULTS = {
    "all": [None, True, 2**70, 0.5, "é", (1,), {"a": {2}}, Status(b"A\r\nB")],
    "object": object(),
    "circular": CIRCULAR,
}


@module.command("demo.find")
def find(
    ctx: Context,
    key: Key,
    order: Literal["asc", "desc"] = "asc",
    *,
    limit: tuple[int, int] | None = None,
    min_score: float = 0.0,
    exact: bool = False,
) -> str:
    """Finds things."""
    return f"{order} {limit} {min_score} {exact}"


@module.command("demo.many pairs")
def take_pairs(ctx: Context, pairs: list[tuple[Key, int]], label: str) -> str:
    return f"{pairs} {label}"


@module.command("demo.return")
def give(ctx: Context, name: str) -> object:
    return RESULTS[name]


@module.command("demo.read")
@module.command("demo.write", write=True)
def call(ctx: Context, key: Key, args: Arguments) -> str:
    return repr(ctx.call(*args.take_rest()))


@module.command("demo.keyless", write=True)
def call_without_keys(ctx: Context, *words: bytes) -> object:
    return ctx.call(*words or [b"DEMO.KEYLESS"])


BLOB = module.data_type("demo-blob", save=bytes, load=bytes)
module.command("demo.get")(lambda ctx: ctx.get(b"blob", BLOB))
module.command("demo.edit", write=True)(lambda ctx: ctx.edit(b"blob", BLOB, bytes))


@pytest.fixture(scope="module")
def client() -> Iterator[LocalClient]:
    with serve(module) as server:
        client = server.connect()
        client("HSET", "h", "f", "v")
        client("ZADD", "z", 1.5, "m")
        client("RPUSH", "l", "a", "b")
        yield client


@pytest.mark.parametrize(
    ("words", "reply"),
    [
        ("demo.find k", b"asc None 0.0 False"),
        ("demo.find k DESC exact LIMIT 1 2", b"desc (1, 2) 0.0 True"),
        ("demo.find k MINSCORE 1.5", b"asc None 1.5 False"),
        ("demo.many pairs a 1 b 2 x", b"[(b'a', 1), (b'b', 2)] x"),
        ("command getkeys demo.many pairs a 1 b 2 x", [b"a", b"b"]),
        ("demo.read h HGETALL h", b"{b'f': b'v'}"),
        ("demo.read z ZRANGE z 0 -1 WITHSCORES", b"[[b'm', 1.5]]"),
        ("demo.read l LRANGE l 0 -1", b"[b'a', b'b']"),
        ("demo.write k BLPOP k 0", b"None"),
        ("demo.write k PUBLISH news hello", b"0"),
        ("demo.keyless DBSIZE", 3),
    ],
)
def test_requests(client: LocalClient, words: str, reply: object) -> None:
    assert client(*words.split()) == reply


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (b"demo.find", b"wrong number of arguments for 'demo.find'"),
        (b"demo.find k sideways", b"syntax error"),
        (b"demo.find k LIMIT 1", b"syntax error"),
        (b"demo.find k LIMIT 1 x", b"not an integer"),
        (b"demo.find k MINSCORE nan", b"not a valid float"),
        (b"demo.many pairs a 1 b x", b"wrong number of arguments for 'demo.many|pairs'"),
        (b"demo.return \xff", b"not valid UTF-8"),
        pytest.param(b"demo.return object", b"internal error", marks=pytest.mark.provokes_bug),
        pytest.param(b"demo.return circular", b"internal error", marks=pytest.mark.provokes_bug),
        (b"demo.read h GET h", b"WRONGTYPE"),
        (b"demo.read k GET other", b"undeclared key 'other'"),
        (b"demo.read k DEL k", b"write=True"),
        (b"demo.write k FLUSHALL", b"other than the declared ones"),
        (b"demo.read l SORT_RO l GET secret*", b"other than the declared ones"),
        (b"demo.write k MOVE k 1", b"other than the declared ones"),
        (b"demo.write k MULTI", b"cannot call 'multi'"),
        (b"demo.keyless", b"more than 32 levels"),
    ],
)
def test_errors(client: LocalClient, words: bytes, error: bytes) -> None:
    reply = client(*words.split())
    assert isinstance(reply, Error)
    assert error in reply.text


def test_replies(client: LocalClient) -> None:
    other = LocalClient(client.engine, 3)
    other.send("DEMO.RETURN", "all")
    lines = b"".join(other.session.out).decode().replace("\r\n", "|")
    assert lines == f"*8|_|#t|({2**70}|,0.5|$2|é|*1|:1|%1|$1|a|~1|:2|+A  B|"


def test_documentation(client: LocalClient) -> None:
    text = repr(client("COMMAND", "DOCS", "demo.find"))
    for part in ("b'Finds things.'", "b'module', b'demo'", "b'token', b'DESC'", "b'MINSCORE'"):
        assert part in text
    assert isinstance(client("COMMAND", "DOCS"), list)
    names = client("COMMAND", "LIST", "FILTERBY", "MODULE", "demo")
    assert isinstance(names, list)
    assert names[:3] == [b"demo.find", b"demo.many", b"demo.many|pairs"]


def test_rights(client: LocalClient) -> None:
    client("ACL", "SETUSER", "ada", "on", "nopass", "%R~h", "+@demo", "+hlen")
    user = LocalClient(client.engine)
    assert user("AUTH", "ada", "") == OK
    assert user("DEMO.READ", "h", "HGET", "h", "f") == b"b'v'"
    assert user("DEMO.KEYLESS", "HLEN", "h") == 1
    for words in ("DEMO.WRITE h DEL h", "DEMO.READ z ZCARD z", "DEMO.KEYLESS HLEN z"):
        assert "NOPERM" in repr(user(*words.split()))


def test_undeclared_reads_are_checked_and_tracked() -> None:
    with serve(module) as server:
        admin, writer, caching = server.connect(), server.connect(), server.connect(3)
        admin("ACL", "SETUSER", "writer", "on", "nopass", "%W~*", "+@all")
        writer("AUTH", "writer", "")
        assert "NOPERM" in repr(writer("DEMO.EDIT"))
        caching("CLIENT", "TRACKING", "ON")
        caching("DEMO.GET")
        admin("DEMO.EDIT")
        assert "invalidate" in repr(caching.read())


def without_context(key: Key) -> None: ...
def without_hint(ctx: Context, value: dict[str, int]) -> None: ...
def optional_key(ctx: Context, key: Key = b"") -> None: ...
def required_option(ctx: Context, *, count: int) -> None: ...
def two_lists(ctx: Context, first: list[int], second: list[int]) -> None: ...
async def not_atomic(ctx: Context, key: Key) -> None: ...


@pytest.mark.parametrize(
    ("function", "error"),
    [
        (without_hint, "'value' of the command bad needs the type hint"),
        (without_context, "add `ctx: Context`"),
        (optional_key, "key without a fixed position"),
        (required_option, "a name and a default"),
        (two_lists, "'second' .* follows one of variable length"),
        (not_atomic, "remove `async`"),
    ],
)
def test_invalid_declarations(function: Callable[..., object], error: str) -> None:
    with pytest.raises(TypeError, match=error):
        Module("bad").command("bad")(function)


@pytest.mark.parametrize("command", ["import.sync", "import.async"])
@pytest.mark.parametrize(
    ("package", "requirement"), [("absent", b"absent"), ("faiss", b"'sentrio[search]'")]
)
def test_missing_package_error_suggests_pip_install(
    monkeypatch: pytest.MonkeyPatch, command: str, package: str, requirement: bytes
) -> None:
    importer = Module("importer")

    @importer.command("import.sync")
    def import_package(ctx: Context, name: str) -> None:
        import_module(name)

    @importer.command("import.async")
    async def import_in_coroutine(ctx: Context, name: str) -> None:
        import_module(name)

    monkeypatch.setitem(sys.modules, package, None)
    with serve(importer) as server:
        reply = server.connect()(command, package)
    assert isinstance(reply, Error)
    assert reply.text.startswith(b"REFUSED")
    assert reply.text.endswith(b"-m pip install " + requirement)


@pytest.mark.parametrize("path", [LIMITER, TALLY])
def test_the_guide_shows_the_examples(path: str) -> None:
    code = Path(path).read_text()
    assert code in (EXAMPLES / "../../docs/how-to/modules.md").read_text()
