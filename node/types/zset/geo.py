"""Geospatial commands on sorted sets whose scores are geohashes (Redis's ``geo.c``)."""

# Compiled by mypyc.
from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial
from typing import Final

from librt.strings import read_f64_le
from librt.vecs import append, vec
from mypy_extensions import i64, mypyc_attr

from sentrio.node.engine.arguments import SYNTAX_ERROR, double, find_typed, integer
from sentrio.node.engine.command import Group, KeySpec, key
from sentrio.node.engine.cursor import ArgumentCursor
from sentrio.node.engine.offloading import LOOKUP_NS, offload
from sentrio.node.engine.session import Session
from sentrio.node.protocol.number import format_four_decimals
from sentrio.node.protocol.resp import NULL_ARRAY, Encoded, Reply, ReplyError
from sentrio.node.types.zset.commands import store_scores, zadd
from sentrio.node.types.zset.geohash import (
    Shape,
    decode,
    encode,
    haversine_distance,
    is_valid_position,
    to_geohash_string,
)
from sentrio.node.types.zset.large_scores import LargeScores
from sentrio.node.types.zset.value import SortedSet

GROUP: Final = Group("geo")

UNITS: Final = {b"m": 1.0, b"km": 1000.0, b"ft": 0.3048, b"mi": 1609.34}
NO_MEMBER: Final = b"ERR could not decode requested zset member"

# Options of GEOADD. NX and XX exclude each other.
_ADD_OPTIONS: Final = {b"nx": 1, b"xx": 2, b"ch": 4}
_CONDITIONS: Final = 3

# Flags for the variants of the search commands.
FOR_STORE: Final = 1  # GEOSEARCHSTORE
BY_RADIUS: Final = 2  # GEORADIUS and GEORADIUSBYMEMBER
READ_ONLY: Final = 4  # GEORADIUS_RO and GEORADIUSBYMEMBER_RO

# Up to this many matches, an insertion sort is faster than a call of `list.sort`.
MAX_INSERTION_SORT: Final = 64


def _unit(word: bytes) -> float:
    """Parse a unit and return its length in meters."""
    size = UNITS.get(word.lower())
    if size is None:
        raise ReplyError(b"ERR unsupported unit provided. please use M, KM, FT, MI")
    return size


def _take_coordinates(args: ArgumentCursor) -> tuple[float, float]:
    """Consume a longitude and a latitude from the arguments, and validate them."""
    if args.remaining() < 2:
        raise ReplyError(SYNTAX_ERROR)
    longitude = double(args.take())
    latitude = double(args.take())
    if not is_valid_position(longitude, latitude):
        raise ReplyError(b"ERR invalid longitude,latitude pair %f,%f" % (longitude, latitude))
    return longitude, latitude


def _coordinates(ctx: Session, score: float) -> Reply:
    """Decode a geohash into longitude and latitude, with up to 17 decimal places as in Redis."""
    texts = [(b"%.17f" % angle).rstrip(b"0").rstrip(b".") for angle in decode(score)]
    if ctx.protocol == 3:
        return [Encoded(b",%b\r\n" % text) for text in texts]
    return texts


@GROUP.command(
    "geoadd",
    -5,
    "write denyoom",
    keys=[key("RW update")],
    since="3.2.0",
    complexity="O(M*log(N)) to add M positions to N members",
    summary="Stores members with their positions in a sorted set, which is created if necessary.",
    syntax="key [NX | XX]@6.2.0 [CH]@6.2.0 longitude latitude member "
    "[longitude latitude member ...]",
    history=[("6.2.0", "New options `CH`, `NX` and `XX`.")],
)
def geoadd(ctx: Session, argv: list[bytes]) -> Reply:
    """Rewrite the command as ZADD, then execute and propagate the ZADD."""
    args = ArgumentCursor(argv, 2)
    flags = args.take_flags(_ADD_OPTIONS)
    if args.remaining() % 3 or not args.remaining() or flags & _CONDITIONS == _CONDITIONS:
        raise ReplyError(SYNTAX_ERROR)
    request = argv[: args.position]
    request[0] = b"zadd"
    while args.remaining():
        longitude, latitude = _take_coordinates(args)
        request.append(b"%d" % encode(longitude, latitude))
        request.append(args.take())
    keyspace = ctx.engine.keyspace
    before = keyspace.dirty
    reply = zadd(ctx, request)
    if keyspace.dirty != before:
        ctx.propagate(request)
    return reply


