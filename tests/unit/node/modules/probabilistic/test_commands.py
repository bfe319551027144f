"""The replies of BF.*, CF.* and CMS.*.

The figures that depend on hash functions are those that RedisBloom's own tests expect.
"""

from __future__ import annotations

import pytest

from sentrio.node.modules.probabilistic.commands import cuckoo
from tests.support.clients.wire import OK, Error, Reply, Simple
from tests.support.engine.inprocess import LocalClient, LocalServer

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"


def run(client: LocalClient, request: str) -> Reply:
    return client(*request.split())


def test_a_bloom_filter_scales_as_in_redis(client: LocalClient) -> None:
    run(client, "BF.RESERVE k 0.01 10")
    client("BF.MADD", "k", *range(100))
    assert run(client, "BF.DEBUG k") == [
        b"size:99",
        b"bytes:16 bits:128 hashes:8 hashwidth:64 capacity:10 size:10 ratio:0.005",
        b"bytes:32 bits:256 hashes:9 hashwidth:64 capacity:20 size:20 ratio:0.0025",
        b"bytes:72 bits:576 hashes:10 hashwidth:64 capacity:40 size:40 ratio:0.00125",
        b"bytes:160 bits:1280 hashes:11 hashwidth:64 capacity:80 size:29 ratio:0.000625",
    ]
    assert client("BF.MEXISTS", "k", *range(100)) == [1] * 100
    client("BF.INSERT", "larger", "ERROR", 0.001, "CAPACITY", 100, "ITEMS", *range(4000))
    assert run(client, "BF.CARD larger") == 3997


@pytest.mark.parametrize(("expansion", "layers"), [(1, 23), (2, 5), (4, 4)])
def test_bloom_expansion(client: LocalClient, expansion: int, layers: int) -> None:
    run(client, f"BF.RESERVE k 0.01 4 EXPANSION {expansion}")
    for item in range(100):
        client("BF.ADD", "k", item)
    assert run(client, "BF.INFO k FILTERS") == [layers]


def test_a_full_bloom_filter(client: LocalClient) -> None:
    full = Error(b"ERR non scaling filter is full")
    assert run(client, "BF.INSERT k CAPACITY 2 NONSCALING ITEMS a a b c a") == [1, 0, 1, full]
    assert run(client, "BF.ADD k c") == full
    assert run(client, "BF.ADD k a") == 0


@pytest.mark.parametrize(
    ("parameters", "layers"),
    [
        ("64 BUCKETSIZE 1", 18),
        ("64", 17),
        ("256 BUCKETSIZE 4 MAXITERATIONS 500", 4),
        ("64 EXPANSION 2", 5),
        ("64 EXPANSION 3 MAXITERATIONS 500", 3),
    ],
)
def test_a_cuckoo_filter_grows_as_in_redis(
    client: LocalClient, parameters: str, layers: int
) -> None:
    run(client, f"CF.RESERVE k {parameters}")
    client("CF.INSERT", "k", "ITEMS", *range(1000))
    assert f"items:1000 deletes:0 filters:{layers} " in repr(run(client, "CF.DEBUG k"))
    assert client("CF.MEXISTS", "k", *range(1000)) == [1] * 1000


def test_deletions_shrink_a_cuckoo_filter(client: LocalClient) -> None:
    client("CF.INSERT", "k", "CAPACITY", 64, "ITEMS", *range(300))
    assert [client("CF.DEL", "k", item) for item in range(20, 300)] == [1] * 280
    assert run(client, "CF.COMPACT k") == OK
    assert "items:20 deletes:0 filters:1 " in repr(run(client, "CF.DEBUG k"))
    assert client("CF.MEXISTS", "k", *range(20)) == [1] * 20


def test_a_full_cuckoo_filter(client: LocalClient) -> None:
    run(client, "CF.RESERVE fixed 4 EXPANSION 0")
    assert run(client, "CF.INSERT fixed ITEMS 1 2 3 4 5 6") == [1, 1, 1, 1, -1, -1]
    assert run(client, "CF.ADD fixed 5") == Error(b"Filter is full")
    assert run(client, "CF.MEXISTS fixed 1 2 3 4") == [1] * 4
    run(client, "CF.RESERVE k 4")
    assert [client("CF.ADD", "k", item) for item in range(124)] == [1] * 124
    assert run(client, "CF.ADD k 2048") == Error(b"Maximum expansions reached")


