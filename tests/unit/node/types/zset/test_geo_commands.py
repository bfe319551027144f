"""Searches that redis-server 7.0 does not know."""

from __future__ import annotations

import pytest

from tests.support.clients.wire import Client, Error
from tests.support.engine.inprocess import LocalServer


@pytest.fixture
def client() -> Client:
    client = LocalServer().connect()
    assert client(
        *("GEOADD", "places", 13.361389, 38.115556, "Palermo"),
        *(15.087269, 37.502669, "Catania", 12.5, 41.9, "Rome"),
    )
    return client


def test_polygons(client: Client) -> None:
    """The replies are those of Valkey 9.1.2."""
    triangle: list[str | int] = ["BYPOLYGON", 3, 10, 35, 20, 35, 15, 45]
    assert client("GEOSEARCH", "places", *triangle, "WITHDIST") == [
        [b"Palermo", b"146654.5486"],
        [b"Catania", b"100518.7949"],
    ]
    square: list[str | int] = ["BYPOLYGON", 4, 10, 35, 20, 35, 20, 45, 10, 45]
    assert client("GEOSEARCH", "places", *square, "WITHDIST", "ASC") == [
        [b"Palermo", b"262838.6297"],
        [b"Rome", b"289424.0357"],
        [b"Catania", b"289835.3308"],
    ]


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ([2, 10, 35, 20, 35], b"ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"),
        (["x", 10, 35, 20, 35], b"ERR invalid number of vertices"),
        ([3, 10, 35, 20, 35, 15, 45, "FROMLONLAT", 15, 37], b"ERR syntax error"),
        ([3, 10, 35, 20, 35, 15, 45, "BYRADIUS", 1, "km"], b"ERR syntax error"),
    ],
)
def test_refused_polygons(client: Client, words: list[str | int], error: bytes) -> None:
    assert client("GEOSEARCH", "places", "BYPOLYGON", *words) == Error(error)


@pytest.mark.parametrize(
    ("score", "name", "distance"),
    [
        ("inf", b"00bh0hbj200", b"16383543.6236"),
        ("-inf", b"00bh0hbj200", b"16383543.6169"),
        ("1e300", b"00bh0hbj200", b"16383543.6236"),
        ("-1e300", b"00bh0hbj200", b"16383543.6169"),
        ("1e19", b"bp05b5048p0", b"4708116.0866"),
    ],
)
def test_out_of_range_scores_decode_as_in_redis(
    client: Client, score: str, name: bytes, distance: bytes
) -> None:
    """Redis reads any bits as a place."""
    client("GEOADD", "places", "13.3", "52.5", "Berlin")
    client("ZADD", "places", score, "far")
    assert client("GEOHASH", "places", "far") == [name]
    assert client("GEODIST", "places", "Berlin", "far") == distance