@GROUP.command(
    "geopos",
    -2,
    "readonly",
    keys=[key("RO access")],
    since="3.2.0",
    complexity="O(M) for M given members",
    summary="Returns the coordinates at which members are stored.",
    syntax="key [member [member ...]]",
)
def geopos(ctx: Session, argv: list[bytes]) -> Reply:
    zset = find_typed(ctx.db, argv[1], SortedSet)
    replies: list[Reply] = []
    for member in argv[2:]:
        score = None if zset is None else zset.score(member)
        replies.append(NULL_ARRAY if score is None else _coordinates(ctx, score))
    return replies


@GROUP.command(
    "geohash",
    -2,
    "readonly",
    keys=[key("RO access")],
    since="3.2.0",
    complexity="O(M) for M given members",
    summary="Returns members' positions as geohashes of eleven characters.",
    syntax="key [member [member ...]]",
)
def geohash(ctx: Session, argv: list[bytes]) -> Reply:
    zset = find_typed(ctx.db, argv[1], SortedSet)
    replies: list[Reply] = []
    for member in argv[2:]:
        score = None if zset is None else zset.score(member)
        replies.append(None if score is None else to_geohash_string(*decode(score)))
    return replies


@GROUP.command(
    "geodist",
    -4,
    "readonly",
    keys=[key("RO access")],
    since="3.2.0",
    complexity="O(1)",
    summary="Measures how far apart two members are.",
    syntax="key member1 member2 [M | KM | FT | MI]",
)
def geodist(ctx: Session, argv: list[bytes]) -> Reply:
    size = 1.0
    if len(argv) == 5:
        size = _unit(argv[4])
    elif len(argv) > 5:
        raise ReplyError(SYNTAX_ERROR)
    zset = find_typed(ctx.db, argv[1], SortedSet)
    if zset is None:
        return None
    one = zset.score(argv[2])
    other = zset.score(argv[3])
    if one is None or other is None:
        return None
    longitude, latitude = decode(one)
    to_longitude, to_latitude = decode(other)
    distance = haversine_distance(longitude, latitude, to_longitude, to_latitude)
    return format_four_decimals(distance / size)


@mypyc_attr(acyclic=True, free_list_len=1)
class GeoMatches:
    """The rank, the score and the distance in meters of each member that a search has found."""

    __slots__ = ("ranks", "scores", "distances")

    def __init__(self) -> None:
        self.ranks: vec[i64] = vec[i64]()
        self.scores: vec[float] = vec[float]()
        self.distances: vec[float] = vec[float]()

    def add(self, rank: i64, score: float, distance: float) -> None:
        self.ranks = append(self.ranks, rank)
        self.scores = append(self.scores, score)
        self.distances = append(self.distances, distance)

    def select(self, order: int, limit: int) -> vec[i64]:
        """Sort the matches and return the indices of the first ``limit`` (0 means all).

        ``order`` is 1 for the nearest first, -1 for the farthest first, or 0 for no sorting.
        Matches at equal distances keep the order in which they were found.
        """
        distances = self.distances
        count: i64 = len(distances)
        sign = float(order)
        if order and count > MAX_INSERTION_SORT:
            keys = [sign * distance for distance in distances]
            indices = vec[i64](sorted(range(count), key=keys.__getitem__))
        else:
            indices = vec[i64]([0] * count)
            for index in range(count):
                at = index
                while at and sign * distances[indices[at - 1]] > sign * distances[index]:
                    indices[at] = indices[at - 1]
                    at -= 1
                indices[at] = index
        return indices[:limit] if 0 < limit < count else indices