def test_copies_in_a_cuckoo_filter(client: LocalClient) -> None:
    requests = ["ADDNX", "ADDNX", "ADD", "COUNT", "DEL", "EXISTS", "DEL", "DEL", "COUNT"]
    assert [client(f"CF.{name}", "k", "a") for name in requests] == [1, 0, 1, 2, 1, 1, 1, 0, 0]


def test_cuckoo_info(client: LocalClient) -> None:
    run(client, "CF.RESERVE k 1000")
    facts = run(client, "CF.INFO k")
    assert isinstance(facts, list)
    assert facts[1::2] == [1080, 512, 1, 0, 0, 2, 1, 20]


def test_sketches(client: LocalClient) -> None:
    for key in "abc":
        assert run(client, f"CMS.INITBYPROB {key} 0.001 0.01") == OK
    assert run(client, "CMS.INCRBY a x 5 y 2 x 1") == [5, 2, 6]
    run(client, "CMS.INCRBY b x 1")
    assert run(client, "CMS.MERGE c 2 a b WEIGHTS 3 -2") == OK
    assert run(client, "CMS.MERGE c 2 c a") == OK
    assert run(client, "CMS.QUERY c x y z") == [22, 8, 0]
    assert run(client, "CMS.MERGE c 2 a b WEIGHTS 1 -7") == Error(b"CMS: MERGE overflow")
    facts = [Simple(b"width"), 2000, Simple(b"depth"), 7, Simple(b"count"), 30]
    assert run(client, "CMS.INFO c") == facts
    assert run(client, "CMS.INCRBY c x 4294967290 y 1") == [Error(b"CMS: INCRBY overflow"), 9]
    assert run(client, "CMS.QUERY c x") == [2**32 - 1]


@pytest.mark.parametrize(
    ("request_", "resp2", "resp3"),
    [
        ("BF.MADD b x y", b"*2 :0 :1", b"*2 #f #t"),
        ("BF.EXISTS string x", b":0", b"#f"),
        ("BF.INFO b size", b"*1 :296", b"%1 +Size :296"),
        ("CF.ADDNX c 1", b":0", b"#f"),
        ("CF.INSERT c ITEMS 4 5", b"*2 :1 :-1", b"*2 #t #f"),
        ("CF.INSERTNX c ITEMS 1 4 5", b"*3 :0 :1 :-1", b"*3 :0 :1 :-1"),
        ("CF.COUNT string x", b":0", b":0"),
        ("CF.EXISTS missing x", b":0", b"#f"),
        ("CF.SCANDUMP c 5", b"*2 :0 $-1", b"*2 :0 _"),
    ],
)
def test_protocols(server: LocalServer, request_: str, resp2: bytes, resp3: bytes) -> None:
    for protocol, expected in ((2, resp2), (3, resp3)):
        client = server.connect(protocol)
        for setup in ("FLUSHALL", "SET string x", "BF.INSERT b ERROR 0.001 ITEMS x"):
            run(client, setup)
        run(client, "CF.RESERVE c 4 EXPANSION 0")
        run(client, "CF.INSERT c ITEMS 1 2 3")
        client.send(*request_.split())
        assert b"".join(client.session.out).split() == expected.split()


