"""Suggestion dictionaries: their commands, their ranking and their saved form."""

from __future__ import annotations

import struct
from itertools import chain
from math import exp, sqrt
from random import Random
from typing import Any

import pytest
from rapidfuzz.distance import Levenshtein

from sentrio.node.modules.search.suggestions import dictionary as blocks
from sentrio.node.modules.search.suggestions.completion import Completion, round_to_single
from sentrio.node.modules.search.suggestions.dictionary import Suggestion, SuggestionDictionary
from sentrio.node.rdb.crc64 import crc64
from sentrio.node.rdb.format import encode_length, module_id
from tests.support.clients.wire import OK, Error, Simple
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log


def run(client: LocalClient, line: str) -> Any:
    return client(*line.split())


def test_scores_payloads_and_deletion(client: LocalClient) -> None:
    assert run(client, "FT.SUGADD s Teapot 8 PAYLOAD blue") == 1
    assert run(client, "FT.SUGADD s teapot 2") == 2
    assert run(client, "FT.SUGADD s Teapot 2 INCR") == 2
    assert run(client, "FT.SUGADD s ignored 0") == 2
    assert client("FT.SUGADD", "s", "x" * 256, 1) == 2
    reply = run(client, "FT.SUGGET s TEA WITHSCORES WITHPAYLOADS")
    assert [*reply[:5], repr(reply[5])[:4]] == [b"Teapot", b"5", b"blue", b"teapot", b"1", "Null"]
    assert run(client, "FT.SUGGET s tae FUZZY MAX 1") == [b"Teapot"]
    assert run(client, "FT.SUGADD s tea 0.001") == 3
    assert run(client, "FT.SUGGET s tea TRIM WITHSCORES") == [b"tea", b"2147483648"]
    assert client("TYPE", "s") == Simple(b"trietype0")
    assert client("COPY", "s", "copy") == 1
    deletions = [client("FT.SUGDEL", "s", each) for each in ("te", "tea", "teapot", "Teapot")]
    assert deletions == [0, 1, 1, 1]
    assert [client("EXISTS", "s"), client("FT.SUGLEN", "s"), run(client, "FT.SUGGET s t")] == [
        0,
        0,
        [],
    ]
    assert run(client, "FT.SUGGET copy t") == [b"Teapot", b"teapot", b"tea"]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("FT.SUGADD new a high", "invalid score"),
        ("FT.SUGADD new a 1 PAYLOAD", "Invalid payload"),
        ("FT.SUGADD new a 1 NX", "Unknown argument `NX`"),
        ("FT.SUGADD s a -inf INCR", "not a number"),
        ("FT.SUGADD string a 1", "WRONGTYPE"),
        ("FT.SUGGET s a MAX 0", "MAX: Value is outside"),
        ("FT.SUGGET s a FUZZ", "Unrecognized argument: FUZZ"),
        pytest.param("FT.SUGGET s " + "a" * 100, "Invalid query", id="long"),
    ],
)
def test_errors(client: LocalClient, line: str, error: str) -> None:
    run(client, "FT.SUGADD s a inf")
    run(client, "SET string a")
    assert error in repr(run(client, line))
    assert client("DBSIZE") == 2


def test_a_change_is_logged_as_its_request(server: LocalServer, client: LocalClient) -> None:
    log = follow_log(server)
    lines = ["FT.SUGADD s a 1", "FT.SUGADD s b 2 INCR", "FT.SUGDEL s a"]
    for line in (*lines, "FT.SUGDEL s missing"):
        run(client, line)
    assert read_log(log) == [line.encode().split() for line in lines]


def make_payload(version: int, *fields: float | bytes) -> bytes:
    """Return the DUMP payload of a dictionary with these fields, without the server's codec."""
    data = b"\x07" + encode_length(module_id("trietype0", version))
    for field in fields:
        if isinstance(field, bytes):
            data += b"\x05" + encode_length(len(field)) + field
        elif isinstance(field, int):
            data += b"\x02" + encode_length(field)
        else:
            data += b"\x04" + struct.pack("<d", field)
    data += b"\x00\x0a\x00"
    return data + crc64(data).to_bytes(8, "little")


@pytest.mark.parametrize(("version", "rest"), [(0, ()), (1, (b"\0",)), (2, (b"\0", 0))])
def test_all_versions_load(client: LocalClient, version: int, rest: tuple[bytes | int]) -> None:
    payload = make_payload(version, 2, b"tea\0", 1.5, *rest, b"Cup\0", 2.0, *rest)
    assert client("RESTORE", "s", 0, payload) == OK
    run(client, "FT.SUGADD s tea 1 INCR PAYLOAD hot")
    expected = make_payload(1, 2, b"Cup\0", 2.0, b"\0", b"tea\0", 2.5, b"hot\0")
    assert client("DUMP", "s") == expected


def test_loading_sorts_the_entries_and_drops_repeated_and_empty_ones(
    client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocks, "MAX_BLOCK_ENTRIES", 2)
    texts = [b"b\0", b"\xff\0", b"a\0", b"\0", b"B\0", b"a\0", b"C\0"]
    entries: list[list[float | bytes]] = [
        [text, float(at), b"%d\0" % at] for at, text in enumerate(texts)
    ]
    assert client("RESTORE", "s", 0, make_payload(1, 7, *chain(*entries))) == OK
    kept = [entries[at] for at in (5, 4, 0, 6, 1)]
    assert client("DUMP", "s") == make_payload(1, 5, *chain(*kept))


