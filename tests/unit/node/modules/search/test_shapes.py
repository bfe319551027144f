"""GEOSHAPE fields, compared with a scan in the plane and with vector algebra on the sphere."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import numpy as np
import pytest
import shapely
from pyroaring import BitMap

from sentrio.node.modules.search.fields import numeric, shape
from sentrio.node.modules.search.fields.geometry import parse_shape
from sentrio.node.modules.search.fields.shape import ShapeIndex
from sentrio.node.modules.search.query.nodes import RELATIONS
from sentrio.node.modules.search.records import RecordReader, encode_records
from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalClient, LocalServer

SQUARE = "POLYGON((0 0, 0 9, 9 9, 9 0, 0 0))"


@pytest.fixture
def client() -> Iterator[LocalClient]:
    with LocalServer("--slow-read-threshold", "-1") as server:
        client = server.connect()
        schema = "flat GEOSHAPE FLAT INDEXMISSING earth GEOSHAPE"
        assert client("FT.CREATE", "i", "SCHEMA", *schema.split()) == OK
        yield client
        assert server.engine.statistics.unexpected == 0


def ask(client: LocalClient, query: str, text: str, command: str = "FT.SEARCH") -> Any:
    options = ("NOCONTENT", "LIMIT", 0, 1000, "TIMEOUT", 0, "DIALECT", 3)
    return client(command, "i", query, "PARAMS", 2, "s", text, *options)


def find(client: LocalClient, field: str, relation: str, text: str) -> set[str]:
    return {key.decode() for key in ask(client, f"@{field}:[{relation} $s]", text)[1:]}


def draw_shape(random: Random) -> Any:
    """Return a point or a polygon on a small grid, so that many shapes touch."""
    x, y, size = random.randrange(12), random.randrange(12), random.choice([1, 3, 9])
    corners = [(x + random.randint(-size, size), y + random.randint(-size, size)) for _ in range(5)]
    hull = shapely.MultiPoint(corners).convex_hull
    return hull if hull.area and random.random() < 0.7 else shapely.Point(x, y)


@pytest.mark.slow
def test_flat_queries_equal_a_scan(client: LocalClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(numeric, "MIN_SPLIT_DOCS", 4)
    monkeypatch.setattr(numeric, "FEW_DOCS", 4)
    random = Random(1)
    shapes: dict[str, Any] = {}
    for _ in range(60):
        for key in map(str, random.sample(range(200), 10)):
            if random.random() < 0.2:
                client("HDEL", key, "flat")
                shapes.pop(key, None)
            else:
                shapes[key] = draw_shape(random)
                client("HSET", key, "flat", shapes[key].wkt, "other", 1)
        query = draw_shape(random)
        expected = [
            {key for key, each in shapes.items() if each.area and each.contains(query)},
            {key for key, each in shapes.items() if query.area and each.within(query)},
            {key for key, each in shapes.items() if each.disjoint(query)},
            {key for key, each in shapes.items() if each.intersects(query)},
        ]
        assert [find(client, "flat", each.decode(), query.wkt) for each in RELATIONS] == expected


def to_vector(longitude: float, latitude: float) -> Any:
    x, y = np.radians((longitude, latitude))
    return np.array([np.cos(x) * np.cos(y), np.sin(x) * np.cos(y), np.sin(y)])


@pytest.mark.slow
@pytest.mark.parametrize("center", [(10, 0), (180, 55), (-170, -60)])
def test_spherical_edges_are_great_circles(client: LocalClient, center: tuple[int, int]) -> None:
    random = Random(2)

    def draw_place() -> tuple[float, float]:
        longitude = center[0] + random.uniform(-50, 50)
        return (longitude + 180) % 360 - 180, center[1] + random.uniform(-20, 20)

    places = {str(number): draw_place() for number in range(200)}
    for key, (x, y) in places.items():
        client("HSET", key, "earth", f"POINT({x} {y})")
    for _ in range(8):
        corners = [draw_place() for _ in range(3)]
        # A point is in a spherical triangle if it is a positive combination of the corners.
        basis = np.linalg.inv([to_vector(*corner) for corner in corners])
        inside = {key for key, place in places.items() if (to_vector(*place) @ basis > 0).all()}
        triangle = f"POLYGON(({', '.join(f'{x} {y}' for x, y in corners)}))"
        assert find(client, "earth", "WITHIN", triangle) == inside
        assert find(client, "earth", "DISJOINT", triangle) == places.keys() - inside


def test_the_antimeridian_is_no_border(client: LocalClient) -> None:
    ring = "POLYGON((-170 0, 170 0, 170 20, -170 20, -170 0), (-175 5, -173 5, -173 8, -175 5))"
    client("HSET", "ring", "earth", ring)
    longitude: float
    for longitude in (180, -180, 175, -171):
        assert find(client, "earth", "CONTAINS", f"POINT({longitude} 6)") == {"ring"}
    for longitude in (0, -173.5):
        assert find(client, "earth", "CONTAINS", f"POINT({longitude} 6)") == set()


def test_neighbors_keep_their_common_border(client: LocalClient) -> None:
    client("HSET", "north", "earth", "POLYGON((3 41, 28 47, 10 60, 3 41))")
    assert find(client, "earth", "WITHIN", "POLYGON((28 47, 3 41, 10 70, 28 47))") == {"north"}


@pytest.mark.parametrize(
    ("field", "text", "error"),
    [
        ("flat", "LINESTRING(0 0, 1 1)", "unknown geometry type"),
        ("flat", "POLYGON(1 1, 2 2)", "invalid WKT"),
        ("flat", "POINT EMPTY", "invalid WKT"),
        ("flat", "POINT(1 2 3)", "invalid WKT"),
        ("flat", "POINT(1e300 0)", "out of range"),
        ("flat", "POLYGON((0 0, 9 9, 9 0, 0 9, 0 0))", "Self-intersection"),
        ("earth", "POINT(0 91)", "out of range"),
        ("earth", "POLYGON((0 0, 1 1, 0 0))", "Too few points"),
        ("earth", "POLYGON((0 80, 120 80, -120 80, 0 80))", "pole is not supported"),
        ("earth", f"POLYGON(({'0 40, 170 40, ' * 50}0 40))", "more than 16384 vertices"),
    ],
    ids=lambda text: text[:20],
)
def test_invalid_shapes(client: LocalClient, field: str, text: str, error: str) -> None:
    assert error in repr(ask(client, f"@{field}:[WITHIN $s]", text))
    client("HSET", "k", field, SQUARE)
    assert find(client, field, "INTERSECTS", SQUARE) == {"k"}
    client("HSET", "k", field, text)
    assert find(client, field, "INTERSECTS", SQUARE) == set()
    assert error in repr(client("FT.INFO", "i"))


def test_syntax(client: LocalClient) -> None:
    plan = ask(client, "@flat:[within $s]", SQUARE, "FT.EXPLAIN")
    assert plan == f"GEOSHAPE{{2 {SQUARE}}}\n".encode()
    for query in ("@flat:[near $s]", "@flat:[within s]"):
        assert "Syntax error" in repr(ask(client, query, SQUARE))
    info: Any = client("FT.INFO", "i")
    assert info[7][0][5:] == b"GEOSHAPE coord_system FLAT INDEXMISSING".split()


def test_restored_shapes_are_not_parsed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    random, saved, restored = Random(3), ShapeIndex(is_flat=True), ShapeIndex(is_flat=True)
    texts = {doc: draw_shape(random).wkt.encode() for doc in range(0, 600, 2)}
    for doc, text in texts.items():
        saved.put(doc, [text])
    records = list(encode_records(saved.save()))
    list(restored.restore(RecordReader(records), BitMap(texts)))
    parsed: list[bytes] = []

    def parse(text: bytes, is_flat: bool) -> Any:
        parsed.append(text)
        return parse_shape(text, is_flat)

    monkeypatch.setattr(shape, "parse_shape", parse)
    for doc, text in texts.items():
        restored.put(doc, [text])
    assert (parsed, list(encode_records(restored.save()))) == ([], records)
    with pytest.raises(ValueError, match="belongs to no document"):
        list(ShapeIndex(is_flat=True).restore(RecordReader(records), BitMap([0])))


def test_an_index_without_shapes_does_not_load_shapely() -> None:
    script = (
        "import sys; from tests.support.engine.inprocess import LocalServer\n"
        "with LocalServer() as server:\n"
        "    server.connect()('FT.CREATE', 'i', 'SCHEMA', 't', 'TEXT')\n"
        "    server.connect()('FT.SEARCH', 'i', 'tea')\n"
        "print('numpy' in sys.modules, 'shapely' in sys.modules)"
    )
    checkout = Path(__file__).parents[5]
    assert subprocess.check_output([sys.executable, "-c", script], cwd=checkout) == b"True False\n"
