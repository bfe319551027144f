"""XADD and XTRIM with regard to consumer groups: what the command log says about it."""

from __future__ import annotations

import random

import pytest

from tests.support.clients.wire import Null
from tests.support.engine.inprocess import LocalClient, LocalServer, follow_log, read_log


def describe(client: LocalClient) -> list[object]:
    """Return a stream's entries, counters, and pending entries without the times of deliveries."""
    found: list[object] = [client("XRANGE", "s", "-", "+")]
    for group in "gh":
        pending = client("XPENDING", "s", group, "-", "+", 99)
        assert isinstance(pending, list)
        found += [note[:2] for note in pending if isinstance(note, list)]
    about = client("XINFO", "STREAM", "s")
    assert isinstance(about, list)
    for name in (b"max-deleted-entry-id", b"entries-added"):
        found.append(about[about.index(name) + 1])
    return found


def test_log() -> None:
    """Older servers know the commands, unless entries were spared."""
    with LocalServer() as server:
        client = server.connect()
        for number in range(1, 9):
            client("XADD", "s", number, "f", "v")
        client("XGROUP", "CREATE", "s", "g", 0)
        client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
        client("XACK", "s", "g", 1, 3, 4, 8)
        log = follow_log(server)
        for request, reply, logged in (
            ("XTRIM s MAXLEN 7 KEEPREF", 1, [b"XTRIM s MAXLEN = 7"]),
            ("XTRIM s MAXLEN 6 ACKED", 1, [b"XTRIM s MINID = 3-1 ACKED"]),
            ("XTRIM s MAXLEN 6 ACKED", 0, []),
            (
                "XTRIM s MINID ~ 5 DELREF",
                2,
                [b"MULTI", b"XACK s g 2-0", b"XTRIM s MAXLEN = 4", b"EXEC"],
            ),
            ("XADD s ACKED 9 f v", b"9-0", [b"XADD s 9-0 f v"]),
            ("XADD s MAXLEN 0 ACKED 10 f v", b"10-0", [b"XADD s MINID = 8-1 ACKED 10-0 f v"]),
            (
                "XADD s DELREF MAXLEN 1 11-* f v",
                b"11-0",
                [b"MULTI", b"XACK s g 5-0 6-0 7-0", b"XADD s MAXLEN = 1 11-0 f v", b"EXEC"],
            ),
        ):
            assert client(*request.split()) == reply
            assert [b" ".join(argv) for argv in read_log(log)] == logged, request


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_replica_trims_the_same_entries_as_its_master(seed: int) -> None:
    """Their blocks end elsewhere."""
    rng = random.Random(seed)
    with (
        LocalServer("--stream-node-max-entries", "3") as master,
        LocalServer("--stream-node-max-entries", "4") as replica,
    ):
        log = follow_log(master)
        above, below = master.connect(), replica.connect()
        below.session.from_master = True
        for name in "gh":
            above("XGROUP", "CREATE", "s", name, 0, "MKSTREAM")
        for _ in range(60):
            policy = rng.choice(("KEEPREF", "DELREF", "ACKED", "ACKED"))
            threshold = rng.choice(
                (f"MAXLEN {rng.randrange(12)}", f"MINID 5-{rng.randrange(40)}")
            ).split()
            if rng.random() < 0.5:
                threshold.insert(1, "~")
                threshold += ["LIMIT", str(rng.randrange(9))]
            name = rng.choice("gh")
            above(*["XADD", "s", "5-*", "f", "v"])
            above("XGROUP", "CREATE", "s", name, 0)
            for words in rng.sample(
                (
                    *[["XADD", "s", "5-*", "f", "v"]] * 4,
                    ["XADD", "s", *threshold, policy, "5-*", "f", "v"],
                    ["XTRIM", "s", *threshold, policy],
                    f"XREADGROUP GROUP {name} c COUNT {rng.randrange(1, 6)} STREAMS s >".split(),
                    ["XACK", "s", name, *[f"5-{rng.randrange(90)}" for _ in range(20)]],
                    f"XDEL s 5-{rng.randrange(90)}".split(),
                    f"XDELEX s {policy} IDS 1 5-{rng.randrange(90)}".split(),
                ),
                3,
            ):
                above(*words)
            for argv in read_log(log):
                below(*argv)
            assert describe(below) == describe(above)


def read_about(client, *words):
    reply = client("XINFO", *words, "s")
    fields = reply[0] if words == ("GROUPS",) else reply
    return dict(zip(fields[::2], fields[1::2], strict=True))


@pytest.mark.parametrize("policy", [(), ("KEEPREF",), ("DELREF",), ("ACKED",)])
def test_trimming_leaves_no_block_of_only_deleted_entries(client, policy):
    """Redis refuses a snapshot that has one."""
    for number in (5, 6, 7):
        client("XADD", "s", number, "n", number)
    client("XGROUP", "CREATE", "s", "g", "$")
    client("XDEL", "s", 7)
    assert client("XTRIM", "s", "MINID", 7, *policy) == 2
    assert read_about(client, "STREAM")[b"radix-tree-keys"] == 0
    assert client("XADD", "s", 8, "n", 8) == b"8-0"


def test_xsetid_makes_no_lag_negative(server, client):
    for number in range(1, 31):
        client("XADD", "s", number, "n", number)
    client("XGROUP", "CREATE", "s", "g", 0)
    client("XREADGROUP", "GROUP", "g", "worker", "STREAMS", "s", ">")
    client("XTRIM", "s", "MAXLEN", 5)
    log = follow_log(server)
    client("XSETID", "s", 30, "ENTRIESADDED", 5)
    group = read_about(client, "GROUPS")
    assert (group[b"entries-read"], group[b"lag"]) == (5, 0)
    assert [b"XGROUP", b"SETID", b"s", b"g", b"30-0", b"ENTRIESREAD", b"5"] in read_log(log)


def test_an_impossible_count_of_read_entries_loads_as_unknown(server, client):
    client("XADD", "s", 1, "n", 1)
    client("XGROUP", "CREATE", "s", "g", 0)
    server.engine.keyspace.databases[0].find(b"s").groups[b"g"].entries_read = -5
    client("RESTORE", "s", 0, client("DUMP", "s"), "REPLACE")
    assert isinstance(read_about(client, "GROUPS")[b"entries-read"], Null)
