"""`sentrio console`, as far as no browser is needed: keys, prompt, actions, logins and attacks."""

from __future__ import annotations

import html
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import httpx
import pytest
import redis
import trustme

from bench.slow_disk import delay_fsyncs
from sentrio.node.protocol.slots import key_slot
from sentrio.node.system.parent import is_running
from sentrio.testing import (
    SENTRIO,
    Cluster,
    Sentinels,
    Server,
    free_port_range,
    scale_timeout,
    wait_until,
)
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.support.clients.wire import Client
from tests.support.machines.hosts import Network, find_obstacle
from tests.support.operator.consoles import Visitor, extract_text, running_console, running_up

PASSWORD = "correct horse"


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, str]]:
    backups = str(tmp_path_factory.mktemp("backups"))
    with (
        Cluster(shards=2) as cluster,
        running_console(cluster[0].endpoint, "--backup-dir", backups) as (url, _),
    ):
        yield cluster, url


@pytest.fixture
def cluster(shared: tuple[Cluster, str]) -> Cluster:
    shared[0].wait_until_healthy()
    for master in shared[0].masters:
        master.call("FLUSHALL")
    return shared[0]


@pytest.fixture
def visitor(shared: tuple[Cluster, str], cluster: Cluster) -> Iterator[Visitor]:
    with Visitor(shared[1]) as visitor:
        for master in cluster.masters:
            visitor.wait_for("/", f"{master.endpoint} master up")
        yield visitor


def find_link(response: httpx.Response, label: str) -> str:
    found = re.search(rf'href="([^"]*)">(?:{label})<', response.text)
    return html.unescape(found[1]) if found else ""


def page_through(visitor: Visitor, url: str, pattern: str) -> list[str]:
    """Return all matches on a page and on those that follow it."""
    found = []
    while url:
        response = visitor.get(url)
        text = extract_text(response)
        if "answer within" in text:
            raise TimeoutError(text)
        found += re.findall(pattern, text)
        url = find_link(response, "Next page|Keep searching")
    return found


def test_a_search_covers_all_shards(cluster: Cluster, visitor: Visitor) -> None:
    client = cluster.cluster_client()
    client.mset_nonatomic({f"user:{n}": n for n in range(300)})
    client.rpush("user:list", "x")
    found = page_through(visitor, "/keys?pattern=user:*&type=string", r"user:\w+")
    assert set(found) == {f"user:{n}" for n in range(300)}
    assert "user:list list 1" in visitor.read("/keys", pattern="user:list")
    assert "No keys found" in visitor.read("/keys", pattern="user:*", db=0, type="zset")
    assert "DB index is out of range" in visitor.read("/keys", db=99)


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sentrio", "redis 7", "redis 8", "valkey"])
def test_every_element_of_every_type_is_on_some_page(engine: str) -> None:
    programs = {"redis 7": require_oracle, "redis 8": require_newest, "valkey": require_valkey}
    with (
        Server(engine=programs[engine]() if engine in programs else "") as server,
        running_console(server[0].endpoint) as (url, _),
        Visitor(url) as visitor,
    ):
        names = [f"e{n:04}{'.' * 70}" for n in range(300)]
        client = server.client()
        client.set("string", " ".join(name.ljust(127) for name in names))
        client.rpush("list", *names)
        client.sadd("set", *names)
        client.hset("hash", mapping=dict.fromkeys(names, "v"))
        client.zadd("zset", {name: n for n, name in enumerate(names)})
        for name in names:
            client.xadd("stream", {"field": name})
        client.xgroup_create("stream", "packers", "0")
        visitor.wait_for("/", "Healthy")
        for kind in ("string", "list", "set", "hash", "zset", "stream"):
            found = page_through(visitor, f"/keys/value?name={kind}", r"e\d{4}\.+")
            assert sorted(found) == names, kind
        assert "packers 0 0 0-0" in visitor.read("/keys/value", name="stream")
        visitor.post("/keys/analysis", data={"task": "hot"})
        if engine in ("redis 7", "valkey"):
            visitor.wait_for("/keys/analysis", "do not track hot keys")
            client.config_set("maxmemory-policy", "allkeys-lfu")
            visitor.post("/keys/analysis", data={"task": "hot"})
            visitor.wait_for("/keys/analysis", "LFU counter")
        else:
            wait_until(
                lambda: (
                    client.llen("list") and "Processor time list" in visitor.read("/keys/analysis")
                ),
                "the hot key",
            )


def test_the_analysis_shows_the_keys_that_cross_shards(cluster: Cluster, visitor: Visitor) -> None:
    cluster.router.call("MSET", "{a}cart:17", 1, "{b}total:17", 1)
    visitor.wait_for("/keys/analysis", "{a}cart:* {b}total:* {*} 1")


@pytest.mark.long
def test_a_document_is_indented_and_paged(cluster: Cluster, visitor: Visitor) -> None:
    cluster.master_of("order").call("JSON.SET", "order", "$", str(list(range(300))))
    assert "[ 0, 1, 2," in visitor.read("/keys/value", name="order")
    assert "298, 299 ]" in visitor.read("/keys/value", name="order", at="200")