ERRORS = {
    "BF.RESERVE k x 1": "ERR bad error rate",
    "BF.RESERVE k 1 1": "ERR error rate must be in the range (0.000000, 1.000000)",
    "BF.RESERVE k 0.1 0": "ERR capacity must be in the range [1, 1073741824]",
    "BF.RESERVE k 0.1 1 EXPANSION": "ERR no expansion",
    "BF.RESERVE k 0.1 1 EXPANSION 2 NONSCALING": "Nonscaling filters cannot expand",
    "BF.RESERVE k 5e-324 1": "ERR could not create filter",
    "BF.RESERVE k 1e-300 1000000000": "ERR Insufficient memory to create filter: it needs",
    "BF.SCANDUMP missing 0": "ERR not found",
    "BF.RESERVE bf 0.1 1": "ERR item exists",
    "BF.ADD cf x": WRONG_TYPE,
    "BF.INSERT k NOCREATE ITEMS x": "ERR not found",
    "BF.INSERT k CAPACITY 5 ITEMS": "ERR wrong number of arguments for 'bf.insert' command",
    "BF.INSERT k ERROR 2 ITEMS x": "Bad error rate",
    "BF.INSERT k WHAT ITEMS x": "Unknown argument received",
    "BF.INFO bf what": "Invalid information value",
    "BF.LOADCHUNK k 1 junk": "ERR received bad data",
    "BF.LOADCHUNK bf 9999 x": "ERR invalid offset - no link found",
    "BF.LOADCHUNK bf 146 xx": "ERR invalid chunk - Too big for current filter",
    "CF.RESERVE k 3": "Capacity must be in the range [2 * BUCKETSIZE, 1073741824]",
    "CF.RESERVE k 9 BUCKETSIZE 256": "BUCKETSIZE: value must be in the range [1, 255]",
    "CF.RESERVE k 9 EXPANSION": "ERR wrong number of arguments for 'cf.reserve' command",
    "CF.INSERT k CAPACITY 3 ITEMS x": "Capacity must be in the range [cf-bucket-size * 2, ",
    "CF.DEL bf x": "Not found",
    "CF.LOADCHUNK k 1 junk": "Invalid header",
    "CF.LOADCHUNK cf 1026 xx": "Couldn't load chunk!",
    "CMS.INITBYDIM bf 1 1": "CMS: key already exists",
    "CMS.INITBYDIM k 0 1": "CMS: invalid width",
    "CMS.INITBYDIM k 1 70000": "CMS: invalid depth: use at most 65536",
    "CMS.INITBYDIM k 1000000000 1000000000": "CMS: Insufficient memory to create the key",
    "CMS.INITBYPROB k 1e-320 0.5": "CMS: invalid init arguments",
    "CMS.INCRBY cms a 1 b -1": "CMS: Number cannot be negative",
    "CMS.QUERY k a": "CMS: key does not exist",
    "CMS.MERGE cms 2 cms": "CMS: wrong number of keys",
    "CMS.MERGE cms 1 cms WEIGHTS x": "CMS: invalid weight value",
    "CMS.MERGE cms 1 wide": "CMS: width/depth is not equal",
    "CONFIG SET bf-error-rate 1": "ERR CONFIG SET failed",
}


def test_errors_change_nothing() -> None:
    with LocalServer("--enable-debug-command", "yes") as server:
        client = server.connect()
        for setup in (
            "BF.ADD bf x",
            "CF.ADD cf x",
            "CMS.INITBYDIM cms 2 2",
            "CMS.INITBYDIM wide 3 2",
        ):
            run(client, setup)
        before = run(client, "DEBUG DIGEST")
        for request, text in ERRORS.items():
            reply = run(client, request)
            assert isinstance(reply, Error), request
            assert reply.text.decode().startswith(text), request
        assert run(client, "DEBUG DIGEST") == before


def test_acl_categories_and_keys(server: LocalServer, client: LocalClient) -> None:
    for category, count in (("bloom", 11), ("cuckoo", 14), ("cms", 6)):
        names = client("ACL", "CAT", category)
        assert isinstance(names, list)
        assert len(names) == count
    for key in ("mine", "shared", "secret"):
        run(client, f"CMS.INITBYDIM {key} 2 2")
    run(client, "ACL SETUSER ada on nopass ~mine %R~shared +@cms")
    ada = server.connect()
    ada("AUTH", "ada", "")
    assert run(ada, "CMS.MERGE mine 1 shared") == OK
    for request in ("CMS.MERGE mine 1 secret", "CMS.MERGE shared 1 mine", "BF.ADD mine x"):
        assert "NOPERM" in repr(run(ada, request))


@pytest.mark.parametrize(("iterations", "is_limited"), [(20, False), (200, True)])
def test_a_full_cuckoo_filter_stops_evicting_for_a_long_request(
    client: LocalClient, monkeypatch: pytest.MonkeyPatch, iterations: int, is_limited: bool
) -> None:
    """The limit shows only in that some items are refused which single requests would add."""
    monkeypatch.setattr(cuckoo, "MAX_FUTILE_EVICTIONS", 0)
    for key in ("many", "single"):
        run(client, f"CF.RESERVE {key} 256 BUCKETSIZE 1 EXPANSION 0 MAXITERATIONS {iterations}")
    many = client("CF.INSERT", "many", "ITEMS", *range(300))
    single = [1 if client("CF.ADD", "single", item) == 1 else -1 for item in range(300)]
    assert (many != single) == is_limited


def test_sketches_are_merged_across_blocks(client: LocalClient) -> None:
    amounts = {item: 2**31 + item for item in range(40)}
    for key in ("a", "b"):
        run(client, f"CMS.INITBYDIM {key} 9000 1")
    for item, amount in amounts.items():
        client("CMS.INCRBY", "a", item, amount)
    assert run(client, "CMS.MERGE b 2 a a WEIGHTS 3 -2") == OK
    assert client("CMS.QUERY", "b", *amounts) == list(amounts.values())
    assert run(client, "CMS.MERGE b 2 a a") == Error(b"CMS: MERGE overflow")
