"""A client that sends the cluster's internal commands cannot make an assertion fail.

The requests are well-formed, so that they get past the parsers. As in every test, a crash or an
"Unexpected error" of a server is a failure.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from itertools import product
from random import Random
from typing import Final

import pytest
import trio

from sentrio.catalog.messages import CatalogRequest
from sentrio.cluster.transactions.protocol import messages as m
from sentrio.cluster.transactions.protocol.locks import WHOLE_SHARD, key_lock
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import Unreachable
from sentrio.node.consensus.codec import encode
from sentrio.node.protocol.peer_version import GREETING
from sentrio.node.protocol.slots import SLOTS, key_slot
from sentrio.node.replication.sync.introduction import Introduction
from sentrio.node.replication.sync.protocol.record import InSyncMember
from tests.plugins.suites import long
from tests.simulation.routed import Scene, play
from tests.simulation.two_shards import SLOT, get_machine, get_participant, get_record

seeds = pytest.mark.parametrize("seed", [1, long(2), long(3)])

OTHER_SLOT: Final = key_slot(b"a")
STEPS: Final = (
    *(m.READ, m.WRITE, m.DEFER, m.TRIAL, m.SCRIPT, m.CHECK, m.APPLY, m.STORE, m.EXPORT, m.ADOPT),
    *(m.GIVE, m.USE, m.FETCH, m.SEND, m.RECEIVE, m.STAGE, m.LINKED, m.RANKS, m.CONTEXT, m.WATCHED),
    *(m.RUNNING, m.MODULE_START, m.MODULE_RESUME, m.MODULE_CALL, m.MODULE_STORE),
)
WORDS: Final = (
    *(b"SET {b}k 1", b"GET {b}k", b"DEL {b}k", b"PUBLISH room hello", b"DBSIZE", b"NOSUCH"),
    *(b"EVAL return(1) 1 {b}k", b"0 RENAME {b}k a", b"{b}k 0 del 4 0", b"0 2", b"0 x y 0", b"-1"),
    *(b"EVAL_RO return(1) 1 {b}k", b"STRLEN {b}k", b"LENGTH {b}k"),
)


def draw_request(draw: Random, token: int) -> list[bytes]:
    locks = dict.fromkeys(
        draw.sample([key_lock(b"{b}k"), SLOT, WHOLE_SHARD], draw.randrange(2)), True
    )
    mode = draw.choice([m.TRY, m.TRY, m.WAIT, m.MORE, m.MORE])
    ending = draw.choice([m.KEEP, m.RELEASE, m.RELEASE, *m.LOGGED_ENDINGS])
    slots = draw.choice([[], [SLOT], [SLOT], [SLOT, SLOT], [SLOT, OTHER_SLOT], [OTHER_SLOT]])
    request = m.make_request(draw.choice([b"a", b"b"]), mode, locks, ending, slots, True)
    m.add_step(request, m.TOKEN, [b"%d" % token])
    for _ in range(draw.choice([0, 0, 1, 2])):
        m.add_step(request, draw.choice(STEPS), draw.choice(WORDS).split())
    return request


@seeds
def test_requests_of_transactions(seed: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        draw, participant = Random(seed), get_participant(scene.master)
        with scene.connect(scene.master) as link:
            await link.call(*GREETING)
            for kind, words in product(STEPS, WORDS):
                request = m.make_request(b"c", m.TRY, {}, m.COMMIT, [], True)
                m.add_step(request, kind, words.split())
                await link.pipeline(
                    [request, m.make_request(b"c", m.MORE, {}, m.RELEASE, [], True)]
                )
            for _ in range(80):
                await link.pipeline([draw_request(draw, participant.token) for _ in range(10)])
                await link.pipeline([("CLUSTER", "TRANSACTION_STATUS", SLOT, draw.choice("ab"))])
        assert participant.committed
        scene.kill()
        await scene.cluster.order(scene.router, "MSET", "a", 1, "b", 1)

    play(scenario, 'rename-command EVAL_RO ""', "rename-command STRLEN LENGTH")


@seeds
def test_messages_of_slot_moves(seed: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        draw, source = Random(seed), get_machine(scene.cluster.second[0]).myself
        steps = ["ACK", "SNAPSHOT-EOF", "PAUSED", "FAILOVER-GRANTED"]
        others = ["REQUEST-PAUSE", "REQUEST-FAILOVER", f"CAPA in-sync {source.shard} 0 x", "X"]
        for slot in range(SLOTS - 30, SLOTS):
            lines = [f"ESTABLISH SOURCE {source.name} NAME {slot:040} SLOTSRANGE {slot} {slot}"]
            lines += steps[: draw.randrange(5)] + draw.choices(steps + others, k=draw.randrange(3))
            requests = [f"CLUSTER SYNCSLOTS {line}".split() for line in lines]
            # Of these requests, only the first has a reply.
            with (
                scene.connect(scene.master) as link,
                suppress(Unreachable),
                trio.move_on_after(0.05),
            ):
                await link.pipeline([GREETING, *requests])
        assert get_machine(scene.master).slot_moves.all
        await scene.cluster.verify()

    play(scenario)


@seeds
def test_forged_records(seed: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        draw, unknown = Random(seed), InSyncMember("node", "run", "name")
        for _ in range(12):
            record = get_record(scene.master)
            known = [*record.members, unknown]
            mixed = InSyncMember(draw.choice(known).node, draw.choice(known).run, "name")
            members = (*record.members, draw.choice([unknown, mixed]))
            forged = replace(record, epoch=record.epoch + draw.randrange(3), members=members)
            introduction = Introduction(record.shard, mixed, forged, True)
            with scene.connect(draw.choice(scene.cluster.first)) as link, suppress(Unreachable):
                await link.pipeline([GREETING, ("REPLCONF", "in-sync", encode(introduction))])
            await trio.sleep(0.5)  # in virtual time
        await scene.cluster.order(scene.router, "MSET", "a", 1, "b", 1)

    play(scenario)


@seeds
def test_forged_catalogs(seed: int) -> None:
    async def scenario(scene: Scene, client: AsyncConnection) -> None:
        draw, machine = Random(seed), get_machine(scene.master)
        follower = machine.catalog.follower
        assert follower is not None
        catalog, first_epoch = follower.catalog, follower.catalog.epoch
        shards = list(machine.catalog.view.topology.shards.items())
        for _ in range(20):
            name, shard = draw.choice(shards)
            numbers = [draw.choice([each, each, 0, 1000]) for each in shard[1:4]]
            slots = draw.choice(["0-8191", "8192-16383", "8000-9000", "0-16383"])
            changes = {f"shard/{name}": " ".join([shard.master, *map(str, numbers), slots])}
            changes[f"{draw.choice(['failed', 'removed'])}/{shard.master}"] = ""
            batch = catalog.draft(changes, catalog.voters if draw.random() < 0.9 else ())
            request = CatalogRequest(follower.id, "node", batch)
            with scene.connect(scene.cluster.sentinel) as link:
                await link.pipeline([GREETING, ("SENTINEL", "SYNC-CATALOG", encode(request))])
            await trio.sleep(0.3)  # in virtual time
        assert catalog.epoch > first_epoch

    play(scenario)
