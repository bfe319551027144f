"""Random queries equal a scan of the keys, whatever has happened to them."""

from __future__ import annotations

import json
from collections.abc import Callable
from math import inf, log
from pathlib import Path
from random import Random
from typing import Any

import pytest

from sentrio.node.modules.search.aggregation import steps
from sentrio.node.modules.search.columnar import ordering
from sentrio.node.modules.search.fields import numeric, sortable
from tests.support.clients.wire import OK, info
from tests.support.engine.inprocess import LocalServer
from tests.support.samples.modules import finish_tasks
from tests.unit.node.modules.search.naive_aggregation import is_same, make_aggregation, sort_rows

Document = dict[str, Any]
Condition = tuple[str, Callable[[Document], bool]]

STEMS = {"run": "run", "runs": "run", "running": "run", "cat": "cat", "cats": "cat", "sun": "sun"}
WORDS = list(STEMS)
TAGS = ["red", "rose", "blue"]


def list_words(document: Document) -> list[str]:
    return str(document.get("t", "")).split()


def make_condition(random: Random, depth: int) -> Condition:
    if depth:
        a, first = make_condition(random, depth - 1)
        b, second = make_condition(random, random.randrange(depth))
        combinations: list[Condition] = [
            (f"(({a}) ({b}))", lambda d: first(d) and second(d)),
            (f"(({a})|({b}))", lambda d: first(d) or second(d)),
            (f"(({a}) ~({b}))", first),
            (f"(-({a}))", lambda d: not first(d)),
        ]
        return random.choice(combinations)
    (word, other), tag = random.choices(WORDS, k=2), random.choice(TAGS)
    low, high = sorted(random.choices([-inf, inf, *range(-9, 10)], k=2))
    leaves: list[Condition] = [
        (word, lambda d: STEMS[word] in map(STEMS.get, list_words(d))),
        (f'"{word} {other}"', lambda d: f" {word} {other} " in f" {d.get('t')} "),
        (f"@t:{word}*", lambda d: any(each.startswith(word) for each in list_words(d))),
        (f"*{word[1:]}", lambda d: any(each.endswith(word[1:]) for each in list_words(d))),
        (f"@g:{{{tag}}}", lambda d: tag in d.get("g", "")),
        (f"@n:[{low} {high}]", lambda d: low <= float(d.get("n", "nan")) <= high),
        (f"@n:[({low} ({high}]", lambda d: low < float(d.get("n", "nan")) < high),
    ]
    return random.choice(leaves)


