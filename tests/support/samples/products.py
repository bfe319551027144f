"""An index of products, and aggregations whose replies do not depend on the order of documents."""

from __future__ import annotations

import random
import shlex
import struct
from typing import Final, NamedTuple


class Product(NamedTuple):
    n: int  # also the only element of its vector
    price: int
    color: bytes | None
    title: bytes


def _make_product(n: int) -> Product:
    rng = random.Random(n)
    title = b" ".join(rng.choices([b"lamp", b"desk", b"chair", b"shelf"], k=rng.randint(1, 6)))
    return Product(n, rng.randrange(200), rng.choice([b"red", b"green", b"blue", None]), title)


PRODUCTS: Final = [_make_product(n) for n in range(600)]
QUERIES: Final = [
    "FT.AGGREGATE shop * LIMIT 5 3",
    "FT.AGGREGATE shop lamp FILTER @price>50 LIMIT 0 0",
    "FT.AGGREGATE shop * FILTER @n==77 LOAD *",
    "FT.AGGREGATE shop nothing GROUPBY 0 REDUCE COUNT 0",
    "FT.AGGREGATE shop desk APPLY @price%7 AS x SORTBY 4 @color DESC @x @n LIMIT 20 30",
    "FT.AGGREGATE shop lamp|desk ADDSCORES SORTBY 3 @__score DESC @n MAX 15",
    "FT.AGGREGATE shop * SORTBY 1 @n MAX 50 GROUPBY 0 REDUCE TOLIST 1 @price",
    "FT.AGGREGATE shop * GROUPBY 1 @price GROUPBY 0 REDUCE COUNT 0",
    "FT.AGGREGATE shop * APPLY sqrt(-1) AS x GROUPBY 1 @x REDUCE RANDOM_SAMPLE 2 @x 3",
    (
        "FT.AGGREGATE shop * GROUPBY 1 @color REDUCE COUNT 0 REDUCE SUM 1 @n REDUCE AVG 1 @n "
        "REDUCE MIN 1 @n REDUCE MAX 1 @n REDUCE STDDEV 1 @n REDUCE QUANTILE 2 @n 0.9 "
        "REDUCE COUNT_DISTINCT 1 @price REDUCE FIRST_VALUE 4 @title BY @n DESC SORTBY 1 @color"
    ),
    (
        "FT.AGGREGATE shop * APPLY \"split(@title,' ')\" AS word GROUPBY 2 @word @color "
        "REDUCE FIRST_VALUE 3 @word BY @n REDUCE COUNT_DISTINCT 1 @word SORTBY 2 @word @color"
    ),
    "FT.AGGREGATE shop '@n:[7 7]' LOAD * GROUPBY 1 @color REDUCE TOLIST 1 @title",
    "FT.AGGREGATE shop * LOAD * SORTBY 3 @title DESC @n MAX 4",
    "FT.AGGREGATE shop 'lamp=>[KNN 9 @v $v AS d]' FILTER @price>50 DIALECT 2",
    "FT.AGGREGATE shop '*=>[KNN 9 @v $v]' GROUPBY 0 REDUCE SUM 1 @n DIALECT 2",
    "FT.AGGREGATE shop '@v:[VECTOR_RANGE 99 $v]=>{$yield_distance_as:d}' SORTBY 1 @d DIALECT 2",
    "FT.HYBRID shop SEARCH '@n:[4 4]' VSIM @v $v KNN 4 K 7 EF_RUNTIME 20 COMBINE RRF 2 CONSTANT 1",
    (
        "FT.HYBRID shop SEARCH 'lamp @n:[0 30]' YIELD_SCORE_AS t VSIM @v $v RANGE 2 RADIUS 400 "
        "FILTER @color:{red} COMBINE LINEAR 6 ALPHA 1 BETA 2 WINDOW 40 "
        "LOAD 2 @n @__score SORTBY 1 @n"
    ),
]


def to_words(text: str) -> list[bytes]:
    """Split a request like a shell. The parameter ``$v`` is the zero vector."""
    words = [word.encode() for word in shlex.split(text)]
    return [*words, b"PARAMS", b"2", b"v", bytes(4)] if "$v" in text else words


def list_setup() -> list[list[bytes]]:
    """Return the requests that create the index `shop` and its documents."""
    vector = "v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
    schema = f"n NUMERIC price NUMERIC color TAG SORTABLE title TEXT {vector}"
    requests = [to_words(f"FT.CREATE shop SCHEMA {schema}")]
    for n, price, color, title in PRODUCTS:
        words = f"HSET product:{n} n {n} price {price}".encode().split()
        words += [b"title", title, b"v", struct.pack("<f", n)]
        requests.append([*words, b"color", color] if color else words)
    return requests
