"""Servers prove the cluster secret without sending it, and a retired credential ends its logins."""

from contextlib import ExitStack, closing
from unittest.mock import patch

import pytest
import trio

from sentrio.node.acl.user import digest_password
from sentrio.node.client.address import BoundAddress
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, OtherServer, WrongPassword
from sentrio.node.client.login import Credentials
from tests.simulation.network import Network
from tests.simulation.routed import KEY
from tests.simulation.secured import SECRET, is_closed, play

OLD, NEW = "first", "second"


def prove(scene, server, secret=SECRET, name=""):
    platform = scene.cluster.platform
    address = BoundAddress(server.host, platform.port, name)
    return AsyncConnection(platform.connector, address, Credentials(secret=secret), 60)


async def open_all(stack, connections):
    for connection in connections:
        await stack.enter_context(closing(connection)).call("PING")
    return connections


async def list_closed(connections):
    return [await is_closed(each) for each in connections]


@pytest.mark.parametrize("password", ["", OLD])
def test_no_server_sends_the_secret_to_another(password):
    carried = []
    carry = Network.carry

    def record(network, end, data):
        carried.append((end.host, data))
        carry(network, end, data)

    async def scenario(scene):
        scene.kill()
        assert await scene.send(scene.router, "SET", KEY, 1) == b"OK"
        scene.master.start()
        await scene.cluster.settle()
        assert await scene.send(scene.router, "ACL", "SETUSER", "ann") == b"OK"
        port = scene.simulation.port
        target = scene.cluster.second[0].host
        await scene.send(
            scene.replica, "MIGRATE", target, port, KEY, 0, 1000, "COPY", "AUTH", SECRET
        )
        hosts = {server.host for server in scene.servers}
        assert {host for host, data in carried if b"sentrio-scram" in data} >= hosts
        assert [data for host, data in carried if host in hosts and SECRET.encode() in data] == []

    with patch.object(Network, "carry", record):
        play(scenario, password=password)


def test_every_kind_of_server_admits_only_a_proof_that_is_meant_for_it():
    async def scenario(scene):
        sentinel = scene.cluster.sentinel
        names = {
            scene.master: ("node", (await scene.send(scene.master, "CLUSTER", "MYID")).decode()),
            sentinel: ("sentinel", (await scene.send(sentinel, "SENTINEL", "MYID")).decode()),
            scene.router: ("router",),
        }
        for server, own in names.items():
            for name in ("", *own):
                with closing(prove(scene, server, name=name)) as connection:
                    assert await connection.call("CREDENTIALS", "SECRET")
            for name in sorted({each for found in names.values() for each in found} - set(own)):
                with pytest.raises(OtherServer):
                    await prove(scene, server, name=name).connect()
            with pytest.raises(WrongPassword):
                await prove(scene, server, OLD).connect()

    play(scenario, password=OLD)


def test_a_retired_secret_ends_its_logins_and_no_others():
    async def scenario(scene):
        async def advance(stage):
            for server in scene.servers:
                assert await scene.send(server, "CREDENTIALS", "SECRET", stage, "new") == b"OK"

        servers = scene.servers
        with ExitStack() as stack:
            old = [prove(scene, each) for each in servers]
            old += [scene.open(each, "default", SECRET) for each in servers]
            await open_all(stack, old)
            await advance("ADD")
            await advance("USE")
            kept = [prove(scene, each, "new") for each in servers]
            await open_all(stack, [*kept, *(scene.open(each, "", OLD) for each in servers)])
            digest = digest_password(b"new")
            listed = await kept[0].call("CLIENT", "LIST", "OTHER-SECRET", digest)
            assert len(listed.splitlines()) == 2
            assert not any(await list_closed(old))
            await advance("RETIRE")
            assert all(await list_closed(old))
            assert not any(await list_closed(kept))
            assert await kept[-1].call("SET", KEY, 1) == b"OK"

    play(scenario, password=OLD)


def test_a_retired_password_ends_its_logins_even_at_a_server_that_was_stalled():
    async def scenario(scene):
        servers, digest = scene.servers, digest_password(NEW.encode())
        await scene.send(scene.router, "ACL", "SETUSER", "default", f">{NEW}")
        await scene.send(scene.router, "ACL", "SETUSER", "ann", "on", f">{OLD}", "+@all")
        with ExitStack() as stack:
            old = await open_all(stack, [scene.open(each, "default", OLD) for each in servers])
            logins = [("default", NEW), ("ann", OLD), ("default", SECRET)]
            kept = [scene.open(each, *login) for each in servers for login in logins]
            await open_all(stack, kept)
            listed = await scene.send(scene.router, "CLIENT", "LIST", "OTHER-PASSWORD", digest)
            assert len(listed.splitlines()) == len(servers) - 1  # a router asks no sentinel

            refusal = await scene.send(scene.master, "CLUSTER", "RETIRE-PASSWORDS", "nopass")
            assert isinstance(refusal, ErrorReply)
            stalled = scene.cluster.second[1]
            stalled.freeze(True)
            assert await scene.send(scene.master, "CLUSTER", "RETIRE-PASSWORDS", digest) == b"OK"
            others = [each for each, server in zip(old, servers, strict=True) if server != stalled]
            assert all(await list_closed(others))
            stalled.freeze(False)
            await trio.sleep(5)
            assert await is_closed(old[servers.index(stalled)])
            assert not any(await list_closed(kept))
        assert await scene.list_admitting("default", OLD) == []

    play(scenario, password=OLD)


def test_removing_a_password_with_acl_setuser_closes_nothing():
    async def scenario(scene):
        with ExitStack() as stack:
            old = [scene.open(each, "default", OLD) for each in scene.servers]
            await open_all(stack, old)
            await scene.send(scene.router, "ACL", "SETUSER", "default", f">{NEW}", f"<{OLD}")
            assert not any(await list_closed(old))

    play(scenario, password=OLD)
