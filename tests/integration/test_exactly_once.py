"""Masters are killed under plain clients of a router, which must notice nothing but a delay."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Final

import pytest
from redis import Redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from sentrio.testing import Cluster, ServerProcess, scale_timeout, wait_until
from tests.conftest import require_newest, require_oracle, require_valkey
from tests.plugins.suites import long
from tests.support.clients.background import Background
from tests.support.deployments.clusters import make_managed_cluster

KEYS: Final = [f"key{number}" for number in range(8)]  # in both shards
COUNT: Final = "return redis.call('INCR', KEYS[1])"

# Makes one more round, whose number it is given, and checks every reply.
Step = Callable[[Any, int], None]


def increment(client: Any, round: int) -> None:
    for key in KEYS:
        assert client.incr(f"plain:{key}") == round


def pipeline(client: Any, round: int) -> None:
    pipe = client.pipeline(transaction=False)
    for key in KEYS:
        pipe.get(f"pipe:{key}").incr(f"pipe:{key}").get(f"pipe:{key}")
    before = b"%d" % (round - 1) if round > 1 else None
    assert pipe.execute() == [before, round, b"%d" % round] * len(KEYS)


def transaction(client: Any, round: int) -> None:
    for key in KEYS:
        assert client.pipeline().incr(f"{{{key}}}a").incr(f"{{{key}}}b").execute() == [round] * 2


def script(client: Any, round: int) -> None:
    digest = client.script_load(COUNT) if round == 1 else None
    for key in KEYS:
        reply = client.evalsha(digest, 1, key) if digest else client.eval(COUNT, 1, key)
        assert reply == round


def produce(client: Any, round: int) -> None:
    for key in KEYS:
        client.rpush(f"{{{key}}}list", round)
        client.xadd(f"{{{key}}}stream", {"round": round})


def consume(client: Any, round: int) -> None:
    for key in KEYS:
        source, target = f"{{{key}}}list", f"{{{key}}}moved"
        assert client.blmove(source, target, 0) == b"%d" % round
        assert client.blpop([target], 0) == (target.encode(), b"%d" % round)


def read_group(client: Any, round: int) -> None:
    for key in KEYS:
        stream = f"{{{key}}}stream"
        ((_, entries),) = client.xreadgroup("group", "reader", {stream: ">"}, count=1, block=0)
        assert [fields for _, fields in entries] == [{b"round": b"%d" % round}]


class PlainClient(Background):
    """A connection of redis-py that never sends a request again."""

    def __init__(self, port: int, step: Step) -> None:
        super().__init__()
        retry = Retry(NoBackoff(), 0)
        self.redis = Redis(port=port, protocol=2, retry=retry, socket_timeout=scale_timeout(60))
        self.rounds = 0
        self._step = step

    def run(self) -> None:
        with self.redis:
            while not self.stopping.is_set():
                self._step(self.redis, self.rounds + 1)
                self.rounds += 1


def wait_for_rounds(clients: list[PlainClient]) -> None:
    goals = [(client, client.rounds + 2) for client in clients]
    wait_until(
        lambda: all(client.has_failed or client.rounds >= goal for client, goal in goals),
        "further rounds of all clients",
        60,
    )


@pytest.mark.timeout(scale_timeout(1200))
@pytest.mark.parametrize("kills", [2, long(100)])
def test_plain_clients_get_every_reply_while_masters_are_killed(kills: int) -> None:
    draws = random.Random(kills)
    with Cluster(shards=2) as cluster:
        router = cluster.router
        for key in KEYS:
            router.call("XGROUP", "CREATE", f"{{{key}}}stream", "group", "$", "MKSTREAM")
        steps = (consume, read_group, increment, pipeline, transaction, script, produce)
        clients = [PlainClient(router.port, step).start() for step in steps]
        try:
            for _ in range(kills):
                wait_for_rounds(clients)
                with cluster.master_of(draws.choice(KEYS)).killed():
                    wait_for_rounds(clients)
                if any(client.has_failed for client in clients):
                    break
        finally:
            for client in clients:  # the producer last, so that the consumers end their rounds
                client.stop()
        assert int(router.info("router")["router_recoveries"]) > 0
        assert router.call("WAIT", 1, 0) == 1


@pytest.mark.long
@pytest.mark.parametrize("find_command", [require_oracle, require_newest, require_valkey])
def test_real_replicas_execute_records_and_transactions_over_several_slots(
    find_command: Callable[[], list[str]],
) -> None:
    """The replica first loads a snapshot with records, and then follows the log."""
    with (
        make_managed_cluster(2) as cluster,
        ServerProcess(
            find_command(), "--replicaof", cluster[0].ip, str(cluster[0].port)
        ) as replica,
    ):
        cluster.form(1, {1: 0})
        with cluster.router.client() as client:
            for number in (1, 2):
                pipeline(client, number)
                if number == 1:
                    replica.kill()
                    replica.start()
                    replica.wait_until_synchronized()
            assert cluster[0].call("WAIT", 2, 0) == 2
        assert {replica.call("GET", f"pipe:{each}") for each in KEYS} == {"2"}