@mypyc_attr(acyclic=True, free_list_len=1)
class GeoSearch:
    """A parsed GEOSEARCH or GEORADIUS query."""

    __slots__ = (
        "zset",
        "shape",
        "ranks",
        "matches",
        "unit",
        "order",
        "count",
        "any",
        "with_distance",
        "with_hash",
        "with_coordinates",
        "target",
        "stores_distance",
    )

    def __init__(self, ctx: Session, argv: list[bytes], first: int, kind: int) -> None:
        """Parse the arguments from ``argv[first]`` on.

        ``shape`` remains None if the search is centered on a member and the key does not exist.
        """
        self.shape: Shape | None = None
        self.matches = GeoMatches()
        self.unit = 1.0
        self.order = 0  # 0: unsorted, 1: nearest first, -1: farthest first
        self.count = 0
        self.any = False
        self.with_distance = self.with_hash = self.with_coordinates = False
        self.target: bytes | None = None  # the key to store the result in
        self.stores_distance = False
        zset = self.zset = find_typed(ctx.db, argv[first - 1], SortedSet)
        center: tuple[float, float] | None = None
        size: tuple[float, float, float] | None = None  # radius, width, height
        polygon: list[tuple[float, float]] | None = None
        has_center = False
        args = ArgumentCursor(argv, first)
        if kind & BY_RADIUS:
            has_center = True
            if argv[0].lower().startswith(b"georadiusbymember"):
                center = _find_member(zset, args.take())
            else:
                center = _take_coordinates(args)
            if center is None:
                size = 0.0, 0.0, 0.0  # like Redis, skip the radius if the key is missing
                args.skip(2)
            else:
                size = self._read_radius(args.take(), args.take())
        while args.remaining():
            word = args.take_keyword()
            if word == b"withdist":
                self.with_distance = True
            elif word == b"withhash":
                self.with_hash = True
            elif word == b"withcoord":
                self.with_coordinates = True
            elif word == b"any":
                self.any = True
            elif word in (b"asc", b"desc"):
                self.order = 1 if word == b"asc" else -1
            elif word == b"count":
                self.count = integer(args.take())
                if self.count <= 0:
                    raise ReplyError(b"ERR COUNT must be > 0")
            elif word in (b"store", b"storedist") and kind == BY_RADIUS:
                self.target = args.take()
                self.stores_distance = word == b"storedist"
            elif word == b"storedist" and kind == FOR_STORE:
                self.stores_distance = True
            elif kind & BY_RADIUS:
                raise ReplyError(SYNTAX_ERROR)
            elif word == b"frommember" and not has_center:
                has_center = True
                center = _find_member(zset, args.take())
            elif word == b"fromlonlat" and not has_center:
                has_center = True
                center = _take_coordinates(args)
            elif word == b"byradius" and size is None and polygon is None:
                size = self._read_radius(args.take(), args.take())
            elif word == b"bybox" and size is None and polygon is None:
                size = self._read_box(args.take(), args.take(), args.take())
            elif word == b"bypolygon" and size is None and not has_center:
                has_center = True
                polygon = _take_polygon(args)
            else:
                raise ReplyError(SYNTAX_ERROR)
        name = argv[0]  # error messages echo the client's spelling
        shown = self.with_distance or self.with_hash or self.with_coordinates
        if shown and (kind == FOR_STORE or self.target is not None):
            what = b"GEOSEARCHSTORE" if kind == FOR_STORE else b"STORE option in GEORADIUS"
            raise ReplyError(
                b"ERR %b is not compatible with WITHDIST, WITHHASH and WITHCOORD options" % what
            )
        if not has_center:
            raise ReplyError(
                b"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for %b" % name
            )
        if size is None and polygon is None:
            raise ReplyError(
                b"ERR exactly one of BYRADIUS and BYBOX can be specified for %b" % name
            )
        if self.any and not self.count:
            raise ReplyError(b"ERR the ANY argument requires COUNT argument")
        if polygon is not None:
            self.shape = _polygon_shape(polygon)
        elif center is not None and size is not None:
            self.shape = Shape(center[0], center[1], size[0], size[1], size[2])
        # The rank range of each geohash box as alternating starts and stops, in the order in which
        # Redis searches the boxes.
        self.ranks: list[int] = []
        if zset is not None and self.shape is not None:
            for box in self.shape.find_boxes():
                low, beyond = box.scores()
                start, stop = zset.scores.count_below(low), zset.scores.count_below(beyond)
                if start < stop:
                    self.ranks.append(start)
                    self.ranks.append(stop)

    def _read_radius(self, radius_: bytes, unit: bytes) -> tuple[float, float, float]:
        radius = double(radius_, b"ERR need numeric radius")
        if radius < 0:
            raise ReplyError(b"ERR radius cannot be negative")
        self.unit = _unit(unit)
        return radius * self.unit, 0.0, 0.0

    def _read_box(self, width_: bytes, height_: bytes, unit: bytes) -> tuple[float, float, float]:
        width = double(width_, b"ERR need numeric width")
        height = double(height_, b"ERR need numeric height")
        if width < 0 or height < 0:
            raise ReplyError(b"ERR height or width cannot be negative")
        self.unit = _unit(unit)
        return -1.0, width * self.unit, height * self.unit

    def offload_if_slow(self, ctx: Session) -> None:
        """Offload the search to a child process if its geohash boxes contain many members."""
        count = 0
        for at in range(0, len(self.ranks), 2):
            count += self.ranks[at + 1] - self.ranks[at]
        offload(ctx, count * LOOKUP_NS)

    def find(self) -> tuple[list[bytes], vec[i64]]:
        """Run the search. Return the members to report and their indices in ``matches``."""
        if self.zset is None or self.shape is None:
            return [], vec[i64]()
        self._collect(self.zset, self.shape)
        # COUNT without ANY selects the nearest matches, so it implies ASC.
        order = self.order or (1 if self.count and not self.any else 0)
        indices = self.matches.select(order, self.count)
        ranks: list[int] = [self.matches.ranks[index] for index in indices]
        scores = self.zset.scores
        # Read the names of only the selected matches, since each read costs a CPU cache miss.
        if isinstance(scores, LargeScores):
            return scores.ranking.members_at(ranks), indices
        return [scores.members(rank, rank + 1)[0] for rank in ranks], indices

    def _collect(self, zset: SortedSet, shape: Shape) -> None:
        """Add the members in the area to ``matches``, in the order in which Redis finds them."""
        matches = self.matches
        for box in range(0, len(self.ranks), 2):
            start: i64 = self.ranks[box]
            stop: i64 = self.ranks[box + 1]
            scores = zset.scores.packed_scores(start, stop)
            for at in range(stop - start):
                score = read_f64_le(scores, 8 * at)
                distance = shape.distance_if_inside(score)
                if distance >= 0.0:
                    matches.add(start + at, score, distance)
                    if self.any and len(matches.ranks) == self.count:
                        return

    def describe(self, ctx: Session) -> Reply:
        """Run the search and return the reply, with the details that the WITH options request."""
        members, indices = self.find()
        if not (self.with_distance or self.with_hash or self.with_coordinates):
            return members
        return [self._describe_match(ctx, members[at], indices[at]) for at in range(len(members))]

    def _describe_match(self, ctx: Session, member: bytes, index: i64) -> Reply:
        reply: list[Reply]
        if self.with_distance:
            reply = [member, format_four_decimals(self.matches.distances[index] / self.unit)]
        else:
            reply = [member]
        if self.with_hash:
            reply.append(int(self.matches.scores[index]))
        if self.with_coordinates:
            reply.append(_coordinates(ctx, self.matches.scores[index]))
        return reply

    def list_scores(self) -> dict[bytes, float]:
        """Run the search and return the score to store for each member: geohash or distance."""
        members, indices = self.find()
        values = self.matches.distances if self.stores_distance else self.matches.scores
        unit = self.unit if self.stores_distance else 1.0
        return {members[at]: values[indices[at]] / unit for at in range(len(members))}


