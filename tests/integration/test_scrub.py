"""The scrub on real processes: its findings reach the operator, and Redis sees nothing of it."""

from __future__ import annotations

from sentrio.testing import NODE, Cluster, ServerProcess, wait_until
from tests.conftest import require_oracle
from tests.support.operator.reports import read_json


def scrub(server: ServerProcess) -> None:
    server.call("SCRUB")
    wait_until(lambda: server.info()["scrub_in_progress"] == "0", "the end of the pass")


def test_check_reports_what_the_scrub_has_found_and_repaired() -> None:
    with Cluster(shards=1) as cluster:
        master, replica = cluster.nodes
        master.call("SET", "balance", "1000.00")
        (log,) = master.folder.glob("appendonlydir/*.incr.aof")
        wait_until(lambda: b"1000.00" in log.read_bytes(), "the write")
        with log.open("r+b") as file:
            file.seek(log.read_bytes().index(b"1000.00"))
            file.write(b"9")
        master.call("DEBUG", "POPULATE", 1)  # which is not replicated
        scrub(master)
        wait_until(lambda: not log.exists(), "the rewrite")
        wait_until(lambda: replica.call("DBSIZE") == 2, "the resync")
        cluster.wait_until_healthy()
        (kept,) = log.parent.glob("*.damaged-*")
        assert b"9000.00" in kept.read_bytes()
        findings = read_json("cluster", "check", master.endpoint)["findings"]
        texts = " ".join(each["text"] for each in findings if each["kind"] == "scrub")
        assert f"{log.name} is damaged" in texts
        assert "The data differ from the master's" in texts


def test_a_replica_of_redis_is_sent_nothing() -> None:
    with ServerProcess(NODE) as master, ServerProcess(require_oracle()) as replica:
        master.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        replica.call("REPLICAOF", "127.0.0.1", master.port)
        master.call("SET", "order:1", "paid")
        wait_until(lambda: master.call("WAIT", 1, 100) == 1, "the replica")
        scrub(master)
        assert master.info()["scrub_compared_parts"] == "0"
