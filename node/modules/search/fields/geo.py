"""GEO fields: points on the earth."""

# Compiled by mypyc.
from __future__ import annotations

from math import degrees
from typing import Any, Final

import numpy as np
from pyroaring import BitMap

from sentrio.node.module_api import parse_float
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.fields.base import Container, FieldIndex, require_string
from sentrio.node.modules.search.fields.columns import Column, Floats, to_bitmap, to_ids
from sentrio.node.modules.search.fields.numeric import EXTRA_VALUE_BYTES, LIST_NS, NumericIndex

EARTH_RADIUS_METERS: Final = 6372797.560856  # as in GEODIST
MAX_LONGITUDE: Final = 180
MAX_LATITUDE: Final = 85.05112878
METERS_PER_UNIT: Final = {b"m": 1.0, b"km": 1000.0, b"mi": 1609.34, b"ft": 0.3048}
DISTANCE_NS: Final = 100


class GeoIndex(FieldIndex):
    """The index of a GEO field.

    A query computes distances only for the points in the band of latitudes that its circle covers.
    """

    def __init__(self) -> None:
        self._latitudes = NumericIndex()
        self._longitudes = Column(0)
        # The points after the first, for each document whose field is a JSON array.
        self._extras: dict[int, list[tuple[float, float]]] = {}
        self._extra_count = 0

    def put(self, doc: int, values: list[Any]) -> None:
        points = [_parse_point(require_string(value)) for value in values]
        self._longitudes.put(doc, points[0][0] if points else 0)
        self._latitudes.put(doc, [latitude for _, latitude in points])
        extras = points[1:]
        self._extra_count += len(extras) - len(self._extras.pop(doc, ()))
        if extras:
            self._extras[doc] = extras

    def find(
        self, center: tuple[float, float], meters: float, within: BitMap, budget: Budget
    ) -> BitMap:
        """Return the documents in ``within`` that have a point inside a circle."""
        reach = degrees(meters / EARTH_RADIUS_METERS)
        ids = to_ids(self._latitudes.find(center[1] - reach, center[1] + reach, within, budget))
        budget.charge(DISTANCE_NS * len(ids))
        distances = _measure(center, self._longitudes.take(ids), self._latitudes.column.take(ids))
        found = to_bitmap(ids[distances <= meters])
        if self._extras:
            found |= self._find_extras(center, meters, ids.tolist(), budget)
        return found

    def _find_extras(
        self, center: tuple[float, float], meters: float, candidates: list[int], budget: Budget
    ) -> BitMap:
        """Return the candidates that have a point inside a circle after their first point."""
        rows: list[tuple[int, float, float]] = []
        for doc in candidates:
            points = self._extras.get(doc, [])
            budget.charge(LIST_NS * (1 + len(points)))
            rows += [(doc, longitude, latitude) for longitude, latitude in points]
        docs, longitudes, latitudes = np.array(rows).reshape(-1, 3).T
        return to_bitmap(docs[_measure(center, longitudes, latitudes) <= meters].astype(np.uint32))

    def list_containers(self) -> list[Container]:
        return [self._extras]

    @property
    def memory(self) -> int:
        extras = 2 * EXTRA_VALUE_BYTES * self._extra_count
        return self._latitudes.memory + self._longitudes.memory + extras


def _parse_point(text: bytes) -> tuple[float, float]:
    match [parse_float(word) for word in text.replace(b",", b" ", 1).split(None, 2)]:
        case [float(longitude), float(latitude)]:
            if abs(longitude) <= MAX_LONGITUDE and abs(latitude) <= MAX_LATITUDE:
                return longitude, latitude
            raise ValueError(f"Invalid geo coordinates: {longitude:f}, {latitude:f}")
    raise ValueError("Invalid geo string")


def _measure(center: tuple[float, float], longitudes: Floats, latitudes: Floats) -> Floats:
    """Return the haversine distance in meters from ``center`` to each of the given points."""
    x, y = np.radians(center)
    xs, ys = np.radians(longitudes), np.radians(latitudes)
    haversines = np.sin((ys - y) / 2) ** 2 + np.cos(y) * np.cos(ys) * np.sin((xs - x) / 2) ** 2
    meters: Floats = 2 * EARTH_RADIUS_METERS * np.arcsin(np.sqrt(haversines.clip(0, 1)))
    return meters