def test_indexes_are_listed_with_the_figures_of_all_shards(
    cluster: Cluster, visitor: Visitor
) -> None:
    visitor.wait_for("/keys/indexes", "No indexes")
    cluster.masters[0].call("FT.CREATE", "books", "PREFIX", 1, "book:", "SCHEMA", "n", "NUMERIC")
    for number in [*range(20), "many"]:
        cluster.master_of(f"book:{number}").call("HSET", f"book:{number}", "n", number)
    visitor.wait_for("/keys/indexes", "books ready Documents 20")
    visitor.wait_for("/keys/indexes", "book:* n NUMERIC 1 indexing failure. book:many: Invalid")


def test_a_time_series_is_charted_and_paged(cluster: Cluster, visitor: Visitor) -> None:
    master = cluster.master_of("load")
    master.call("TS.CREATE", "load", "LABELS", "host", "<a>")
    master.call("TS.MADD", *(word for n in range(1200) for word in ("load", n, str(n / 2))))
    page = visitor.read("/keys/value", name="load", at="1001")
    assert "Each point is the average of 2 ms." in page
    assert "host=<a> Value" in page
    assert "Timestamp Value 1001 500.5 1002 501" in page


def test_huge_elements_are_not_read(cluster: Cluster, visitor: Visitor) -> None:
    client, huge = cluster.cluster_client(), b"x" * (10 << 20)
    client.hset("{a}hash", mapping={"huge": huge, "small": "visible"})
    client.rpush("{a}list", huge)
    client.set("{a}string", huge)
    owner = cluster.master_of("{a}")
    before = int(owner.info("stats")["total_net_output_bytes"])
    page = visitor.read("/keys/value", name="{a}hash")
    assert "small visible" in page
    assert "huge 10,485,760 bytes, too large to show" in page
    assert "the console does not" in visitor.read("/keys/value", name="{a}list")
    assert "Next page" in visitor.read("/keys/value", name="{a}string")
    assert int(owner.info("stats")["total_net_output_bytes"]) - before < 1 << 20
    assert "too long" in visitor.run("GET {a}string", target=owner.endpoint)[0]


