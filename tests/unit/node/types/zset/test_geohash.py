"""Places within an area."""

from __future__ import annotations

import math
import random

import pytest

from sentrio.node.types.zset.geohash import (
    EARTH_RADIUS_METERS,
    Shape,
    decode,
    encode,
    haversine_distance,
)


@pytest.mark.parametrize("latitude", [0.0, -52.5, 85.0])
@pytest.mark.parametrize("radius", [0.0, 0.5, 3000.0, 1e6, 2e7, math.inf])
def test_distance_if_inside_matches_haversine(radius: float, latitude: float) -> None:
    """The box around a circle rules out no place that the formula finds, even at the edge."""
    draw = random.Random(radius)
    scores = [encode(179.9, latitude)]
    if math.isfinite(radius):
        away = math.degrees(radius / EARTH_RADIUS_METERS)
        for _ in range(300):
            north = latitude + draw.uniform(-1.1, 1.1) * away
            east = 179.9 + draw.uniform(-1.5, 1.5) * away / math.cos(math.radians(latitude))
            if abs(north) < 85 and abs(east) < 180:
                scores.append(encode(east, north))
    scores += [encode(draw.uniform(-180, 180), draw.uniform(-85, 85)) for _ in range(100)]
    places = [decode(score) for score in scores]
    distances = [haversine_distance(179.9, latitude, *place) for place in places]
    # Radii that are equal to a distance, and the next smaller ones.
    exact = [each for each in distances if 0.0 < each <= radius][:8]
    for limit in [radius, *exact, *[math.nextafter(each, 0.0) for each in exact]]:
        shape = Shape(179.9, latitude, limit)
        found = [shape.distance_if_inside(float(score)) for score in scores]
        assert found == [each if each <= limit else -1.0 for each in distances]