def _find_member(zset: SortedSet | None, member: bytes) -> tuple[float, float] | None:
    """Return a member's coordinates, or None if the key is missing.

    Raises ReplyError (NO_MEMBER) if the key exists but the member does not.
    """
    if zset is None:
        return None
    score = zset.score(member)
    if score is None:
        raise ReplyError(NO_MEMBER)
    return decode(score)


def _take_polygon(args: ArgumentCursor) -> list[tuple[float, float]]:
    """Consume the vertices after BYPOLYGON, as Valkey 9 parses them."""
    count = integer(args.take(), b"ERR invalid number of vertices")
    if count < 3 or args.remaining() < 2 * count:
        raise ReplyError(b"ERR GEOSEARCH BYPOLYGON must have at least 3 vertices")
    return [_take_coordinates(args) for _ in range(count)]


def _polygon_shape(polygon: list[tuple[float, float]]) -> Shape:
    """Return the shape of a polygon, centered on the mean of its vertices as 3D unit vectors."""
    x = y = z = 0.0
    for longitude, latitude in polygon:
        east, north = math.radians(longitude), math.radians(latitude)
        x += math.cos(north) * math.cos(east)
        y += math.cos(north) * math.sin(east)
        z += math.sin(north)
    center = math.degrees(math.atan2(y, x)), math.degrees(math.atan2(z, math.hypot(x, y)))
    size = 2 * max([haversine_distance(*center, *corner) for corner in polygon])
    return Shape(*center, -1.0, size, size, polygon)


