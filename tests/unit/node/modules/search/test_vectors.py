"""Vector indexes, compared with brute force."""

from __future__ import annotations

import random
from math import inf, nan
from typing import Any

import numpy as np
import pytest
from pyroaring import BitMap

from sentrio.node.module_api import ReplyError
from sentrio.node.modules.search.vectors import graph, segment
from sentrio.node.modules.search.vectors import index as vector_index
from sentrio.node.modules.search.vectors.index import VectorIndex
from sentrio.node.modules.search.vectors.options import Floats
from tests.unit.node.modules.search.vector_options import ignore_cost, parse

METRICS = ["L2", "IP", "COSINE"]


@pytest.fixture(autouse=True)
def _use_small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment, "MAX_FLAT_ROWS", 40)
    monkeypatch.setattr(graph, "MAX_GRAPH_ROWS", 256)
    monkeypatch.setattr(graph, "ROWS_PER_CANDIDATE", 1)
    monkeypatch.setattr(vector_index, "MIN_GRAPH_SCAN_NS", 1000)


class Model:
    """An index of random vectors, and a plain copy of them."""

    def __init__(self, algorithm: str, metric: str = "L2", kind: str = "FLOAT32") -> None:
        self.options = parse(f"{algorithm} 6 TYPE {kind} DIM 6 DISTANCE_METRIC {metric}")
        self.options.ef_runtime = 40
        self.index = VectorIndex(self.options)
        self.vectors: dict[int, list[Floats]] = {}
        self._random = np.random.default_rng(1)

    def draw(self) -> Floats:
        return self._random.normal(size=6).astype(self.options.dtype)

    def put(self, doc: int, count: int = 1) -> None:
        self.index.remove(doc)
        self.vectors[doc] = [self.draw() for _ in range(count)]
        self.index.add(doc, self.vectors[doc])

    def work(self, steps: int = 10_000) -> None:
        for _ in range(min(steps, self.index.backlog)):
            self.index.work()

    def search(
        self, query: Floats, allowed: BitMap | None = None, **bound: Any
    ) -> dict[int, float]:
        return self.index.search(query.tobytes(), allowed, {}, ignore_cost, **bound)

    def scan(self, query: Floats, allowed: BitMap | None) -> dict[int, float]:
        found = [
            (min(self._measure(query, vector) for vector in vectors), doc)
            for doc, vectors in self.vectors.items()
            if vectors and (allowed is None or doc in allowed)
        ]
        return {doc: distance for distance, doc in sorted(found)}

    def _measure(self, a: Floats, b: Floats) -> float:
        if self.options.metric == b"L2":
            return float((a - b) @ (a - b))
        return float(1 - a @ b / (1 if self.options.metric == b"IP" else (a @ a * (b @ b)) ** 0.5))


@pytest.mark.slow
@pytest.mark.parametrize("metric", METRICS)
@pytest.mark.parametrize(
    ("algorithm", "kind", "max_vectors"),
    [("FLAT", "FLOAT32", 3), ("HNSW", "FLOAT32", 1), ("HNSW", "FLOAT64", 3)],
)
def test_searches_agree_with_brute_force(
    algorithm: str, kind: str, max_vectors: int, metric: str
) -> None:
    model, rng = Model(algorithm, metric, kind), random.Random(2)
    hits = wanted = 0
    for _ in range(40):
        for _ in range(40):
            model.put(rng.randrange(400), rng.randint(0, max_vectors))
        model.work(rng.randrange(150))
        allowed = rng.choice([None, BitMap(rng.sample(range(500), rng.choice([5, 100, 400])))])
        query, count = model.draw(), rng.choice([0, 1, 10, 30, 1 << 60])
        truth = model.scan(query, allowed)
        nearest = model.search(query, allowed, count=count)
        assert len(nearest) == min(count, len(truth))
        radius = 5 if metric == "L2" else 0.3
        for found, expected in (
            (nearest, list(truth)[:count]),
            (model.search(query, allowed, radius=radius), [d for d in truth if truth[d] <= radius]),
        ):
            assert len(found) <= len(expected)
            assert list(found.values()) == sorted(found.values())
            assert found == pytest.approx({doc: truth[doc] for doc in found}, abs=1e-4)
            if len(expected) < len(truth):
                hits += len(found.keys() & expected)
                wanted += len(expected)
    assert hits / wanted >= (1 if algorithm == "FLAT" else 0.98)


@pytest.fixture
def built() -> Model:
    model = Model("HNSW")
    for doc in range(250):
        model.put(doc)
    model.work()
    return model


def test_filter_of_distant_documents_still_returns_k_results(built: Model) -> None:
    query = built.draw()
    distant = BitMap(list(built.scan(query, None))[140:])
    assert len(built.search(query, distant, count=40)) == 40


