"""The table of requests for time series, which no server of the differential tests has."""

from __future__ import annotations

from typing import Final

from tests.differential.grammar import Command, among, keys, optional, options, sequence, some

key = keys(b"ts1", b"ts2", b"ts3")
timestamp = among(*(b"%d" % number for number in (0, 1, 9, 10, 11, 25, 26, 40, 77, 78, 300)))
value = among(b"0", b"1", b"2.5", b"-0.1", b"1e308", b"nan")
policy = among(b"BLOCK", b"FIRST", b"LAST", b"MIN", b"MAX", b"SUM")
aggregator = among(b"avg", b"sum", b"range", b"first", b"last", b"std.s", b"twa", b"countnan")
settings = options(
    sequence(b"RETENTION", among(b"0", b"50")),
    sequence(b"CHUNK_SIZE", among(b"48", b"64")),
    sequence(b"ENCODING", among(b"COMPRESSED", b"UNCOMPRESSED")),
    sequence(b"DUPLICATE_POLICY", policy),
    sequence(b"IGNORE", b"1", b"1"),
)
labels = optional(b"LABELS", b"origin", among(b"table", b"other"))
buckets = optional(b"AGGREGATION", aggregator, among(b"7", b"100"), optional(b"EMPTY"))

COMMANDS: Final = [
    Command("TS.CREATE", key, settings, labels, weight=3),
    Command("TS.ALTER", key, settings, labels),
    Command("TS.ADD", key, timestamp, value, optional(b"ON_DUPLICATE", policy), weight=6),
    Command("TS.MADD", some(key, timestamp, value, most=6), weight=3),
    *(Command(name, key, value, b"TIMESTAMP", timestamp) for name in ("TS.INCRBY", "TS.DECRBY")),
    Command("TS.DEL", key, timestamp, timestamp, weight=2),
    Command(
        "TS.CREATERULE", key, key, b"AGGREGATION", aggregator, b"10", among(b"0", b"3"), weight=4
    ),
    Command("TS.DELETERULE", key, key),
    Command("TS.GET", key, optional(b"LATEST")),
    *(
        Command(name, key, b"-", b"+", b"LATEST", b"COUNT", b"50", buckets)
        for name in ("TS.RANGE", "TS.REVRANGE")
    ),
    Command("TS.NRANGE", b"2", key, key, b"-", b"+"),
    Command("TS.READ", key, timestamp),
    Command("COPY", key, key, b"REPLACE"),
    Command("RENAME", key, key),
    Command("DEL", key),
]
