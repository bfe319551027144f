"""52-bit geohashes, which encode positions on Earth as sorted set scores.

Longitude and latitude are each bisected 26 times, and their bits are interleaved. The positions in
a *box*, which is a geohash prefix, thus form a contiguous range of scores. The arithmetic follows
Redis's ``geohash.c`` and ``geohash_helper.c``, so results agree to the last digit.

Angles are in degrees, distances in meters.

>>> score = encode(13.361389, 38.115556)
>>> score, to_geohash_string(*decode(score))
(3479099956230698, b'sqc8b49rny0')
"""

# Compiled by mypyc with -O2.
from __future__ import annotations

import math
from typing import Final

from mypy_extensions import i64, mypyc_attr

MAX_LATITUDE: Final = 85.05112878  # the limit of the Mercator projection
MAX_LONGITUDE: Final = 180.0
EARTH_RADIUS_METERS: Final = 6372797.560856
HALF_EQUATOR_METERS: Final = 20037726.37
MAX_STEPS: Final = 26

ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"

# The constants below are written as literals, so that compiled code need not look them up.
INT64_LIMIT: Final = 9223372036854775808.0  # 2**63, the smallest number that overflows an int64

_RADIAN: Final = 0.017453292519943295  # pi / 180
# This alias saves compiled code a lookup of `math.asin` on every call. Functions such as `math.sin`
# need no alias, because mypyc calls them directly.
_asin: Final = math.asin


@mypyc_attr(acyclic=True, free_list_len=1)
class Box:
    """A cell of the geohash grid with ``2 ** steps`` columns and rows."""

    __slots__ = ("column", "row", "steps")

    def __init__(self, column: int, row: int, steps: int) -> None:
        self.column = column
        self.row = row
        self.steps = steps

    def move(self, east: int, north: int) -> Box:
        """Return the cell at the given offset. The grid wraps around."""
        mask = (1 << self.steps) - 1
        return Box(self.column + east & mask, self.row + north & mask, self.steps)

    def longitudes(self) -> tuple[float, float]:
        """Return the longitudes of the box's western and eastern edges."""
        return _edges(self.column, self.steps, MAX_LONGITUDE)

    def latitudes(self) -> tuple[float, float]:
        """Return the latitudes of the box's southern and northern edges."""
        return _edges(self.row, self.steps, MAX_LATITUDE)

    def scores(self) -> tuple[float, float]:
        """Return the half-open range of the scores in the box."""
        shift: i64 = 2 * (MAX_STEPS - self.steps)
        bits = interleave(self.row, self.column)
        return float(bits << shift), float(bits + 1 << shift)


def _edges(cell: int, steps: int, limit: float) -> tuple[float, float]:
    size = limit * 2.0
    count = float(1 << steps)
    return -limit + cell / count * size, -limit + (cell + 1) / count * size


def interleave(even: i64, odd: i64) -> i64:
    """Interleave two 31-bit numbers into the even and odd bits of the result."""
    return _spread(even) | _spread(odd) << 1


def _spread(number: i64) -> i64:
    number = (number | number << 16) & 0x0000FFFF0000FFFF
    number = (number | number << 8) & 0x00FF00FF00FF00FF
    number = (number | number << 4) & 0x0F0F0F0F0F0F0F0F
    number = (number | number << 2) & 0x3333333333333333
    return (number | number << 1) & 0x1555555555555555


def _gather(number: i64) -> i64:
    # Compiled code stores constants of more than 62 bits as Python objects. Bit 62 is therefore
    # left out of the mask, and copied separately.
    number = number & 0x1555555555555555 | (number >> 62 & 1) << 62
    number = (number | number >> 1) & 0x3333333333333333
    number = (number | number >> 2) & 0x0F0F0F0F0F0F0F0F
    number = (number | number >> 4) & 0x00FF00FF00FF00FF
    number = (number | number >> 8) & 0x0000FFFF0000FFFF
    return (number | number >> 16) & 0x00000000FFFFFFFF


def _cell(angle: float, limit: float, steps: int) -> int:
    return int((angle + limit) / (limit * 2.0) * (1 << steps))


def is_valid_position(longitude: float, latitude: float) -> bool:
    """Return whether a position is within the range that geohashes cover."""
    return abs(longitude) <= MAX_LONGITUDE and abs(latitude) <= MAX_LATITUDE


