"""Replies, errors, rights and the command log. Expected texts are those of Redis 8."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.clients.wire import (
    NULL,
    NULL_ARRAY,
    NULL_BULK,
    OK,
    Double,
    Error,
    Map,
    Set,
    Simple,
    info,
)
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log


def run(client: LocalClient, lines: str) -> Any:
    """Send requests that are separated by semicolons, and return the last reply."""
    return [client(*line.split()) for line in lines.split(";")][-1]


def rows(*samples: tuple[int, str]) -> list[Any]:
    return [[at, *(Simple(each.encode()) for each in text.split())] for at, text in samples]


def describe(client: LocalClient, key: str) -> dict[str, Any]:
    flat: Any = client("TS.INFO", key)
    return {name.text.decode(): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


@pytest.fixture
def linked(client: LocalClient) -> LocalClient:
    """A client, and a series `s` with one sample whose rule writes sums to `d`."""
    run(client, "TS.CREATE s; TS.CREATE d; TS.CREATERULE s d AGGREGATION sum 10; TS.ADD s 1 5")
    return client


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("TS.CREATE text", "ERR TSDB: key already exists"),
        ("TS.CREATE k RETENTION -1", "TSDB: Couldn't parse RETENTION"),
        ("TS.CREATE k CHUNK_SIZE 50", "ERR TSDB: CHUNK_SIZE value must be a multiple of 8"),
        ("TS.CREATE k LABELS a b,c", "ERR TSDB: Couldn't parse LABELS"),
        ("TS.CREATE k IGNORE 1 -1", "ERR TSDB: IGNORE arguments cannot be negative"),
        ("TS.ADD k 1 1 DUPLICATE_POLICY any", "ERR TSDB: Unknown DUPLICATE_POLICY"),
        ("TS.ADD k 1 inf", "ERR TSDB: invalid value"),
        ("TS.ADD k -1 1", "ERR TSDB: invalid timestamp, must be a nonnegative integer"),
        ("TS.ADD text 1 1", "ERR TSDB: the key is not a TSDB key"),
        ("TS.ADD s 1 1", "ERR TSDB: Error at upsert"),
        ("TS.ADD s 1 nan ON_DUPLICATE SUM", "ERR TSDB: Error at upsert"),
        ("TS.INCRBY s 1 TIMESTAMP 0", "TSDB: timestamp must be equal to or higher"),
        ("TS.MADD s 2 2 s", "ERR wrong number of arguments for 'ts.madd' command"),
        ("TS.GET text", "ERR WRONGTYPE Operation"),
        ("TS.DEL k - +", "ERR TSDB: the key does not exist"),
        ("TS.CREATERULE d s AGGREGATION sum 5", "ERR TSDB: the source key already has a source"),
        ("TS.CREATERULE s d AGGREGATION sum 5", "ERR TSDB: the destination key already has a src"),
        ("TS.DELETERULE d s", "ERR TSDB: compaction rule does not exist"),
        ("TS.RANGE s + +", "ERR TSDB: wrong fromTimestamp"),
        ("TS.RANGE s - + COUNT 0", "ERR TSDB: Invalid COUNT value"),
        ("TS.RANGE s - + ALIGN - AGGREGATION sum 5", "ERR TSDB: start alignment can only"),
        ("TS.RANGE s - + AGGREGATION sum,mean 5", "ERR TSDB: Unknown aggregation type"),
        ("TS.NRANGE 2 s d - + AGGREGATION sum 5", "ERR TSDB: the number of AGGREGATION"),
        ("TS.READ s $ BLOCK 10 1", "REFUSED TSDB: TS.READ cannot wait"),
        ("TS.QUERYINDEX a!=b", "ERR TSDB: please provide at least one matcher"),
        ("TS.MGET FILTER a=(b,", "ERR TSDB: failed parsing labels"),
        ("TS.MRANGE - + FILTER a=b GROUPBY a REDUCE twa", "ERR TSDB: Invalid reducer type"),
    ],
)
def test_an_error_changes_and_logs_nothing(
    server: LocalServer, linked: LocalClient, line: str, error: str
) -> None:
    linked("SET", "text", "x")
    log = follow_log(server)
    assert run(linked, line).text.startswith(error.encode())
    assert read_log(log) == []
    assert linked("DBSIZE") == 3


def test_what_telegraf_and_grafana_send(client: LocalClient) -> None:
    run(client, "ts.add idle 1000 99.5 LABELS host a; ts.add idle 2000 0.25 LABELS host a")
    assert run(client, "TS.ADD old 1000 1 host a") == 1000  # tags without LABELS are ignored
    labels, samples = [[b"host", b"a"]], rows((1000, "99.5"), (2000, "2.5E-1"))
    assert run(client, "ts.range idle 0 9000") == samples
    assert run(client, "ts.range idle 0 9000 AGGREGATION std.p 1000") == rows(
        (1000, "0"), (2000, "0")
    )
    assert run(client, "ts.get idle") == samples[1]
    assert run(client, "ts.queryindex host=a") == [b"idle"]
    assert run(client, "ts.mget WITHLABELS FILTER host=a") == [[b"idle", labels, samples[1]]]
    ranges = "ts.mrange 0 9000 AGGREGATION count 5000 WITHLABELS FILTER host=a"
    assert run(client, ranges) == [[b"idle", labels, rows((0, "2"))]]
    group = [*labels, [b"__reducer__", b"max"], [b"__source__", b"idle"]]
    assert run(client, f"{ranges} GROUPBY host REDUCE max") == [[b"host=a", group, rows((0, "2"))]]
    assert describe(client, "idle")["labels"] == labels


def test_a_decrement_starts_from_the_last_sample(client: LocalClient) -> None:
    run(client, "TS.DECRBY k 2 TIMESTAMP 1; TS.DECRBY k 3 TIMESTAMP 2; TS.DECRBY k -1 TIMESTAMP 2")
    assert run(client, "TS.RANGE k - +") == rows((1, "-2"), (2, "-4"))


def test_resp3(server: LocalServer) -> None:
    client = server.connect(3)
    run(client, "TS.ADD k 1 0.5 LABELS a b; TS.CREATE empty LABELS a b")
    sample: Any = [1, Double(b"0.5")]
    assert run(client, "TS.QUERYLABELS VALUES a") == Set([b"b"])
    missing = Map([(b"z", NULL)])
    assert run(client, "TS.MGET SELECTED_LABELS z FILTER a=b") == Map(
        [(b"empty", [missing, []]), (b"k", [missing, sample])]
    )
    assert run(client, "TS.MRANGE - + EXCLUDEEMPTY FILTER a=b") == Map(
        [(b"k", [Map([]), Map([(b"aggregators", [])]), [sample]])]
    )
    about = [Map([(b"reducers", [b"min"])]), Map([(b"sources", [b"empty", b"k"])])]
    assert run(client, "TS.MRANGE - + WITHLABELS FILTER a=b GROUPBY a REDUCE min") == Map(
        [(b"a=b", [Map([(b"a", b"b")]), *about, [sample]])]
    )


def test_nan_and_several_aggregators(client: LocalClient) -> None:
    run(client, "TS.ADD k 1 2; TS.MADD k 2 nan k 11 NaN k 31 1e308 k 32 1e308; TS.ADD j 2 7")
    assert run(client, "TS.RANGE k - + AGGREGATION avg 10") == rows((0, "2"), (30, "1E308"))
    assert run(
        client, "TS.RANGE k 0 19 AGGREGATION max,countnan,countall 10 BUCKETTIMESTAMP ~"
    ) == (rows((5, "2 1 2"), (15, "NaN 1 1")))
    joined = [[at, values] for at, *values in rows((2, "NaN 7"), (1, "2 NaN"))]
    assert run(client, "TS.NREVRANGE 2 k j 0 5") == joined


def test_empty_buckets_are_limited(client: LocalClient) -> None:
    run(client, "TS.ADD k 0 1; TS.ADD k 1700000000000 1")
    query = "k - + AGGREGATION sum 1 EMPTY"
    assert run(client, f"TS.RANGE {query}").text.startswith(b"REFUSED TSDB: EMPTY")
    assert run(client, f"TS.RANGE {query} COUNT 2") == rows((0, "1"), (1, "0"))
    assert run(client, f"TS.REVRANGE {query} COUNT 2")[1:] == rows((1699999999999, "0"))


def test_retention_and_ignore(linked: LocalClient) -> None:
    run(linked, "TS.ALTER s RETENTION 15 DUPLICATE_POLICY LAST IGNORE 5 1; TS.ADD s 20 1")
    assert run(linked, "TS.MADD s 25 2 s 26 2 s 10 1 missing 1 1") == [
        *(20, 26, Error(b"ERR TSDB: Timestamp is older than retention")),
        Error(b"ERR TSDB: the key is not a TSDB key"),
    ]
    assert run(linked, "TS.READ s -") == rows((20, "1"), (26, "2"))
    assert describe(linked, "s").items() >= {"totalSamples": 2, "firstTimestamp": 20}.items()
    assert run(linked, "TS.DEL s 12 20").text.startswith(b"ERR TSDB: When a series has compactions")


def test_the_log_depends_on_neither_time_nor_directives(server: LocalServer) -> None:
    client, log = server.connect(), follow_log(server)
    run(client, "CONFIG SET ts-retention-policy 5000 ts-duplicate-policy sum")
    now = run(client, "TS.ADD k * 1 LABELS a b; TS.MADD k * 2 k 1 1; TS.INCRBY k 4")
    settings = "RETENTION 5000 ENCODING COMPRESSED CHUNK_SIZE 4096 DUPLICATE_POLICY sum IGNORE 0 0"
    assert [b" ".join(request).decode() for request in read_log(log)] == [
        *("MULTI", f"TS.CREATE k {settings} LABELS a b", f"TS.ADD k {now} 1", "EXEC"),
        *(f"TS.ADD k {now} 2", f"TS.INCRBY k 4 TIMESTAMP {now}"),
    ]
    assert run(client, "TS.GET k") == rows((now, "7"))[0]


def test_directives_give_a_new_series_its_rules_and_settings(server: LocalServer) -> None:
    client, log = server.connect(), follow_log(server)
    policy = "sum:10m:1h;std.p:1d:0s:6h;max:1M:0m"
    assert client("CONFIG", "SET", "ts-compaction-policy", policy) == OK
    run(client, "CONFIG SET ts-encoding uncompressed ts-chunk-size-bytes 64")
    run(client, "CONFIG SET ts-ignore-max-time-diff 3 ts-ignore-max-val-diff 0.5")
    run(client, "SET k_MAX_60000 taken; TS.CREATE plain; TS.ADD k 1 2 LABELS a b; TS.ADD k 11 1")
    source, sums = describe(client, "k"), describe(client, "k_SUM_10")
    assert [rule[0] for rule in source["rules"]] == [b"k_SUM_10", b"k_STD.P_86400000_21600000"]
    assert (source["chunkSize"], source["ignoreMaxTimeDiff"]) == (64, 3)
    assert (source["ignoreMaxValDiff"], source["chunkType"]) == (b"0.5", Simple(b"compressed"))
    assert sums["labels"] == [[b"a", b"b"], [b"aggregation", b"SUM"], [b"time_bucket", b"10"]]
    assert (sums["retentionTime"], sums["chunkType"]) == (3_600_000, Simple(b"uncompressed"))
    assert run(client, "TS.RANGE k_SUM_10 - +") == rows((0, "2"))
    assert describe(client, "plain")["rules"] == []
    requests = read_log(log)
    run(client, "CONFIG SET ts-chunk-size-bytes 128 ts-encoding compressed; FLUSHALL")
    for request in requests:
        client(*request)
    assert (describe(client, "k"), describe(client, "k_SUM_10")) == (source, sums)


@pytest.mark.parametrize(
    "setting",
    [
        *(f"ts-compaction-policy {each}" for each in ("sum:1s", "sum:0s:1s", "odd:1s:1s")),
        *("ts-chunk-size-bytes 50", "ts-ignore-max-val-diff -1"),
    ],
)
def test_an_invalid_directive_is_refused(client: LocalClient, setting: str) -> None:
    assert run(client, f"CONFIG SET {setting}").text.startswith(b"ERR CONFIG SET failed")


def test_the_internal_commands_cannot_damage_a_series(linked: LocalClient) -> None:
    before = run(linked, "DUMP s"), run(linked, "DUMP d"), run(linked, "TS._LINKS s")
    for words in ("RULE x sum 0 0", "RULE x odd 1 0", "PUT s short", "DEL s -1 5", "OTHER x"):
        assert isinstance(run(linked, f"TS._RELINK d {words}"), Error)
    for words in ("s RULE s sum 1 0", "s MOVED d s", "d PUT other 0123456789abcdef"):
        assert run(linked, f"TS._RELINK {words}") == OK
    assert (run(linked, "DUMP s"), run(linked, "DUMP d"), run(linked, "TS._LINKS s")) == before


def test_a_forged_rename_cannot_end_the_rule_of_other_users(linked: LocalClient) -> None:
    run(linked, "ACL SETUSER u on nopass +@timeseries +rename +auth ~own %W~new; AUTH u any")
    run(linked, "TS.CREATE own; TS._RELINK own RULE s sum 10 0")
    assert run(linked, "TS._RELINK own RENAME d").text.startswith(b"NOPERM")
    assert run(linked, "RENAME own new") == OK
    run(linked, "AUTH default any")
    assert [rule[0] for rule in describe(linked, "s")["rules"]] == [b"d"]


def test_a_rule_follows_both_keys_through_renames(linked: LocalClient) -> None:
    run(linked, "MULTI; RENAME s t; RENAMENX d e; TS.ADD t 10 1; EXEC")
    assert run(linked, "TS.RANGE e - + LATEST") == rows((0, "5"), (10, "1"))
    assert describe(linked, "t")["rules"] == [[b"e", 10, Simple(b"SUM"), 0]]
    assert describe(linked, "e")["sourceKey"] == b"t"


@pytest.mark.parametrize(
    "lines", ["DEL d", "MOVE d 1", "SET d x; DEL d", "PEXPIRE d -1", "TS.DELETERULE s d; DEL d"]
)
def test_a_rule_ends_with_its_destination(linked: LocalClient, lines: str) -> None:
    run(linked, f"{lines}; TS.CREATE d")
    assert describe(linked, "s")["rules"] == []
    assert run(linked, "TS.ADD s 10 1; TS.GET d") == []
    assert run(linked, "TS.CREATERULE d s AGGREGATION sum 10") == OK


def test_a_copy_has_no_rules_and_no_shared_samples(linked: LocalClient) -> None:
    run(linked, "COPY s c; TS.ADD c 10 1; COPY s t DB 1; DEL s; RENAME c s; TS.ADD s 20 1")
    assert run(linked, "TS.GET d LATEST") == []
    assert describe(linked, "d")["sourceKey"] == NULL_BULK
    assert run(linked, "SELECT 1; TS.RANGE t - +") == rows((1, "5"))


def test_a_closed_bucket_is_a_change_of_the_destination(
    server: LocalServer, linked: LocalClient
) -> None:
    listener = server.connect()
    run(linked, "CONFIG SET notify-keyspace-events Kd; WATCH d")
    listener("SUBSCRIBE", "__keyspace@0__:d")
    assert run(linked, "TS.ADD s 10 1; MULTI; PING; EXEC") == NULL_ARRAY
    assert listener.read() == [b"message", b"__keyspace@0__:d", b"ts.add:dest"]


def test_queries_see_only_live_keys_of_their_database(
    server: LocalServer, client: LocalClient
) -> None:
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0; TS.CREATE a LABELS x 1; TS.CREATE b LABELS x 1")
    before = int(info(client, "memory")["used_memory"])
    assert run(client, "TS.QUERYINDEX x=1") == [b"a", b"b"]
    assert int(info(client, "memory")["used_memory"]) > before + 500
    run(client, "PEXPIRE a 5")
    server.advance(1)
    assert run(client, "TS.QUERYINDEX x=1") == [b"b"]
    assert run(client, "SELECT 1; TS.QUERYINDEX x=1") == []
    assert run(client, "SWAPDB 0 1; TS.QUERYINDEX x=1") == [b"b"]
    assert client("EVAL", "return redis.call('TS.QUERYINDEX', 'x=1')[1]", 0) == b"b"


def test_acl_rules(client: LocalClient) -> None:
    run(client, "TS.CREATE a:cpu LABELS x 1 y 1; TS.CREATE secret LABELS x 1 z 1")
    run(client, "ACL SETUSER ada on nopass %R~*:cpu %W~* +@timeseries -@write; AUTH ada x")
    assert run(client, "TS.MGET FILTER x=1 y=1") == [[b"a:cpu", [], []]]
    for line in ("TS.MGET FILTER x=1", "TS.MRANGE - + FILTER x=1", "TS.NRANGE 1 secret - +"):
        assert run(client, line).text.startswith(b"NOPERM")
    assert run(client, "TS.QUERYINDEX x=1") == [b"a:cpu"]
    assert run(client, "TS.QUERYLABELS LABELS") == [b"x", b"y"]
