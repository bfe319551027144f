"""Parses the points and polygons of GEOSHAPE fields, and compares them, using shapely.

Shapely knows only the plane. A SPHERICAL shape is therefore drawn on a map of longitudes and
latitudes, with enough additional vertices for its edges to follow great circles. A polygon that
crosses the antimeridian extends beyond longitude 180 on that map.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

import numpy as np
import shapely
from numpy.typing import NDArray

Bounds: TypeAlias = tuple[float, float, float, float]  # left, bottom, right, top
Vertices: TypeAlias = NDArray[np.float64]  # one row of x and y for each vertex

# These limits bound the time of validating a polygon, during which no client is served.
MAX_WKT_BYTES: Final = 1 << 20
MAX_VERTICES: Final = 16_384
MAX_HOLES: Final = 512
MAX_COORDINATE: Final = 1e100  # products of coordinates must not overflow
MAX_DEVIATION_DEGREES: Final = 1e-5  # of an edge from its great circle; about 1 m
MAX_EDGE_DEGREES: Final = 1.0  # of longitude
MAX_SMALL_DEGREES: Final = 0.03  # no edge of a polygon of this size deviates too much
FULL_TURN_DEGREES: Final = 360.0


class PlanarShape:
    """A valid point or polygon in the plane."""

    def __init__(self, geometry: Any) -> None:
        self._geometry = geometry
        self.bounds: Bounds = geometry.bounds

    def encode(self) -> bytes:
        """Return the shape as WKB (well-known binary)."""
        encoded: bytes = shapely.to_wkb(self._geometry)
        return encoded

    def shift(self, offset: float) -> PlanarShape:
        """Return the shape moved to the right by ``offset``."""
        return PlanarShape(shapely.transform(self._geometry, lambda xy: np.add(xy, (offset, 0))))

    def test(self, relation: bytes, encoded: list[bytes]) -> NDArray[np.bool_]:
        """Return whether each encoded shape CONTAINS this one, is WITHIN it, or INTERSECTS it.

        As in Redis, a point contains nothing, not even an equal point.
        """
        own, others = self._geometry, shapely.from_wkb(encoded)
        shapely.prepare(own)  # indexes the edges of the first argument of the predicates below
        found: NDArray[np.bool_]
        if relation == b"CONTAINS":
            found = shapely.within(own, others) & (shapely.get_dimensions(others) > 0)
        elif relation == b"WITHIN":
            found = shapely.contains(own, others) & (shapely.get_dimensions(own) > 0)
        else:
            found = shapely.intersects(own, others)
        return found


@np.errstate(all="ignore")
def parse_shape(text: bytes, is_flat: bool) -> PlanarShape:
    """Parse a POINT or a POLYGON in WKT (well-known text), and close open rings.

    Raises ValueError if the text or the shape is invalid, or too large.

    >>> parse_shape(b"POLYGON((0 0, 0 3, 2 0))", is_flat=True).bounds
    (0.0, 0.0, 2.0, 3.0)
    >>> parse_shape(b"POLYGON((170 0, -170 0, 170 10, 170 0))", is_flat=False).bounds
    (170.0, 0.0, 190.0, 10.0)
    """
    if not text.startswith((b"POINT", b"POLYGON")) or b"\0" in text:
        raise ValueError("unknown geometry type: Expected a POINT or a POLYGON in WKT")
    if len(text) > MAX_WKT_BYTES:
        raise ValueError(f"the WKT exceeds {MAX_WKT_BYTES} bytes: simplify the shape")
    try:
        geometry = shapely.from_wkt(text.decode("ascii"), on_invalid="fix")
    except shapely.errors.ShapelyError, UnicodeDecodeError:
        geometry = None
    if geometry is None or geometry.is_empty or shapely.get_coordinate_dimension(geometry) != 2:
        raise ValueError("invalid WKT: Expected POINT(x y) or POLYGON((x y, x y, x y, x y))")
    vertices = shapely.get_coordinates(geometry)
    _check_count(len(vertices))
    if not (abs(vertices) <= (MAX_COORDINATE if is_flat else (180, 90))).all():
        raise ValueError("invalid geometry: a coordinate is out of range")
    if shapely.get_num_interior_rings(geometry) > MAX_HOLES:
        raise ValueError(f"the polygon has more than {MAX_HOLES} holes: simplify or split it")
    if len(vertices) > 1:
        is_small = np.ptp(vertices, axis=0).max() <= MAX_SMALL_DEGREES
        if not (is_flat or (is_small and abs(vertices[:, 1]).max() < 90)):
            geometry = _draw_polygon(geometry)
        if not shapely.is_valid(geometry):
            raise ValueError(f"invalid geometry: {shapely.is_valid_reason(geometry)}")
    return PlanarShape(geometry)


def _check_count(vertices: int) -> None:
    if vertices > MAX_VERTICES:
        raise ValueError(f"the shape needs more than {MAX_VERTICES} vertices: simplify or split it")


def _draw_polygon(polygon: Any) -> Any:
    """Return a spherical polygon as it appears on a map of longitudes and latitudes."""
    rings: list[Vertices] = []
    count = 0
    for ring in shapely.get_rings(polygon):
        vertices = _unwrap(shapely.get_coordinates(ring))
        # The outer ring begins at longitude -180 or later, and a hole not before the outer ring.
        left = rings[0][:, 0].min() if rings else -180
        vertices[:, 0] -= (vertices[:, 0].min() - left) // FULL_TURN_DEGREES * FULL_TURN_DEGREES
        rings.append(_follow_great_circles(vertices, count))
        count += len(rings[-1])
    return shapely.Polygon(rings[0], rings[1:])


def _unwrap(ring: Vertices) -> Vertices:
    """Add full turns to the longitudes of a ring, so that each edge goes the shorter way round."""
    if len(ring) < 4:
        raise ValueError("invalid geometry: Too few points in a ring")
    turns = np.round(np.diff(ring[:, 0]) / FULL_TURN_DEGREES).cumsum()
    ring[1:, 0] -= FULL_TURN_DEGREES * turns
    if turns[-1] or abs(np.diff(ring[:, 0])).max() >= 180 or abs(ring[:, 1]).max() == 90:
        raise ValueError("a polygon that touches or encloses a pole is not supported")
    return ring


def _follow_great_circles(ring: Vertices, earlier_vertices: int) -> Vertices:
    """Halve the edges of a ring until each is close to the great circle between its ends.

    The result does not depend on an edge's direction, so neighbors keep their common border.
    """
    while True:
        starts, ends = ring[:-1], ring[1:]
        straight, spans = (starts + ends) / 2, ends[:, 0] - starts[:, 0]
        first, second, half = np.radians((starts[:, 1], ends[:, 1], spans / 2))
        # The sum of the unit vectors of both ends, seen from their mean longitude.
        x = (np.cos(first) + np.cos(second)) * np.cos(half)
        y = (np.cos(second) - np.cos(first)) * np.sin(half)
        z = np.sin(first) + np.sin(second)
        east, latitude = np.degrees((np.arctan2(y, x), np.arctan2(z, np.hypot(x, y))))
        deviations = np.hypot(east * np.cos(np.radians(latitude)), latitude - straight[:, 1])
        # An edge across the equator can be far from its great circle everywhere but in the middle.
        (bent,) = np.nonzero((deviations > MAX_DEVIATION_DEGREES) | (abs(spans) > MAX_EDGE_DEGREES))
        _check_count(earlier_vertices + len(ring) + len(bent))
        if not len(bent):
            return ring
        middles = np.column_stack((straight[:, 0] + east, latitude))
        ring = np.insert(ring, bent + 1, middles[bent], axis=0)