def find_box(longitude: float, latitude: float, steps: int) -> Box:
    """Return the cell that contains a position, in a grid of ``2 ** steps`` columns and rows."""
    return Box(_cell(longitude, MAX_LONGITUDE, steps), _cell(latitude, MAX_LATITUDE, steps), steps)


def encode(longitude: float, latitude: float) -> int:
    """Return the geohash of a position, for use as a score."""
    box = find_box(longitude, latitude, MAX_STEPS)
    return interleave(box.row, box.column)


def _read_bits(score: float) -> i64:
    """Convert a score to 64 bits. Out-of-range scores give the same result as in Redis on x86."""
    if -INT64_LIMIT <= score < INT64_LIMIT:
        return int(score)
    if score < 0.0:
        return int(-INT64_LIMIT)
    return int(score - 2.0 * INT64_LIMIT) if score < 2.0 * INT64_LIMIT else 0


def decode(score: float) -> tuple[float, float]:
    """Return the longitude and latitude of the center of the grid cell that a score encodes."""
    bits = _read_bits(score)
    return _decode_longitude(bits), _decode_latitude(bits)


def _decode_longitude(bits: i64) -> float:
    return _cell_center(float(_gather(bits >> 1)), MAX_LONGITUDE)


def _decode_latitude(bits: i64) -> float:
    return _cell_center(float(_gather(bits)), MAX_LATITUDE)


def _cell_center(cell: float, limit: float) -> float:
    """Return the center of a column or row of the finest grid."""
    size = limit * 2.0
    count = 67108864.0  # 2 ** MAX_STEPS
    low = -limit + cell / count * size
    high = -limit + (cell + 1.0) / count * size
    middle = (low + high) / 2.0
    if middle > limit:
        return limit
    return max(-limit, middle)


def to_geohash_string(longitude: float, latitude: float) -> bytes:
    """Return the standard 11-character geohash, which uses a latitude range of -90 to 90."""
    column = _cell(longitude, 180.0, MAX_STEPS)
    row = _cell(latitude, 90.0, MAX_STEPS)
    bits = interleave(row, column)
    # 52 bits fill only ten characters. Redis always emits "0" for the eleventh.
    return bytes([ALPHABET[bits >> 52 - 5 * (at + 1) & 31] for at in range(10)]) + b"0"


def latitude_distance(one: float, other: float) -> float:
    """Return the distance between two latitudes on the same meridian."""
    return EARTH_RADIUS_METERS * abs(other * _RADIAN - one * _RADIAN)


def haversine_distance(
    longitude: float, latitude: float, to_longitude: float, to_latitude: float
) -> float:
    """Return the great-circle distance between two positions."""
    half = math.sin((to_longitude * _RADIAN - longitude * _RADIAN) / 2)
    if half == 0.0:
        return latitude_distance(latitude, to_latitude)
    first = latitude * _RADIAN
    second = to_latitude * _RADIAN
    other = math.sin((second - first) / 2)
    root = other * other + math.cos(first) * math.cos(second) * half * half
    return 2.0 * EARTH_RADIUS_METERS * _asin(math.sqrt(root))


