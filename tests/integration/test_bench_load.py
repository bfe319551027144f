"""The load of `./run bench cost`: its operations are valid, and a wrong reply is never counted."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from bench.cost.catalogue import OPERATIONS, list_small_changes
from bench.cost.deployments import Deployment
from bench.cost.operation import BULK, INTEGER, OK, Operation, send
from bench.cross_shard import catalogue as cross_shard
from bench.exchanges import Load, LoadFailed
from sentrio.testing import ServerProcess


@pytest.fixture(scope="module")
def deployment() -> Iterator[Deployment]:
    with ServerProcess() as server:
        yield Deployment("node", server.port, [server.pid], {server.pid: server.port})


def repeat_once(deployment: Deployment, operation: Operation) -> int:
    deployment.store(operation.data)
    routines = [operation.make_routine(client) for client in range(2)]
    with Load(deployment.address, routines, operation.consumers) as load:
        return load.run(0)


def test_every_operation_gets_its_replies_from_a_node(deployment: Deployment) -> None:
    roles = deployment.find_roles()
    before = deployment.read_times(roles)
    for operation in (*OPERATIONS, *cross_shard.OPERATIONS, *list_small_changes(100)):
        assert repeat_once(deployment, operation) == 2, operation.name
    assert list(deployment.read_times(roles) - before) == ["masters"]


@pytest.mark.parametrize(
    ("requests", "replies", "shown"),
    [("SET text a; INCR text", (OK, INTEGER), "-ERR value is not"), ("GET none", (BULK,), r"\$-1")],
)
def test_an_unexpected_reply_fails_the_load(
    deployment: Deployment, requests: str, replies: tuple[bytes, ...], shown: str
) -> None:
    with pytest.raises(LoadFailed, match=shown):
        repeat_once(deployment, Operation("wrong", send(requests, *replies)))