@pytest.mark.parametrize(
    ("texts", "kept"),
    [
        ("a B b", "a B b"),
        ("a b B", "a B b"),
        ("a a b", "a b"),
        (" a", "a"),
        ("sß ssb", "sß ssb"),
        ("ssb sßa", "sßa ssb"),
        ("a\0z b", "a b"),
        (f"a {'x' * 256} {'é' * 200}", f"a {'é' * 200}"),
    ],
    ids=range(8),
)
def test_loading_checks_entries_that_are_almost_in_order(
    client: LocalClient, texts: str, kept: str
) -> None:
    def encode(line: str) -> bytes:
        fields: list[float | bytes] = []
        for word in line.split(" "):
            fields += word.encode() + b"\0", 1.0, b"\0"
        return make_payload(1, len(fields) // 3, *fields)

    run(client, "CONFIG SET rdbcompression no")
    assert client("RESTORE", "s", 0, encode(texts)) == OK
    assert client("DUMP", "s") == encode(kept)


@pytest.mark.parametrize("scores", [[], [0.1, 0.0, -3e38, float("inf")]])
def test_a_dictionary_is_recreated_by_small_requests(
    server: LocalServer, client: LocalClient, scores: list[float]
) -> None:
    fields: list[float | bytes] = [len(scores)]
    for at, score in enumerate(scores):
        fields += b"\xff%d\0" % at, score, b"INCR" * at + b"\0"
    assert client("RESTORE", "s", 0, make_payload(1, *fields)) == OK
    value = server.keyspace.databases[0].stored(b"s")
    assert value is not None
    for request in server.keyspace.types.of(value).rewrite(b"copy", value):
        assert request[0] == b"FT.SUGADD"
        client(*request)
    assert client("DUMP", "copy") == client("DUMP", "s")


def test_invalid_payloads_are_refused(client: LocalClient) -> None:
    cases: list[tuple[float | bytes, ...]] = [
        (1 << 60,),
        (1, b"a\0", 1, b"\0"),
        (1, b"a\0", float("nan"), b"\0"),
        (0, b"a\0"),
    ]
    for fields in cases:
        assert client("RESTORE", "s", 0, make_payload(1, *fields)) == Error(b"ERR Bad data format")


def scan(scores: dict[str, float], prefix: str, max_edits: int) -> list[tuple[str, float]]:
    """Return all completions of a prefix in lower case, by looking at every entry."""
    found = []
    for text, stored in scores.items():
        heads = [text[:length].lower() for length in range(1, len(text) + 1)]
        edits = min(Levenshtein.distance(prefix, head) for head in heads)
        if not prefix:
            edits = max_edits
        halves = [each.encode("utf-16-le")[: len(text)] for each in (text, prefix)]
        score = 2**31 if len(text) == len(prefix) and halves[0] == halves[1] else stored
        score = round_to_single(score * exp(-2 * edits))
        if edits <= max_edits:
            distance = abs(len(text) - len(prefix.encode()))
            found.append((text, round_to_single(score / sqrt(1 + distance))))
    return sorted(found, key=lambda pair: (-pair[1], pair[0].lower(), pair[0]))


@pytest.mark.slow
def test_random_completions_equal_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocks, "MAX_BLOCK_ENTRIES", 16)
    random, dictionary = Random(1), SuggestionDictionary()
    scores: dict[str, float] = {}
    for step in range(3000):
        text = "".join(random.choices("abBcé", k=random.randint(1, 6)))
        if scores and random.random() < (0.2 if step < 1500 else 0.8):
            dictionary.replace(text := random.choice(list(scores)), None)
            del scores[text]
        else:
            scores[text] = random.choice([1, 1, 2, -3, random.randint(1, 100)])
            dictionary.replace(text, Suggestion(text, scores[text], text.encode()))
        if scores and step % 10 == 0:
            prefix, count = text[: random.randint(0, 4)].lower(), random.choice([1, 5, 500])
            edits = random.randint(0, 1)
            best = Completion(dictionary, prefix, bool(edits), lambda _: None).find_best(count)
            assert [each[:2] for each in best] == scan(scores, prefix, edits)[:count]
            assert all(each.payload == each.text.encode() for each in best)
            assert len(dictionary) == len(scores)
    for text in scores:
        dictionary.replace(text, None)
    assert dictionary.memory == SuggestionDictionary().memory


@pytest.mark.parametrize("max_score", [1, 1000])
def test_a_completion_reads_few_of_the_matching_entries(max_score: int) -> None:
    random = Random(2)
    texts = sorted({f"a{random.getrandbits(random.randint(20, 80)):x}" for _ in range(20_000)})
    scores = [random.randint(1, max_score) for _ in texts]
    dictionary = SuggestionDictionary(texts, scores, [b""] * len(texts))
    costs: list[int] = []
    assert len(Completion(dictionary, "a", False, costs.append).find_best(5)) == 5
    assert len(costs) <= 1 + 2 * 6  # the bounds, and two steps for each block that was read