def test_tombstones_cause_a_rebuild_and_memory_falls_at_once(built: Model) -> None:
    full = built.index.memory
    assert full > 250 * 6 * 4
    assert built.index.backlog == 0
    for doc in range(125):
        built.put(doc, 0)
    assert (built.index.memory, built.index.backlog) == (full // 2, 125)
    built.work()
    assert not built.index.needs_work
    assert set(built.search(built.draw(), count=250)) == set(range(125, 250))


@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize("metric", METRICS)
def test_equal_and_extreme_vectors_are_all_found(metric: str) -> None:
    model = Model("HNSW", metric)
    vectors = [np.full(6, value, np.float32) for value in (0, 1, 1e-44, 3e38, inf, nan)]
    for doc in range(300):
        model.index.add(doc, [vectors[doc % 6]])
    model.work()
    for query in vectors:
        assert [len(model.search(query, count=count)) for count in (70, 300)] == [70, 300]


@pytest.mark.long
@pytest.mark.parametrize("noise", [0, 1e-6])
def test_duplicates_do_not_trap_a_search(noise: float, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(graph, "MAX_GRAPH_ROWS", 4096)
    model = Model("HNSW")
    frequent = model.draw()
    for doc in range(3000):
        vector = model.draw()
        model.index.add(doc, [vector if doc % 3 else frequent + noise * vector])
    model.work()
    assert sum(each.live for each in model.index._graphs) < 2100
    for _ in range(200):
        blob = model.draw().tobytes()
        found, exact = (
            model.index.search(blob, None, attributes, ignore_cost, count=10)
            for attributes in ({}, {"hybrid_policy": b"adhoc_bf"})
        )
        assert min(found.values()) <= max(exact.values())


@pytest.mark.parametrize("length", [1e-200, 1e200])
def test_the_cosine_does_not_depend_on_the_length(length: float) -> None:
    model = Model("FLAT", "COSINE", "FLOAT64")
    vector = model.draw()
    model.index.add(0, [vector * length])
    assert model.search(vector, count=1) == {0: pytest.approx(0)}


def test_an_infinite_vector_has_no_cosine() -> None:
    model = Model("FLAT", "COSINE")
    finite, infinite = np.ones(6, np.float32), np.array([inf, 1, 1, 1, 1, 1], np.float32)
    model.index.add(0, [infinite])
    model.index.add(1, [finite])
    assert model.search(finite, count=2) == {1: pytest.approx(0, abs=1e-6), 0: inf}
    assert model.search(infinite, count=2) == {0: inf, 1: inf}


def test_huge_ef_runtime_costs_less_than_two_scans(built: Model) -> None:
    costs: list[int] = []
    built.index.search(bytes(24), None, {"ef_runtime": b"9" * 18}, costs.append, count=1)
    assert 0 < sum(costs) < 2 * segment.estimate_scan_ns(built.options, 250)


@pytest.mark.parametrize(
    ("kind", "number", "blob", "value"),
    [
        ("FLOAT32", 1.5, "0000c03f", 1.5),
        ("FLOAT64", 0.1, "9a9999999999b93f", 0.1),
        ("FLOAT16", 1.5001, "003e", 1.5),
        ("BFLOAT16", 1.499, "c03f", 1.5),
        ("INT8", -2, "fe", -2),
        ("UINT8", 254, "fe", 254),
    ],
)
def test_element_types(kind: str, number: float, blob: str, value: float) -> None:
    options = parse(f"FLAT 6 TYPE {kind} DIM 1 DISTANCE_METRIC L2")
    assert options.from_blob(bytes.fromhex(blob))[0] == options.from_json([number])[0] == value
    for invalid in ([True], ["1"], [[1]], [1, 2], 1):
        with pytest.raises(ValueError, match="Invalid vector"):
            options.from_json(invalid)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "algorithm: Expected an argument"),
        ("SVS-VAMANA 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2", "Expected: FLOAT16, FLOAT32"),
        ("SVS-VAMANA 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 REDUCE 1", "REDUCE is irrelevant"),
        ("HNSW 2 COMPRESSION LVQ8", "algorithm HNSW: COMPRESSION"),
        ("FLAT 1 DIM", "even number"),
        ("FLAT 4 DIM 1", "Expected 4 parameters"),
        ("FLAT 2 DIM 1", "without specifying TYPE"),
        ("FLAT 2 M 4", "algorithm FLAT: M"),
        ("FLAT 2 DIM 4000000000", "bounds"),
        ("HNSW 2 M 1", "bounds"),
        ("HNSW 2 EF_CONSTRUCTION 4000000000", "bounds"),
    ],
)
def test_invalid_definitions(text: str, error: str) -> None:
    with pytest.raises(ReplyError, match=error):
        parse(text)


def test_vamana_gets_an_equivalent_graph() -> None:
    options = parse(
        "SVS-VAMANA 12 TYPE FLOAT16 DIM 8 DISTANCE_METRIC IP GRAPH_MAX_DEGREE 64 "
        "SEARCH_WINDOW_SIZE 40 COMPRESSION leanvec4x8"
    )
    assert (options.m, options.ef_runtime) == (32, 40)
    assert list(options.describe().values())[4:] == [64, 200, b"LeanVec4x8", 10240, 4]


@pytest.mark.parametrize("attribute", ["ef_runtime 0", "epsilon 1", "hybrid_policy x", "x 1"])
def test_invalid_attributes(attribute: str) -> None:
    name, value = attribute.split()
    with pytest.raises(ReplyError, match="Error parsing vector similarity parameters"):
        Model("HNSW").index.search(bytes(24), None, {name: value.encode()}, ignore_cost, count=1)
