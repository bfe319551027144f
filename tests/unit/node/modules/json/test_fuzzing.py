"""Random texts, paths, payloads and commands get a clear reply, and lose nothing."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from sentrio.node.modules.json.registration import LARGE_OVERHEAD_BYTES, SMALL_OVERHEAD_BYTES
from sentrio.node.modules.json.scanner import compact
from sentrio.node.modules.json.text import parse, serialize
from tests.differential.grammar import Step, steps
from tests.support.clients.wire import OK, Argument, Error, Reply
from tests.support.engine.inprocess import LocalClient, LocalServer
from tests.unit.node.modules.json.payloads import make_payload
from tests.workload.documents import COMMANDS, LARGE, SMALL

TEXT_TOKENS: Final = [
    *b'{ } [ ] , : " \\ \\" \\u 0 9 - . e true nul "a":1, \xff \0'.split(),
    b" ",
    b"",
]
PATH_TOKENS: Final = [*b"$ @ . .. * [ ] ( ) ? : , - 0 a ' \\ == =~ && \xff".split(), b"\r\n", b""]
PATHS: Final = [b"$..a[0,-1]", b"$.a[1:3:2]", b"o['n','s']", b"$..[?(@.n>=$.n&&(@.s=~'x*'||@.b))]"]
CBOR: Final = bytes.fromhex("a2 6161 83 f6 3903e7 f93c00 6162 d855 44 cdcc8c3f")


def mutate(
    originals: st.SearchStrategy[bytes], tokens: Sequence[bytes]
) -> st.SearchStrategy[list[bytes]]:
    """Generate a value, and its variants with each token inserted or substituted at one place."""

    def vary(text: bytes, position: int) -> list[bytes]:
        at = position % len(text)
        return [text, *(text[:at] + token + text[at + cut :] for token in tokens for cut in (0, 1))]

    return st.builds(vary, originals, st.integers(0, 1000))


decimals = st.builds(lambda n, places: n / 10**places, st.integers(-999, 999), st.integers(0, 8))
numbers = (
    decimals | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False, allow_infinity=False)
)
strings = st.text('a "\\\n\x01é😀', max_size=3)
trees = st.recursive(
    st.none() | st.booleans() | numbers | strings,
    lambda children: st.lists(children) | st.dictionaries(strings, children),
    max_leaves=8,
)
texts = st.builds(json.dumps, trees, ensure_ascii=st.booleans()).map(str.encode)


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalClient]:
    with LocalServer("--enable-debug-command", "yes") as server:
        yield server.connect()


def attempt(client: LocalClient, *words: Argument) -> Reply:
    """Send a request, and check that an error is deliberate and has changed nothing."""
    before = client("DEBUG", "DIGEST")
    reply = client(*words)
    assert not client.has_input()
    if isinstance(reply, Error):
        assert b"internal error" not in reply.text.lower()
        assert client("DEBUG", "DIGEST") == before
    return reply


@pytest.mark.slow
@given(mutate(texts, TEXT_TOKENS))
@example([b'{"a":1,"b":{},"a":2}', b"-0", b"-0.0", b"0.000001", b"0.00001", b"1.10", b"9" * 20])
@example([b"0.10000000000000001", b'["\\\\", " "]', b'"\xed\xa0\x80"', b"", b"1 2", b'"\\'])
@example([rb'{"a":1,"\u0061":2}', rb'{"\/":1,"/":2}', rb'"\u0022"', rb'"\u005C"', rb'"\u000a"'])
@example([rb'"\ud83d"', rb'"\ud83d\u0041"', rb'"\ude00\ude00"', rb'"\u00g0"', rb'"\ud83d\u'])
def test_the_scanner_agrees_with_the_parser(variants: list[bytes]) -> None:
    for text in variants:
        result = compact(text)
        assert result is None or result == serialize(parse(text))


@pytest.mark.parametrize("character", "\x7f\x80\u07ff\u0800\ud7ff\ue000\uffff\U00010000\U0010ffff")
def test_the_scanner_decodes_escapes(character: str) -> None:
    text = json.dumps({"a": [f"x{character}/", 1], "b": character * 9}).replace("/", r"\/").encode()
    assert compact(text) == serialize(parse(text))


def test_scanner_checks_every_ascii_byte_at_every_offset() -> None:
    for byte, place in product(range(128), range(10)):
        text = '"{}é{}#]"'.format("x" * place, chr(byte)).encode()
        assert compact(text) == (None if byte < 32 or byte in b'"\\' else text)


@given(trees)
def test_order_and_types_are_kept(shared: LocalClient, tree: object) -> None:
    assert shared("JSON.SET", "k", "$", json.dumps(tree, indent=1)) == OK
    text = shared("JSON.GET", "k")
    assert isinstance(text, bytes)
    assert repr(json.loads(text)) == repr(tree)


@pytest.mark.slow
@given(mutate(texts, TEXT_TOKENS))
def test_malformed_texts(shared: LocalClient, variants: list[bytes]) -> None:
    for text in variants:
        is_stored = attempt(shared, "JSON.SET", "k", "$", text) == OK
        assert (
            attempt(shared, "RESTORE", "k", 0, make_payload(text), "REPLACE") == OK
        ) == is_stored
        if is_stored:
            json.loads(text)


@given(mutate(st.just(CBOR), [bytes([byte]) for byte in range(0, 256, 9)]))
def test_malformed_cbor(shared: LocalClient, variants: list[bytes]) -> None:
    for data in variants:
        if attempt(shared, "RESTORE", "k", 0, make_payload(data, 4), "REPLACE") == OK:
            assert isinstance(shared("JSON.GET", "k", "$..*"), bytes)


@given(
    mutate(st.sampled_from(PATHS), PATH_TOKENS),
    st.sampled_from(["GET", "DEL", "CLEAR", "ARRPOP", "SET 1", "MERGE {}", "NUMINCRBY 1"]),
)
def test_malformed_paths(shared: LocalClient, paths: list[bytes], form: str) -> None:
    command, *rest = form.split()
    for path in paths:
        shared("JSON.SET", "k", "$", SMALL)
        attempt(shared, f"JSON.{command}", "k", path, *rest)


@given(steps(COMMANDS))
def test_hot_documents_behave_like_cold_ones(shared: LocalClient, requests: list[Step]) -> None:
    hot, cold = shared, LocalClient(shared.engine)
    cold("SELECT", 1)
    cold("FLUSHALL")
    for client in (hot, cold):
        client("JSON.MSET", "j1", "$", LARGE, "j2", "$", LARGE)
    for request in requests:
        assert attempt(hot, *request.argv) == cold(*request.argv)
        for key in ("j1", "j2"):
            text = cold("JSON.GET", key)
            assert hot("JSON.GET", key) == text
            if isinstance(text, bytes):
                hot("JSON.TYPE", key)
                cold("JSON.SET", key, "$", text)
                sizes = (len(text) + SMALL_OVERHEAD_BYTES, len(text) + LARGE_OVERHEAD_BYTES)
                assert hot("JSON.DEBUG", "MEMORY", key) in sizes
    cold("FLUSHALL")
    cold.close()