def _search(ctx: Session, argv: list[bytes], first: int, kind: int) -> Reply:
    search = GeoSearch(ctx, argv, first, kind)
    target = argv[1] if kind == FOR_STORE else search.target
    if target is None:
        search.offload_if_slow(ctx)
        return search.describe(ctx)
    event = b"geosearchstore" if kind == FOR_STORE else b"georadiusstore"
    return store_scores(ctx, target, search.list_scores(), event)


_COST: Final = (
    "O(log(N)+C) for N members, of which C lie in the geohash cells that cover the area. Sorting "
    "or storing M matches adds O(M*log(M))"
)
_FROM: Final = "from=[FROMMEMBER member | fromlonlat=<FROMLONLAT longitude latitude>] "
_BY: Final = (
    "by=<circle=<<BYRADIUS radius> <M | KM | FT | MI>> | "
    "box=<<BYBOX width> height <M | KM | FT | MI>> | "
    "polygon=<<BYPOLYGON num-vertices:integer> longitude latitude "
    "[longitude latitude ...]>@9.0.0> "
)
_COUNT: Final = "count-block=[COUNT count [ANY]]"


@GROUP.command(
    "geosearch",
    -7,
    "readonly",
    keys=[key("RO access")],
    since="6.2.0",
    complexity=_COST,
    summary="Finds the members that lie in a circle, a box or a polygon.",
    syntax="key " + _FROM + _BY + "[ASC | DESC] " + _COUNT + " [WITHCOORD] [WITHDIST] [WITHHASH]",
    history=[("7.0.0", "Units may be in upper case.")],
)
def geosearch(ctx: Session, argv: list[bytes]) -> Reply:
    return _search(ctx, argv, 2, 0)


@GROUP.command(
    "geosearchstore",
    -8,
    "write denyoom",
    keys=[key("OW update"), key("RO access", 2)],
    since="6.2.0",
    complexity=_COST,
    summary="Like GEOSEARCH, but writes the matches to a sorted set.",
    syntax="destination source " + _FROM + _BY + "[ASC | DESC] " + _COUNT + " [STOREDIST]",
    history=[("7.0.0", "Units may be in upper case.")],
)
def geosearchstore(ctx: Session, argv: list[bytes]) -> Reply:
    return _search(ctx, argv, 3, FOR_STORE)


