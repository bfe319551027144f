"""An edit of a JSON array updates only what has changed in its TAG and TEXT indexes."""

from __future__ import annotations

from random import Random
from typing import Any

import numpy as np
import pytest
from pyroaring import BitMap

from sentrio.node.modules.search.fields.postings import Postings
from sentrio.node.modules.search.fields.tag import TagIndex
from sentrio.node.modules.search.fields.text import TextIndex
from sentrio.node.modules.search.records import RecordReader, encode_records
from sentrio.node.modules.search.schema import parse_schema

DOCS = 4
WORDS = ["run", "runs", "Running", "lamp", "lamps", "Häuser", "the", "a,b", " ", ""]


def make_index(kind: str) -> Any:
    schema = parse_schema([f"ON JSON SCHEMA $.a[*] AS a {kind}".encode().split()])
    field = schema.fields[b"a"]
    return TextIndex(field, schema) if field.type == "TEXT" else TagIndex(field)


def restore(index: TextIndex, kind: str) -> TextIndex:
    restored: TextIndex = make_index(kind)
    list(restored.restore(RecordReader(list(encode_records(index.save()))), BitMap(range(DOCS))))
    return restored


def describe(index: TagIndex | TextIndex) -> list[object]:
    """Return an index's content, without the term IDs, which depend on its history."""
    postings = index.postings
    found: list[object] = [{term: list(postings.find(term)) for term in postings.terms}]
    found += postings.records, postings.memory
    if isinstance(index, TagIndex):
        return [*found, index.memory - index._tags.memory]
    docs, ids = BitMap(range(DOCS)), np.arange(DOCS, dtype=np.uint32)
    found.append({term: index.postings.count(term, docs, ids).tolist() for term in postings.terms})
    words, sizes = index.read_words(list(docs))
    found += [index._vocabulary.terms[word] for word in words.tolist()], sizes.tolist()
    return [*found, index.lengths.take(ids).tolist(), index.word_count, index._vocabulary.memory]


def edit(random: Random, values: list[str]) -> None:
    new = [" ".join(random.choices(WORDS, k=random.randrange(3))) for _ in range(3)]
    del new[random.randint(1, 3) :]
    start = random.randint(0, len(values))
    if random.random() < 0.6:
        values += new
    else:
        values[start : start + random.choice([0, 1, 99])] = random.choice([new, []])


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "kind", ["TAG", "TAG SEPARATOR , CASESENSITIVE INDEXEMPTY", "TEXT", "TEXT NOSTEM INDEXEMPTY"]
)
def test_an_edited_index_equals_a_new_one(kind: str, seed: int) -> None:
    random, index = Random(seed), make_index(kind)
    arrays: list[list[str]] = [[] for _ in range(DOCS)]
    languages = [b"english"] * DOCS

    def put(target: Any, doc: int) -> None:
        if isinstance(target, TextIndex):
            target.language = languages[doc]
        target.put(doc, arrays[doc].copy())

    for _ in range(60):
        if isinstance(index, TextIndex):
            index = restore(index, kind) if random.random() < 0.1 else index
            index.is_batching = random.random() < 0.3
        for doc in random.choices(range(DOCS), k=3):
            edit(random, arrays[doc])
            if random.random() < 0.1:
                languages[doc] = random.choice([b"english", b"german"])
            put(index, doc)
        if isinstance(index, TextIndex):
            list(index.post_batch())
        fresh = make_index(kind)
        for doc in range(DOCS):
            put(fresh, doc)
        assert describe(index) == describe(fresh)


@pytest.mark.interpreted
@pytest.mark.parametrize(("kind", "is_restored"), [("TAG", False), ("TEXT", False), ("TEXT", True)])
def test_an_append_changes_only_its_own_postings(
    kind: str, is_restored: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    index, values = make_index(kind), [f"w{number}" for number in range(100)]
    index.put(0, values)
    if is_restored:
        index = restore(index, kind)
        index.put(0, values)
    added: list[bytes] = []
    add = Postings.add

    def note(self: Postings, term: bytes, doc: int) -> None:
        added.append(term)
        add(self, term, doc)

    monkeypatch.setattr(Postings, "add", note)
    index.put(0, [*values, "one"])
    index.put(0, [*values, "one", "two"])
    assert added == [b"one", b"two"]
