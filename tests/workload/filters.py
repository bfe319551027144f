"""The table of requests for filters and sketches, which no server of the differential tests has."""

from __future__ import annotations

from struct import pack
from typing import Final

from tests.differential.grammar import Command, among, counted, keys, optional, options, some

bloom = keys(b"bf1", b"bf2")
cuckoo = keys(b"cf1", b"cf2")
sketch = keys(b"cms1", b"cms2")
item = among(*(b"item%d" % number for number in range(24)))
items = some(item, most=12)
amount = among(b"0", b"1", b"7", b"4294967290")
iterator = among(b"0", b"1", b"5", b"9")

# The headers of empty filters with one layer of eight bytes.
BLOOM_HEADER: Final = pack("<QIIIQQQddIQB", 0, 1, 5, 2, 8, 64, 0, 0.05, 6.24, 5, 3, 0)
CUCKOO_HEADER: Final = pack("<QQQQHHH", 0, 4, 0, 1, 2, 20, 1)

# The filters are tiny, so that they soon grow, evict, compact and become full.
COMMANDS: Final = [
    Command("BF.RESERVE", bloom, b"0.1", b"2", optional(among(b"NONSCALING")), weight=2),
    Command("BF.ADD", bloom, item, weight=2),
    Command("BF.MADD", bloom, items),
    Command("BF.INSERT", bloom, b"CAPACITY", b"1", options(b"NOCREATE"), b"ITEMS", items, weight=2),
    Command("BF.EXISTS", bloom, item),
    Command("BF.MEXISTS", bloom, items),
    *(Command(name, bloom) for name in ("BF.CARD", "BF.INFO", "BF.DEBUG")),
    Command("BF.SCANDUMP", bloom, iterator),
    Command("BF.LOADCHUNK", bloom, iterator, among(BLOOM_HEADER, b"abcd")),
    Command("CF.RESERVE", cuckoo, b"4", b"EXPANSION", among(b"0", b"1", b"2"), weight=2),
    *(Command(name, cuckoo, item) for name in ("CF.ADD", "CF.ADDNX", "CF.EXISTS", "CF.COUNT")),
    Command("CF.INSERT", cuckoo, b"CAPACITY", b"4", b"ITEMS", items, weight=3),
    Command("CF.INSERTNX", cuckoo, b"ITEMS", items),
    Command("CF.DEL", cuckoo, item, weight=4),
    Command("CF.MEXISTS", cuckoo, items),
    *(Command(name, cuckoo) for name in ("CF.COMPACT", "CF.INFO", "CF.DEBUG")),
    Command("CF.SCANDUMP", cuckoo, iterator),
    Command("CF.LOADCHUNK", cuckoo, iterator, among(CUCKOO_HEADER, b"abcd")),
    Command("CMS.INITBYDIM", sketch, b"4", b"2", weight=3),
    Command("CMS.INITBYPROB", sketch, b"0.5", b"0.3"),
    Command("CMS.INCRBY", sketch, some(item, amount), weight=3),
    Command("CMS.QUERY", sketch, items),
    Command("CMS.MERGE", sketch, counted(sketch)),
    Command("CMS.MERGE", sketch, b"2", sketch, sketch, b"WEIGHTS", b"2", among(b"1", b"-1")),
    Command("CMS.INFO", sketch),
    *(Command("COPY", key, key, b"REPLACE") for key in (bloom, cuckoo, sketch)),
]