def test_a_key_is_found_while_its_slot_moves(cluster: Cluster, visitor: Visitor) -> None:
    source, slot = cluster.master_of("moving"), key_slot(b"moving")
    (target,) = (master for master in cluster.masters if master is not source)
    target.call("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
    source.call("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
    try:
        assert visitor.run("SET moving half-way", target=source.endpoint) == ["OK"]
        assert "Value half-way" in visitor.read("/keys/value", name="moving")
        assert "moving string 8" in visitor.read("/keys", pattern="mov*")
    finally:
        target.call("FLUSHALL")
        for node in (source, target):
            node.call("CLUSTER", "SETSLOT", slot, "STABLE")


def test_memory_by_prefix_and_the_biggest_keys(cluster: Cluster, visitor: Visitor) -> None:
    client = cluster.cluster_client()
    client.mset_nonatomic({f"a*:{n}": n for n in range(700)} | {"ab:1": "x" * 500_000, "plain": 1})
    visitor.post("/keys/analysis", data={"task": "memory"})
    page = visitor.wait_for("/keys/analysis", "in 702 keys.")
    assert re.search(r"ab:\* 1 [\d.]+K a\*:\* 700 .* Other keys 1 .* Key Memory ab:1 ", page)
    link = find_link(visitor.get("/keys/analysis"), r"a\*:\*")
    assert set(page_through(visitor, link, r"a.:(?=\d)")) == {"a*:"}


@pytest.mark.long
def test_a_search_or_an_analysis_does_not_suspend_colocation() -> None:
    with (
        Cluster(shards=2, replicas=0) as cluster,
        running_console(cluster[0].endpoint) as (url, _),
        Visitor(url) as visitor,
    ):
        cluster.router.call("MSET", "a", 1, "b", 1)
        visitor.wait_for("/", f"{cluster[0].endpoint} master up")
        assert {"a", "b"} <= set(visitor.read("/keys").split())
        for task, text in (("memory", "in 2 keys."), ("hot", "No key was used")):
            visitor.post("/keys/analysis", data={"task": task})
            visitor.wait_for("/keys/analysis", text)
            for master in cluster.masters:
                assert "cluster_colocation_suspended_by:\r\n" in master.call("CLUSTER", "INFO")


def test_a_hot_key_links_to_its_database(cluster: Cluster, visitor: Visitor) -> None:
    with redis.Redis(*cluster.router.address, db=3) as client:
        visitor.post("/keys/analysis", data={"task": "hot"})
        wait_until(lambda: client.incr("busy") and "time busy" in visitor.read("/keys/analysis"))
    link = find_link(visitor.get("/keys/analysis"), "busy")
    assert "Database 3" in extract_text(visitor.get(link))


def test_long_elements_and_entries_are_shown_whole(cluster: Cluster, visitor: Visitor) -> None:
    client, long = cluster.cluster_client(), ["x" * 2999 + end for end in "ab"]
    client.sadd("set", *long)
    client.rpush("list", *long)
    client.hset("hash", mapping=dict(enumerate(long)))
    for name in ("set", "list", "hash"):
        page = visitor.read("/keys/value", name=name)
        assert all(f"All 3,000 bytes {each}" in page for each in long)
    client.xadd("stream", {f"field{n}": n for n in range(60)})
    assert len(re.findall(r"field\d+", visitor.read("/keys/value", name="stream"))) == 60


@pytest.mark.parametrize(
    ("words", "kind", "text"),
    [
        ("BF.RESERVE k 0.01 1234", "MBbloom--", "Capacity 1,234"),
        ("CF.RESERVE k 1000 BUCKETSIZE 4", "MBbloomCF", "Bucket size 4"),
        ("CMS.INITBYDIM k 77 5", "CMSk-TYPE", "width 77 depth 5"),
    ],
)
def test_a_filter_is_found_by_its_type_and_described(
    cluster: Cluster, visitor: Visitor, words: str, kind: str, text: str
) -> None:
    cluster.router.call(*words.split())
    assert f"<option>{kind}<" in visitor.get("/keys").text
    assert f"k {kind}" in visitor.read("/keys", type=kind)
    assert text in visitor.read("/keys/value", name="k", at="1")


def test_each_name_looks_different_and_finds_its_key(cluster: Cluster, visitor: Visitor) -> None:
    names = [b"\xff\x00\x01", rb"\xff\x00\x01", b"", b'""', b"a[1]", b"a1", b"a1 ", b"\xc3\xa9\n*"]
    cluster.cluster_client().mset_nonatomic(dict.fromkeys(names, 1))

    def search(pattern: str) -> list[str]:
        page = visitor.get("/keys", params={"pattern": pattern}).text
        return [html.unescape(each) for each in re.findall(r'<a class="key".*?>(.*?)<', page)]

    shown = search("*")
    assert len(set(shown)) == len(names)
    assert [search(each) for each in shown] == [[each] for each in shown]


def test_no_page_of_a_string_splits_a_character(cluster: Cluster, visitor: Visitor) -> None:
    cluster.cluster_client().set("text", "€" * 6000)
    assert "".join(page_through(visitor, "/keys/value?name=text", r"€+|\\x")) == "€" * 6000


def test_the_prompt_keeps_its_state_and_follows_redirects(
    cluster: Cluster, visitor: Visitor
) -> None:
    (other,) = (master for master in cluster.masters if master is not cluster.master_of("k"))
    lines = ["SELECT 2", 'SET k "a b"', "MULTI", "APPEND k c", "GET k", "EXEC", "SELECT 0", "GET k"]
    outputs = visitor.run(*lines, target=other.endpoint)
    assert outputs == ["OK", "OK", "OK", "QUEUED", "QUEUED", "1) 4\n2) a bc", "OK", "(nil)"]
    for line in ('GET "k', "SUBSCRIBE news", "auth x", "CLIENT reply off"):
        assert visitor.run(line)[0].startswith("(error)")
    assert "no server at" in visitor.run("PING", target="127.0.0.1:1")[0]


def type_at(visitor: Visitor, label: str, line: str, **fields: str) -> tuple[str, str]:
    """Type a line in a tab that shows ``label``. Return the output and the next label."""
    data = {"name": "labelled", "label": label, "line": line, **fields}
    outcome = visitor.post("/prompt", data=data).json()
    return outcome["output"], outcome["label"]


def test_a_new_prompt_continues_as_its_label_shows(cluster: Cluster, visitor: Visitor) -> None:
    at = cluster.master_of("k").endpoint
    visitor.run("SET k zero", "SELECT 3", "SET k three", target=at)
    assert type_at(visitor, f"{at}[3]>", "GET k", target=at) == ("three", f"{at}[3]>")
    output, label = type_at(visitor, f"{at}[3](TX)>", "DEL k", target=at)
    assert ("End it with DISCARD" in output, label) == (True, f"{at}[3](TX)>")
    assert type_at(visitor, label, "DISCARD")[1] == f"{at}[3]>"
    assert visitor.run("GETDEL k", "SELECT 0", "GETDEL k") == ["three", "OK", "zero"]


@pytest.mark.parametrize(("line", "shown"), [("SELECT 0", "[3]>"), ("DISCARD", "[3](TX)>")])
def test_a_command_is_refused_if_its_tab_has_missed_a_reply(
    cluster: Cluster, visitor: Visitor, line: str, shown: str
) -> None:
    at = cluster.master_of("k").endpoint
    visitor.run("SELECT 3", *["MULTI"] * ("TX" in shown), line, target=at, name="labelled")
    output, label = type_at(visitor, at + shown, "ECHO ran")
    assert "was not run" in output
    assert type_at(visitor, label, "ECHO ran") == ("ran", label)


def test_a_failed_discard_leaves_the_transaction_open(cluster: Cluster, visitor: Visitor) -> None:
    at = cluster[0].endpoint
    visitor.run("MULTI", target=at, name="labelled")
    assert type_at(visitor, f"{at}(TX)>", "DISCARD now")[1] == f"{at}(TX)>"
    assert type_at(visitor, f"{at}(TX)>", "DISCARD") == ("OK", f"{at}>")


def test_a_redirect_does_not_lead_out_of_the_deployment(cluster: Cluster, visitor: Visitor) -> None:
    """A script can return any error, and a new connection would begin with the password."""
    with Server() as foreign:
        for error in (f"MOVED 1 {foreign[0].endpoint}", "ASK me later"):
            line = f'EVAL "return redis.error_reply(ARGV[1])" 0 "{error}"'
            assert visitor.run(line, target=cluster[0].endpoint) == [f"(error) {error}"]
        assert "cmdstat_eval" not in foreign[0].info("commandstats")


def test_the_prompt_runs_a_destructive_command_only_once_it_is_confirmed(
    cluster: Cluster, visitor: Visitor
) -> None:
    owner = cluster.master_of("k")
    visitor.run("SET k 1", target=owner.endpoint)
    fields = {"name": "test", "line": ' "flushAll" sync'}
    assert visitor.post("/prompt", data=fields).json()["question"] == "Run FLUSHALL?"
    assert owner.call("EXISTS", "k") == 1
    assert visitor.post("/prompt", data=fields | {"confirmed": "yes"}).json()["output"] == "OK"
    assert owner.call("EXISTS", "k") == 0


def test_prompt_escapes_unprintable_characters(cluster: Cluster, visitor: Visitor) -> None:
    lines = [
        r'ECHO "a\x00\xe2\x80\xae\xff\r\nb"',
        'ECHO ""',
        r'ECHO "\n"',
        'ECHO "(nil)"',
        'ECHO "1"',
    ]
    assert visitor.run(*lines, target=cluster[0].endpoint) == [
        line.removeprefix("ECHO ") for line in lines
    ]


def test_a_transaction_does_not_continue_on_a_new_connection(
    cluster: Cluster, visitor: Visitor
) -> None:
    owner = cluster.master_of("k")
    client_id, _ = visitor.run("CLIENT ID", "MULTI", target=owner.endpoint)
    owner.call("CLIENT", "KILL", "ID", client_id)
    outputs = visitor.run("SET k 1", "SET k 2", "EXEC", "GET k")
    assert [output.startswith("(error)") for output in outputs] == [True, True, True, False]
    assert outputs[-1] == "(nil)"


def test_a_failover_is_confirmed_once(cluster: Cluster, visitor: Visitor) -> None:
    old, new = cluster.master_of("k"), cluster.replica_of("k")
    visitor.wait_for("/", f"{new.endpoint} replica")
    url = f"/confirm/failover?server={old.endpoint}"
    question = f"Promote {new.endpoint} in place of {old.endpoint}?"
    assert question in visitor.read(url)
    assert old.is_master
    visitor.post(url, data={"question": question})
    visitor.wait_for("/actions", f"{new.endpoint} has replaced {old.endpoint}")
    assert "Planned" in visitor.wait_for("/failovers", "Requested in this console")
    visitor.wait_for(url, f"Promote {old.endpoint} in place of {new.endpoint}?")
    assert "nothing was done" in extract_text(visitor.post(url, data={"question": question}))
    assert new.is_master


def test_a_failover_that_may_lose_writes_is_confirmed_as_such(
    cluster: Cluster, visitor: Visitor
) -> None:
    old, new = cluster.master_of("k"), cluster.replica_of("k")
    visitor.wait_for("/", f"{new.endpoint} replica")
    url = f"/confirm/failover?server={old.endpoint}"
    question = f"Promote {new.endpoint} in place of {old.endpoint}?"
    assert question in visitor.read(url)
    with old.paused():
        visitor.wait_for(url, "are lost")
        assert "nothing was done" in extract_text(visitor.post(url, data={"question": question}))


def test_handover_on_sigterm_is_shown_as_a_planned_failover(
    cluster: Cluster, visitor: Visitor
) -> None:
    old, new = cluster.master_of("k"), cluster.replica_of("k")
    visitor.wait_for("/", f"{new.endpoint} replica in sync")
    old.call("CONFIG", "SET", "shutdown-on-sigterm", "failover")
    old.terminate()
    try:
        page = visitor.wait_for("/failovers", f"Timeline {old.endpoint} → {new.endpoint}")
        latest = re.findall(r"(Planned|Unplanned) .*? · (.*?)[,.]", page)[0]
        assert latest == ("Planned", "The master handed over its role")
    finally:
        old.start()


def test_rebalance_and_backup(cluster: Cluster, visitor: Visitor) -> None:
    cluster.cluster_client().mset_nonatomic({f"k{n}": n for n in range(100)})
    page = visitor.confirm("/confirm/rebalance")
    assert "Nothing to move The masters already have equal shares" in page
    assert "did not work" not in page
    cluster.reshard(range(15384, 16384), to=cluster.masters[0])
    assert "Move 1,000 slots" in visitor.read("/confirm/rebalance")
    visitor.confirm("/confirm/rebalance")
    visitor.wait_for("/actions", "Rebalancing done")
    assert [master.myself().slots.bit_count() for master in cluster.masters] == [8192, 8192]
    visitor.confirm("/confirm/backup")
    folder = visitor.wait_for("/actions", "Backing up done").split("backup is in ")[1].split()[0]
    subprocess.run([*SENTRIO, "cluster", "restore", "--verify", folder], check=True)


@pytest.mark.long
def test_pages_load_while_a_shard_is_unresponsive(cluster: Cluster, visitor: Visitor) -> None:
    replica, master = cluster.replica_of("k"), cluster.master_of("k")
    master.call("SET", "k", "v")
    with replica.paused(), master.paused():
        # At first the console does not know yet, and then it does.
        for _ in range(2):
            assert re.search("no answer|not answer", visitor.read("/keys/value", name="k"))
            page = visitor.read("/keys")
            assert "Some keys are missing" in page
            assert "is empty" not in page
            assert re.search("no answer|not answer", visitor.read(f"/servers/{master.endpoint}"))
            visitor.wait_for("/", "8,192 slots have no master")


@pytest.mark.long
def test_a_node_that_a_script_blocks_is_not_healthy() -> None:
    with (
        Cluster(shards=1, replicas=0, sentinels=0) as cluster,
        running_console(cluster[0].endpoint) as (url, _),
        Visitor(url) as visitor,
        socket.create_connection(cluster[0].address) as client,
    ):
        master = cluster[0]
        master.call("CONFIG", "SET", "busy-reply-threshold", 100)
        visitor.wait_for("/", f"{master.endpoint} master up")
        client.sendall(b'EVAL "while true do end" 0\r\n')
        try:
            assert "SCRIPT KILL" in visitor.wait_for("/", f"Master {master.endpoint}: busy")
        finally:
            master.call("SCRIPT", "KILL")
        visitor.wait_for("/", f"{master.endpoint} master up")


@pytest.mark.long
def test_a_false_announcement_does_not_end_the_console() -> None:
    with (
        Server() as server,
        running_console(server[0].endpoint) as (url, _),
        Visitor(url) as visitor,
    ):
        for port in ("\u00b2", "99999"):
            hello = f"127.0.0.1,{port},id,0,shop,127.0.0.1,1,0"
            wait_until(
                partial(server[0].call, "PUBLISH", "__sentinel__:hello", hello), "a listener"
            )
        visitor.wait_for("/", "Healthy")


def test_cross_site_requests_are_forbidden(cluster: Cluster, visitor: Visitor) -> None:
    fields = {"name": "x", "line": "SET k forged", "target": cluster[0].endpoint}
    port = visitor.base_url.port
    for origin in ("http://shop.example", f"http://127.0.0.1:{port}0", "null", ""):
        response = visitor.post("/prompt", data=fields, headers={"origin": origin})
        assert (response.status_code, response.headers["connection"]) == (403, "close")
    rebound = {"host": f"shop.example:{port}", "origin": f"http://shop.example:{port}"}
    assert visitor.get("/", headers=rebound).status_code == 403
    assert visitor.post("/prompt", data=fields, headers=rebound).status_code == 403
    embedded = {"sec-fetch-site": "cross-site", "sec-fetch-dest": "script"}
    assert visitor.get("/samples", headers=embedded).status_code == 403
    assert cluster.master_of("k").call("GET", "k") is None
    assert visitor.get("/", headers={"host": f"localhost:{port}"}).status_code == 200


@pytest.mark.long
def test_refusals_name_all_missing_rights_or_the_secret(tmp_path: Path) -> None:
    words = ["--shards=2", "--replicas=0", f"--port={free_port_range(4)}", "--password", PASSWORD]
    with running_up(tmp_path, *words) as up, Visitor(up["console"]) as visitor:
        rules = ["on", ">pen", "%R~shop:*", "+@read", "+@connection"]
        with redis.Redis(port=up["router"]["port"], password=PASSWORD) as router:
            router.execute_command("ACL", "SETUSER", "report", *rules)
            router.execute_command("ACL", "SETUSER", "reader", *rules, "+info", "+cluster|nodes")
        wait_until(lambda: "Log out" in visitor.log_in("default", PASSWORD), "the first survey")
        remedy = "with the cluster secret as the password"
        visitor.wait_for(f"/confirm/kill?server={up['router']['address']}", remedy)
        visitor.post("/logout")
        mistyped = visitor.post("/login", data={"user": "report", "password": "pencil"})
        assert 'name="user" value="report"' in mistyped.text
        assert "+info +cluster|nodes" in visitor.log_in("report", "pen")
        assert "Log out reader" in visitor.log_in("reader", "pen")
        assert remedy in visitor.read("/confirm/backup")
        visitor.confirm("/confirm/backup")
        assert not list(tmp_path.glob("backups/*"))


def test_read_only(cluster: Cluster) -> None:
    master = cluster.master_of("k")
    master.call("SET", "k", "v")
    with running_console(master.endpoint, "--read-only") as (url, _), Visitor(url) as visitor:
        assert "Actions" not in visitor.wait_for("/", "Healthy")
        reads = visitor.run("GET k", "OBJECT ENCODING k", "ECHO x", target=master.endpoint)
        assert reads == ["v", "embstr", "x"]
        writes = ["DEL k", "GETEX k EX 1", "EVAL 'return 1' 0", "CONFIG GET requirepass"]
        writes += ["CLUSTER FAILOVER", "CLIENT KILL TYPE normal", "PUBLISH a b", "FLUSHALL", "NOPE"]
        writes += ["EVAL_RO 'return 1' 0", "FCALL_RO f 0"]  # which could block a node for ever
        assert set(visitor.run(*writes)) == {"(error) This console is read-only."}
        for action in (f"failover?server={master.endpoint}", "rebalance", "backup"):
            response = visitor.post(f"/confirm/{action}", data={"question": "?"})
            assert "is read-only" in response.text
        assert "is read-only" in visitor.post("/keys/analysis", data={"task": "hot"}).text
        visitor.post("/keys/analysis", data={"task": "memory"})
        assert "Find hot keys" not in visitor.wait_for("/keys/analysis", "in 1 key.")
        assert master.call("GET", "k") == "v"


def test_users_log_in_and_have_their_own_rights(tmp_path: Path) -> None:
    backups = f"--backup-dir={tmp_path}"
    with (
        Sentinels(password=PASSWORD) as group,
        running_console(group.sentinels[0].endpoint, backups, password=PASSWORD) as (url, _),
        Visitor(url) as admin,
        Visitor(url) as clerk,
    ):
        master = group.master
        master.call("MSET", "shop:a", "price", "payroll", "salary")
        for node in group.nodes:
            rights = ("~shop:*", "+@read", "+info", "+@connection")
            node.call("ACL", "SETUSER", "clerk", "on", ">pen", *rights)
            node.call("ACL", "SETUSER", "blind", "on", ">pen", "~*", "+get")
            node.call("ACL", "SETUSER", "anyone", "on", "nopass", "~*", "+@all")
            node.call("ACL", "SETUSER", "blank", "on", ">", "+info")
        for path in ("/", "/keys", "/status", "/prompt", "/samples", "/events", "/x"):
            assert master.endpoint not in clerk.read(path)
            assert clerk.get(path).url.path in ("/login", "/x")
        wait_until(lambda: "Log out" in admin.log_in("default", PASSWORD), "the first survey")
        assert "is wrong" in clerk.log_in("clerk", "pencil")
        assert "needs the right to run INFO" in clerk.log_in("blind", "pen")
        assert "anyone could log in" in clerk.log_in("anyone", "x")
        assert "anyone could log in" in clerk.log_in("blank", "")
        response = clerk.post(
            "/login?next=//shop.example", data={"user": "clerk", "password": "pen"}
        )
        assert str(response.url) == url
        assert "HttpOnly" in response.history[0].headers["set-cookie"]

        refusal = clerk.confirm(f"/confirm/backup?server={master.endpoint}")
        assert "clerk needs the right to run PSYNC, REPLCONF, ACL LIST." in refusal
        assert not list(tmp_path.iterdir())
        assert "Value price" in clerk.read("/keys/value", name="shop:a")
        assert "salary" not in clerk.read("/keys/value", name="payroll")
        assert "NOPERM" in clerk.run("SET shop:a free", target=master.endpoint)[0]
        settings = f"/servers/{master.endpoint}?tab=configuration"
        assert "NOPERM" in clerk.read(settings)
        assert "requirepass (hidden)" in admin.read(settings)
        assert PASSWORD not in admin.read(settings)
        admin.wait_for("/", f"{group.sentinels[2].endpoint} sentinel up")
        clerk.confirm(f"/confirm/failover?server={master.endpoint}")
        clerk.wait_for("/actions", "clerk needs the right to run FAILOVER")
        admin.confirm(f"/confirm/failover?server={master.endpoint}")
        admin.wait_for("/actions", f"has replaced {master.endpoint}")

        for node in group.nodes:
            node.call("ACL", "SETUSER", "clerk", "off")
        clerk.wait_for("/", "Log in")
        token = dict(admin.cookies)
        admin.post("/logout")
        admin.cookies.update(token)
        assert admin.get("/").url.path == "/login"


@pytest.mark.long
def test_failover_checks_the_users_rights_on_the_affected_master() -> None:
    create = partial(Sentinels, replicas=1, password=PASSWORD)
    # The console follows the first sentinel that it hears, so each master gets only one group.
    with create() as group, create(sentinels=0) as other:
        sentinel = group.sentinels[0]
        sentinel.call("SENTINEL", "MONITOR", "other", *other.nodes[0].address, 2)
        sentinel.call("SENTINEL", "SET", "other", "auth-pass", PASSWORD)
        first, second = sorted((group, other), key=lambda each: each.nodes[0].port)
        for node in first.nodes:
            node.call("ACL", "SETUSER", "clerk", "on", ">pen", "+@all")
        for node in second.nodes:
            node.call("ACL", "SETUSER", "clerk", "on", ">pen", "+info")
        with (
            running_console(sentinel.endpoint, password=PASSWORD) as (url, _),
            Visitor(url) as clerk,
        ):
            wait_until(lambda: "Log out" in clerk.log_in("clerk", "pen"), "the first survey")
            action = f"/confirm/failover?server={second.nodes[0].endpoint}"
            clerk.wait_for(action, "The sentinels choose")
            clerk.confirm(action)
            clerk.wait_for("/actions", "clerk needs the right to run FAILOVER")
            for node in second.nodes:  # This clerk is someone else.
                node.call("ACL", "SETUSER", "clerk", "resetpass", ">ink", "+@all")
            clerk.confirm(action)
            clerk.wait_for("/actions", "password is wrong")


@pytest.mark.long
def test_the_playground_outlasts_its_faults(tmp_path: Path) -> None:
    words = ["--shards=1", "--replicas=0", f"--port={free_port_range(3)}"]
    with running_up(tmp_path, *words) as up, Visitor(up["console"]) as visitor:
        node, router = up["nodes"][0]["address"], up["router"]["address"]
        visitor.wait_for("/playground", f"{router} router up")
        visitor.confirm(f"/confirm/restart?server={node}")
        visitor.wait_for("/playground", f"Restarting {node} done")
        for address, state in ((router, "router down"), (node, "master killed")):
            visitor.wait_for(f"/confirm/kill?server={address}", f"Kill {address}?")
            visitor.confirm(f"/confirm/kill?server={address}")
            visitor.wait_for("/", f"{address} {state}")
        for address in (node, router):
            visitor.post(f"/playground/start?server={address}")
        visitor.wait_for("/", "All keys are served")
        visitor.wait_for("/", f"{router} router up")


@pytest.mark.long
def test_the_playground_starts_the_sentinel_that_a_node_waits_for(tmp_path: Path) -> None:
    words = ["--shards=1", "--replicas=0", "--sentinels=1", f"--port={free_port_range(3)}"]
    with running_up(tmp_path, *words) as up, Visitor(up["console"]) as visitor:
        node, sentinel = up["nodes"][0]["address"], up["sentinels"][0]["address"]
        for address in (sentinel, node):
            visitor.wait_for(f"/confirm/kill?server={address}", f"Kill {address}?")
            visitor.confirm(f"/confirm/kill?server={address}")
        visitor.wait_for("/", f"{node} master killed")
        visitor.post(f"/playground/start?server={node}")
        visitor.wait_for("/", f"{node} refuses requests")
        assert visitor.post(f"/playground/start?server={sentinel}").status_code < 400
        visitor.wait_for("/", "All keys are served")


@pytest.mark.long
def test_a_long_script_revokes_no_right(tmp_path: Path) -> None:
    words = ["--shards=1", "--replicas=0", f"--port={free_port_range(3)}"]
    with running_up(tmp_path, *words, "--busy-reply-threshold", "1") as up:
        address, router = ("127.0.0.1", up["nodes"][0]["port"]), up["router"]["address"]
        with Visitor(up["console"]) as visitor, Client(address) as busy, Client(address) as other:
            visitor.wait_for(f"/confirm/kill?server={router}", f"Kill {router}?")
            busy.send("EVAL", "while true do end", 0)
            wait_until(lambda: "BUSY" in str(other("GET", "key")), "the script")
            page = extract_text(visitor.post(f"/playground/resume?server={router}"))
            other("SCRIPT", "KILL")
        assert "cannot look up your rights" not in page


def test_a_revoked_right_stays_revoked_while_a_node_is_silent(tmp_path: Path) -> None:
    """An earlier answer suffices only to end a fault, and only until a node denies the right."""
    words = ["--shards=1", "--replicas=0", f"--port={free_port_range(3)}"]
    with running_up(tmp_path, *words) as up, Visitor(up["console"]) as visitor:
        pid, router = up["nodes"][0]["process_id"], up["router"]["address"]
        kill, resume = f"/confirm/kill?server={router}", f"/playground/resume?server={router}"

        def list_refusals() -> list[bool]:
            # `sentrio up` would end if its last node were killed from outside.
            os.kill(pid, signal.SIGSTOP)
            try:
                pages = visitor.read(kill), extract_text(visitor.post(resume))
            finally:
                os.kill(pid, signal.SIGCONT)
            return ["cannot look up your rights" in page for page in pages]

        visitor.wait_for(kill, f"Kill {router}?")
        visitor.wait_for("/", "All keys are served")
        assert "OK" in visitor.run("ACL SETUSER default -shutdown", target=router)[0]
        assert list_refusals() == [True, False]
        visitor.wait_for(kill, "needs the right to run SHUTDOWN")
        assert list_refusals() == [True, True]


def test_restarting_the_router_fails_no_order(tmp_path: Path) -> None:
    timeout = str(round(scale_timeout(2000)))
    words = [
        "--shards=1",
        "--replicas=0",
        f"--port={free_port_range(3)}",
        "--router-drain-timeout",
        timeout,
    ]
    with running_up(tmp_path, *words) as up, Visitor(up["console"]) as visitor:
        router, old_pid = up["router"]["address"], up["router"]["process_id"]

        def count_orders() -> int:
            found = re.search(r"Acknowledged ([\d,]+)", visitor.read("/playground"))
            return int(found[1].replace(",", "")) if found else 0

        def close_pooled_connection() -> bool:
            """Spare the polls, since a failed poll makes the node look silent for a moment."""
            visitor.wait_for(restart, f"Restart {router}?")
            with redis.Redis(port=up["nodes"][0]["port"]) as node:
                pooled = [each["id"] for each in node.client_list() if each["cmd"] == "acl|dryrun"]
                return bool(sum(node.client_kill_filter(_id=number) for number in pooled))

        # A node's restart would close the connection too. Actions must still work.
        restart = f"/confirm/restart?server={router}"
        wait_until(close_pooled_connection, "the connection that looks up rights")
        # A harmless action would hide a failed lookup, because the earlier answer suffices for it.
        assert f"Restart {router}?" in visitor.read(restart)
        assert visitor.post("/playground/start-shop").status_code < 400
        wait_until(count_orders, "the first orders")
        assert f"Restarting {router}" in visitor.confirm(restart)
        visitor.wait_for("/playground", f"Restarting {router} done")
        wait_until(lambda: not is_running(old_pid), "the end of the old router", 60)
        count = count_orders()
        wait_until(lambda: count_orders() > count + 20, "further orders")
        assert "Lost 0 Duplicated 0 Failed 0" in visitor.read("/playground")
        # The supervisor is not the parent of the successor, and must still control it.
        visitor.confirm(f"/confirm/kill?server={router}")
        visitor.wait_for("/playground", f"{router} router down")
        wait_until(lambda: "To start it again" in Path(up["log"]).read_text(), "the report")


@pytest.mark.long
def test_playground_cuts_off_a_master_and_public_bind_needs_a_login(tmp_path: Path) -> None:
    """Both need a network of their own."""
    if obstacle := find_obstacle():
        pytest.skip(obstacle)
    with closing(Network(1)) as network, network.hosts[0].inside():
        (host,) = network.hosts
        with running_up(tmp_path, "--shards=1", host=host) as up, Visitor(up["console"]) as visitor:
            master = next(node["address"] for node in up["nodes"] if node["role"] == "master")
            with (
                running_console(master, "--bind", host.ip, host=host) as (url, _),
                Visitor(url) as outsider,
            ):
                assert outsider.get("/keys").url.path == "/login"
                wait_until(lambda: "anyone could" in outsider.log_in("default", "x"), "a refusal")
            visitor.wait_for("/", "Healthy")
            visitor.post("/playground/start-shop")
            visitor.confirm(f"/confirm/cut-off?server={master}")
            assert "cut off" in visitor.wait_for("/playground", "stopped responding")
            visitor.post("/playground/reconnect")
            visitor.wait_for("/", "Healthy")
            assert "Lost 0 Duplicated 0 Failed 0" in visitor.read("/playground")
            visitor.confirm(f"/confirm/cut-off?server={master}")
        assert b"DROP" not in subprocess.check_output(host.wrap(["iptables", "-w", "-S"]))


def test_https(cluster: Cluster, tmp_path: Path) -> None:
    authority, context = trustme.CA(), ssl.create_default_context()
    authority.configure_trust(context)
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(tmp_path / "pem")
    options = ["--https-cert", str(tmp_path / "pem"), "--https-key", str(tmp_path / "pem")]
    with (
        running_console(cluster[0].endpoint, *options) as (url, _),
        Visitor(url.replace("127.0.0.1", "localhost"), verify=context) as visitor,
    ):
        visitor.wait_for("/", "Healthy")
        assert visitor.run("SET k v", "GET k", target=cluster[0].endpoint) == ["OK", "v"]
        with visitor.stream("GET", "/events") as events:
            assert next(events.iter_lines())
        with pytest.raises(httpx.TransportError), Visitor(url.replace("https", "http")) as plain:
            plain.get("/")


def test_a_login_over_https_gets_a_secure_cookie(tmp_path: Path) -> None:
    words = ["--shards=1", "--replicas=0", f"--port={free_port_range(3)}", "--tls"]
    with running_up(tmp_path, *words, "--password", PASSWORD) as up:
        context = ssl.create_default_context(cafile=next(tmp_path.rglob("ca.crt")))
        assert up["console"].startswith("https:")
        with Visitor(up["console"], verify=context) as visitor:
            wait_until(lambda: "Log out" in visitor.log_in("default", PASSWORD), "the first survey")
            assert [cookie.secure for cookie in visitor.cookies.jar] == [True]
            visitor.wait_for("/", f"{up['router']['address']} router up")
            assert visitor.run("SET k v", target=up["router"]["address"]) == ["OK"]
            assert "Value v" in visitor.read("/keys/value", name="k")


def test_a_cluster_of_redis() -> None:
    with (
        Cluster(shards=3, replicas=0, sentinels=0, engine=require_newest()) as cluster,
        running_console(cluster[0].endpoint) as (url, _),
        Visitor(url) as visitor,
    ):
        cluster.cluster_client().mset_nonatomic({f"cart:{n}": n for n in range(500)})
        for master in cluster.masters:
            visitor.wait_for("/", f"{master.endpoint} master up")
        assert visitor.run("GET cart:7", "STRLEN cart:8", target=cluster[0].endpoint) == [
            '"7"',
            "1",
        ]
        assert "Value 7" in visitor.read("/keys/value", name="cart:7")
        visitor.post("/keys/analysis", data={"task": "memory"})
        assert "cart:* 500" in visitor.wait_for("/keys/analysis", "in 500 keys.")
        assert "sentrio-console" in visitor.read(f"/servers/{cluster[0].endpoint}")


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="preloads a library")
def test_the_notice_about_a_slow_disk_comes_and_goes(tmp_path: Path) -> None:
    words = ["--shards=1", "--replicas=0", f"--port={free_port_range(3)}", "--down-after=30000"]
    with delay_fsyncs(100), running_up(tmp_path, *words) as up, Visitor(up["console"]) as visitor:
        notice = f"Requests are slow: fsync on {up['nodes'][0]['address']} takes"
        with redis.Redis(port=up["router"]["port"]) as client:
            wait_until(lambda: client.incr("n") and notice in visitor.read("/"), "the notice")
        wait_until(lambda: "Requests are slow" not in visitor.read("/"), "its end", 30)


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        ("127.0.0.1:1", 3, "127.0.0.1:1: Connection refused"),
        ("{node} --port {port}", 4, "Choose another --port"),
        ("{node} --bind localhost", 2, "not an IP address"),
        ("--playground --bind 0.0.0.0", 2, "loopback only"),
        ("{node} --https-cert /dev/null --https-key /dev/null", 4, "not a certificate"),
    ],
)
def test_refusals(cluster: Cluster, words: str, code: int, text: str) -> None:
    arguments = words.format(node=cluster[0].endpoint, port=cluster[0].port).split()
    done = subprocess.run(
        [*SENTRIO, "console", *arguments], capture_output=True, text=True, check=False
    )
    assert (done.returncode, text in done.stderr) == (code, True), done.stderr