@mypyc_attr(acyclic=True, free_list_len=1)
class Shape:
    """A search area around a center: a circle, or a rectangle if ``radius`` is negative.

    For a polygon, ``polygon`` holds the vertices, and the rectangle is a square that encloses them.
    """

    __slots__ = (
        *("longitude", "latitude", "radius", "width", "height", "polygon"),
        *("_max_northward", "_max_eastward"),
    )

    def __init__(
        self,
        longitude: float,
        latitude: float,
        radius: float,
        width: float = 0.0,
        height: float = 0.0,
        polygon: list[tuple[float, float]] | None = None,
    ) -> None:
        self.longitude = longitude
        self.latitude = latitude
        self.radius = radius
        self.width = width
        self.height = height
        self.polygon = polygon
        # A bounding box around the circle rules out most positions cheaply. The box has a margin
        # that exceeds all rounding errors.
        self._max_northward = self._max_eastward = 360.0
        angle = radius / EARTH_RADIUS_METERS * 1.000001 + 1e-12
        if radius >= 0.0:
            self._max_northward = angle / _RADIAN
            if abs(latitude) + self._max_northward < 90.0:  # otherwise the circle contains a pole
                sine = min(math.sin(angle) / math.cos(latitude * _RADIAN), 1.0)
                self._max_eastward = _asin(sine) / _RADIAN * 1.000001

    def distance_if_inside(self, score: float) -> float:
        """Return the distance of a geohash from the center, or -1 if it is outside the shape."""
        bits = _read_bits(score)
        latitude = _decode_latitude(bits)
        if abs(latitude - self.latitude) > self._max_northward:
            return -1.0
        longitude = _decode_longitude(bits)
        if self._max_eastward < abs(longitude - self.longitude) < 360.0 - self._max_eastward:
            return -1.0
        if self.polygon is not None:
            if not _is_inside(self.polygon, longitude, latitude):
                return -1.0
        elif self.radius < 0.0:
            if latitude_distance(latitude, self.latitude) > self.height / 2:
                return -1.0
            if haversine_distance(longitude, latitude, self.longitude, latitude) > self.width / 2:
                return -1.0
        distance = haversine_distance(self.longitude, self.latitude, longitude, latitude)
        return -1.0 if distance > self.radius >= 0.0 else distance

    def find_boxes(self) -> list[Box]:
        """Return the boxes that cover the area, in the order in which Redis searches them."""
        west, south, east, north = self._bounding_box()
        search_radius = self.radius
        if search_radius < 0.0:
            search_radius = math.sqrt((self.width / 2) ** 2 + (self.height / 2) ** 2)
        steps = _estimate_steps(search_radius, self.latitude)
        center = find_box(self.longitude, self.latitude, steps)
        north_east, south_west = center.move(1, 1), center.move(-1, -1)
        if steps > 1 and (
            north_east.latitudes()[1] < north
            or south_west.latitudes()[0] > south
            or north_east.longitudes()[1] < east
            or south_west.longitudes()[0] > west
        ):
            # The center is near the edge of its box, so the neighbors do not cover the area.
            steps -= 1
            center = find_box(self.longitude, self.latitude, steps)
        box_south, box_north = center.latitudes()
        box_west, box_east = center.longitudes()
        found: list[Box] = [center]
        for eastward, northward in _NEIGHBORS:
            # Skip neighbors that the area does not reach.
            if steps >= 2 and (
                (northward < 0 and box_south < south)
                or (northward > 0 and box_north > north)
                or (eastward < 0 and box_west < west)
                or (eastward > 0 and box_east > east)
            ):
                continue
            box = center.move(eastward, northward)
            last = found[-1]
            if len(found) > 1 and box.column == last.column and box.row == last.row:
                continue  # in a very coarse grid, neighbors coincide
            found.append(box)
        return found

    def _bounding_box(self) -> tuple[float, float, float, float]:
        """Return the western, southern, eastern and northern edge of the area."""
        height = self.radius if self.radius >= 0.0 else self.height / 2
        width = self.radius if self.radius >= 0.0 else self.width / 2
        if math.isinf(height) or math.isinf(width):
            return math.nan, math.nan, math.nan, math.nan  # NaN makes every bounds check false
        north = height / EARTH_RADIUS_METERS / _RADIAN
        # Use the latitude nearest to a pole, where the width spans the most degrees of longitude.
        farthest = self.latitude - north if self.latitude < 0 else self.latitude + north
        east = width / EARTH_RADIUS_METERS / math.cos(farthest * _RADIAN) / _RADIAN
        longitude, latitude = self.longitude, self.latitude
        return longitude - east, latitude - north, longitude + east, latitude + north


# The (east, north) offsets of a box's neighbors: north, south, east, west, then the diagonals.
_NEIGHBORS: Final = [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]


def _estimate_steps(search_radius: float, latitude: float) -> int:
    """Estimate the finest geohash grid in which a cell and its eight neighbors cover a radius.

    Return the grid's ``steps``: it has ``2 ** steps`` columns and rows.
    """
    if search_radius == 0.0:
        return MAX_STEPS
    steps = 1
    while search_radius < HALF_EQUATOR_METERS:
        search_radius *= 2
        steps += 1
    steps -= 2
    # Towards the poles, boxes become narrower.
    if abs(latitude) > 66.0:
        steps -= 1
        if abs(latitude) > 80.0:
            steps -= 1
    return min(max(steps, 1), MAX_STEPS)


def _is_inside(polygon: list[tuple[float, float]], longitude: float, latitude: float) -> bool:
    """Test whether a point is inside a polygon, by casting a ray to the east."""
    inside = False
    before_x, before_y = polygon[-1]
    for x, y in polygon:
        if (y > latitude) != (before_y > latitude):
            if longitude < (before_x - x) * (latitude - y) / (before_y - y) + x:
                inside = not inside
        before_x, before_y = x, y
    return inside
