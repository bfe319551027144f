"""Places within an area."""

from __future__ import annotations

import math
import random
from array import array

import pytest

from sentrio.node.types.zset.geohash import EARTH_RADIUS_METERS, Shape, decode, encode


@pytest.mark.parametrize("latitude", [0.0, -52.5, 85.0])
@pytest.mark.parametrize("radius", [0.0, 0.5, 3000.0, 1e6, 2e7, math.inf])
def test_near_places(radius: float, latitude: float) -> None:
    """The quick search finds the same places as the formula, also at the very edge."""
    draw = random.Random(radius)
    shape = Shape(179.9, latitude, radius)
    scores = array("d", [encode(179.9, latitude)])
    if math.isfinite(radius):
        away = math.degrees(radius / EARTH_RADIUS_METERS)
        for _ in range(300):
            north = latitude + draw.uniform(-1.1, 1.1) * away
            east = 179.9 + draw.uniform(-1.5, 1.5) * away / math.cos(math.radians(latitude))
            if abs(north) < 85 and abs(east) < 180:
                scores.append(encode(east, north))
    for _ in range(100):
        scores.append(encode(draw.uniform(-180, 180), draw.uniform(-85, 85)))
    scores = array("d", sorted(scores))
    numbered = list(enumerate(scores))
    members = [b"%d" % at for at, _ in numbered]
    # Radii that are equal to a distance, and the next smaller ones.
    distances = [shape.distance_if_inside(*decode(score)) for score in scores]
    exact = [each for each in distances if each > 0.0][:8]
    for limit in [radius, *exact, *[math.nextafter(each, 0.0) for each in exact]]:
        shape.radius = limit
        slowly = [
            (b"%d" % at, score, shape.distance_if_inside(*decode(score))) for at, score in numbered
        ]
        expected = [each for each in slowly if each[2] >= 0.0]
        found: list[object] = []
        shape.collect(scores.tobytes(), members, found, members_only=False)
        assert found == expected
        found.clear()
        shape.collect(scores.tobytes(), members, found, members_only=True)
        assert found == [member for member, _, _ in expected]