_HISTORY: Final = [
    ("6.2.0", "New option `ANY`."),
    ("7.0.0", "Units may be in upper case."),
]
_UNIT: Final = "radius <M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] "
_OPTIONS: Final = "count-block=[COUNT count [ANY]@6.2.0] [ASC | DESC]"
_STORE: Final = " store=[STORE key | STOREDIST key]"


def _stored_keys(start: int) -> list[KeySpec]:
    """Return the key specs for the source key and the keys after STORE and STOREDIST."""
    words = (b"STORE", b"STOREDIST")
    return [key("RO access"), *[KeySpec("OW update", keyword=w, start=start) for w in words]]


def _find_stored_keys(start: int, argv: Sequence[bytes]) -> list[tuple[int, tuple[str, ...]]]:
    """Return the source and every destination. A key spec would miss a repeated option's key."""
    found: list[tuple[int, tuple[str, ...]]] = [(1, ("RO", "access"))]
    at = start
    while at + 1 < len(argv):
        if argv[at].lower() in (b"store", b"storedist"):
            at += 1
            found.append((at, ("OW", "update")))
        at += 1
    return found


@GROUP.command(
    "georadius",
    -6,
    "write denyoom",
    keys=_stored_keys(6),
    key_finder=partial(_find_stored_keys, 6),
    since="3.2.0",
    complexity=_COST,
    summary="Finds the members in a circle around a position, and can store them.",
    syntax="key longitude latitude " + _UNIT + _OPTIONS + _STORE,
    history=_HISTORY,
    deprecated_since="6.2.0",
    replaced_by="`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument",
    doc_flags=["deprecated"],
)
def georadius(ctx: Session, argv: list[bytes]) -> Reply:
    return _search(ctx, argv, 2, BY_RADIUS)


@GROUP.command(
    "georadius_ro",
    -6,
    "readonly",
    keys=[key("RO access")],
    since="3.2.10",
    complexity=_COST,
    summary="Like GEORADIUS, but cannot store the matches.",
    syntax="key longitude latitude " + _UNIT + _OPTIONS,
    history=_HISTORY,
    deprecated_since="6.2.0",
    replaced_by="`GEOSEARCH` with the `BYRADIUS` argument",
    doc_flags=["deprecated"],
)
def georadius_ro(ctx: Session, argv: list[bytes]) -> Reply:
    return _search(ctx, argv, 2, BY_RADIUS | READ_ONLY)


@GROUP.command(
    "georadiusbymember",
    -5,
    "write denyoom",
    keys=_stored_keys(5),
    key_finder=partial(_find_stored_keys, 5),
    since="3.2.0",
    complexity=_COST,
    summary="Finds the members in a circle around one of them, and can store them.",
    syntax="key member " + _UNIT + _OPTIONS + _STORE,
    history=_HISTORY,
    deprecated_since="6.2.0",
    replaced_by="`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments",
    doc_flags=["deprecated"],
)
def georadiusbymember(ctx: Session, argv: list[bytes]) -> Reply:
    return _search(ctx, argv, 2, BY_RADIUS)


@GROUP.command(
    "georadiusbymember_ro",
    -5,
    "readonly",
    keys=[key("RO access")],
    since="3.2.10",
    complexity=_COST,
    summary="Like GEORADIUSBYMEMBER, but cannot store the matches.",
    syntax="key member " + _UNIT + _OPTIONS,
    history=_HISTORY,
    deprecated_since="6.2.0",
    replaced_by="`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments",
    doc_flags=["deprecated"],
)
def georadiusbymember_ro(ctx: Session, argv: list[bytes]) -> Reply:
    return _search(ctx, argv, 2, BY_RADIUS | READ_ONLY)