class Experiment:
    """A server with one index, of hashes or of JSON documents."""

    def __init__(self, server: LocalServer, is_json: bool, seed: int) -> None:
        self.server = server
        self.client: Any = server.connect()
        self.is_json = is_json
        self.random = Random(seed)
        self.create_index()

    def create_index(self) -> None:
        kind, root = ("JSON", "$.") if self.is_json else ("HASH", "")
        fields = [f"{root}t AS t TEXT", f"{root}g AS g TAG SEPARATOR ,", f"{root}n AS n NUMERIC"]
        fields = [field + self.random.choice(["", " SORTABLE"]) for field in fields]
        first, *others = self.random.sample(fields, len(fields))
        assert self.client(*f"FT.CREATE i ON {kind} PREFIX 1 k SCHEMA {first}".split()) == OK
        for field in others:
            if self.random.random() < 0.5:
                finish_tasks(self.server)
            assert self.client(*f"FT.ALTER i SCHEMA ADD {field}".split()) == OK

    def pick_key(self) -> str:
        return f"{self.random.choice('kkkx')}{self.random.randrange(30)}"

    def write(self) -> None:
        random = self.random
        values = {
            "t": " ".join(random.choices(WORDS, k=random.randrange(12))),
            "g": ",".join(random.choices(TAGS, k=random.randrange(3))),
            "n": random.choice([0, random.randint(-9, 9), random.uniform(-9, 9)]),
        }
        pairs = random.sample(list(values.items()), random.randint(1, 3))
        if self.is_json:
            self.client("JSON.SET", self.pick_key(), "$", json.dumps(dict(pairs)))
        else:
            self.client("HSET", self.pick_key(), *(str(part) for pair in pairs for part in pair))

    def disturb(self) -> None:
        random, key, other = self.random, self.pick_key(), self.pick_key()
        field, ms = random.choice("tgn"), random.randint(1, 30)
        lines = [f"DEL {key}", f"RENAME {key} {other}", f"COPY {key} {other} REPLACE"]
        lines += [f"PEXPIRE {key} {ms}", f"PERSIST {key}", f"SET {key} x PX {ms}", f"MOVE {key} 1"]
        lines += [f"HPEXPIRE {key} {ms} FIELDS 1 {field}", f"HDEL {key} {field}"]
        lines += [f"JSON.DEL {key} $.{field}", f"JSON.NUMINCRBY {key} $.n 1"]
        self.client(*random.choice(lines).split())
        self.server.clock.sleep(0.001)  # keys expire, but nothing deletes them
        self.server.engine.refresh()
        match random.randrange(150):
            case 0:
                self.client("FLUSHALL")
                self.create_index()
            case 1:
                assert self.client("DEBUG", "RELOAD") == OK
            case 2:
                self.client("SWAPDB", 0, 1)
            case 3:
                self.evict()
            case 4 | 5 | 6:
                assert self.client("FT.DROPINDEX", "i") == OK
                self.create_index()
            case draw if draw < 15:
                finish_tasks(self.server)

    def evict(self) -> None:
        fields = info(self.client, "memory")
        used = int(fields["used_memory"]) - int(fields["mem_not_counted_for_evict"])
        self.client("CONFIG", "SET", "maxmemory", max(1, used - 2000))
        self.write()
        self.client("CONFIG", "SET", "maxmemory", 0)

    def scan(self) -> dict[bytes, Document]:
        documents = {}
        for key in self.client("KEYS", "k*"):
            reply = self.client("JSON.GET" if self.is_json else "HGETALL", key)
            if isinstance(reply, bytes):
                documents[key] = json.loads(reply)
            elif isinstance(reply, list) and reply:
                words = [word.decode() for word in reply]
                documents[key] = dict(zip(words[::2], words[1::2], strict=True))
        return documents

    def search(self, query: str, options: str) -> Any:
        options += f" NOCONTENT DIALECT {self.random.randint(1, 2)}"
        return self.client("FT.SEARCH", "i", query, "LIMIT", 0, 99, *options.split())

    def aggregate(self, query: str, words: list[str]) -> Any:
        return self.client("FT.AGGREGATE", "i", query, *words, "DIALECT", 2)

    def check(self) -> None:
        # The queries come first, because reading the keys deletes the expired ones.
        query, holds = make_condition(self.random, self.random.randrange(4))
        total, *keys = self.search(query, "")
        _, *best = self.search(query, "LIMIT 1 3")
        _, *least = self.search(query, "SORTBY n LIMIT 0 5")
        _, *scored = self.search("sun", "WITHSCORES")
        name, order = self.random.choice("tg"), self.random.choice(["ASC", "DESC"])
        _, *first = self.search(query, f"SORTBY {name} {order} LIMIT 0 2")
        _, *listed = self.aggregate(query, ["LOAD", "1", "@__key"])
        aggregations = [make_aggregation(self.random) for _ in range(2)]
        results = [self.aggregate(query, words)[1:] for words, _ in aggregations]
        documents = self.scan()
        numbers = {key: float(each.get("n", inf)) for key, each in documents.items() if holds(each)}
        assert (total, sorted(keys), best) == (len(numbers), sorted(numbers), keys[1:4]), query
        assert [numbers[key] for key in least] == sorted(numbers.values())[:5]
        scores = dict(zip(scored[::2], map(float, scored[1::2]), strict=True))
        assert scores == pytest.approx(compute_bm25(documents, "sun"))
        assert sorted(key for _, key in listed) == sorted(keys)
        rows = [to_row(documents[key]) for _, key in listed]
        expected = [row.get(name) for row in sort_rows(rows, name, order == "DESC")]
        assert [documents[key].get(name) for key in first] == expected[:2]
        for result, (words, run) in zip(results, aggregations, strict=True):
            assert is_same(result, run(rows)), (words, result, run(rows))


def to_row(document: Document) -> Document:
    return {name: float(value) if name == "n" else value for name, value in document.items()}


def compute_bm25(documents: dict[bytes, Document], word: str) -> dict[bytes, float]:
    texts = {key: list_words(document) for key, document in documents.items()}
    counts = {key: words.count(word) for key, words in texts.items() if word in words}
    idf = log(1 + (len(texts) - len(counts) + 0.5) / (len(counts) + 0.5))
    average = sum(map(len, texts.values())) / max(1, len(texts))
    return {
        key: idf * count * 2.2 / (count + 1.2 * (0.25 + 0.75 * len(texts[key]) / average))
        for key, count in counts.items()
    }


@pytest.mark.long_except("200-False")
@pytest.mark.slow
@pytest.mark.parametrize("is_json", [False, True])
@pytest.mark.parametrize("rounds", [200, 4000])
def test_queries_equal_a_scan(
    is_json: bool, rounds: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {"MIN_SPLIT_DOCS": 2, "FEW_DOCS": 2, "MAX_BINS": 8}.items():
        monkeypatch.setattr(numeric, name, value)
    monkeypatch.setattr(sortable, "MAX_COPIED_BYTES", 20)
    monkeypatch.setattr(sortable, "MAX_SHARED_STRINGS", 4)
    monkeypatch.setattr(ordering, "MIN_STRINGS_PER_ROW", 1)
    monkeypatch.setattr(steps, "MAX_EVALUATED_ROWS", 5)
    monkeypatch.chdir(tmp_path)
    config = b"enable-debug-command yes\nmaxmemory-policy allkeys-random\nslow-read-threshold -1"
    with LocalServer(file=config) as server:
        experiment = Experiment(server, is_json, seed=rounds)
        for _ in range(rounds):
            for _ in range(4):
                experiment.write()
                experiment.disturb()
            experiment.check()
        assert server.engine.statistics.unexpected == 0
        assert int(server.info()["evicted_keys"]) > 0
