"""One list of users: what a change promises at every port, and what nodes do until they have it."""

from __future__ import annotations

import re
from contextlib import closing, suppress

import pytest
import trio

from sentrio.catalog.definitions import MAX_DEFINITION_BYTES
from sentrio.node.client.codec import Word, encode_requests
from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.peer_version import GREETING
from tests.simulation.everything import Node
from tests.simulation.network import End
from tests.simulation.routed import KEY
from tests.simulation.safety.faults import HeldTraffic, get_host
from tests.simulation.secured import ACL_FILE, ALL, SECRET, SecuredScene, is_closed, play
from tests.simulation.sparse_bus import SPARSE, await_catalog, drop_links
from tests.simulation.two_shards import get_machine, is_recorded
from tests.workload.deployment import SERVICE
from tests.workload.platform import CONFIG_FILE, Process

APP: tuple[Word, ...] = ("ACL", "SETUSER", "app", "on", ">old", *ALL)
REVOCATIONS: dict[str, tuple[Word, ...]] = {
    "off": ("ACL", "SETUSER", "app", "off"),
    "resetpass": ("ACL", "SETUSER", "app", "resetpass", ">new"),
    "delete": ("ACL", "DELUSER", "app"),
}


def choose(scene: SecuredScene, role: str) -> Process:
    return {"router": scene.router, "master": scene.master, "replica": scene.replica}[role]


# What OK means.


@pytest.mark.long_except("router")
@pytest.mark.parametrize("role", ["router", "master", "replica"])
def test_every_server_has_a_change_when_it_is_acknowledged(role: str) -> None:
    async def scenario(scene: SecuredScene) -> None:
        await drop_links(scene.cluster)
        # One node hears from the sentinel late, but in time.
        scene.simulation.delay(scene.cluster.sentinel.host, scene.cluster.second[1].host, 0.4)
        for revocation in REVOCATIONS.values():
            assert await scene.send(choose(scene, role), *APP) == b"OK"
            assert await scene.try_login(scene.cluster.second[1], "app", "old") == "OK"
            assert await scene.list_admitting("app", "old") == scene.servers
            assert await scene.send(choose(scene, role), *revocation) in (b"OK", 1)
            assert await scene.try_login(scene.cluster.second[1], "app", "old") == "WRONGPASS"
            assert await scene.list_admitting("app", "old") == []

    play(scenario, SPARSE, password="first")


@pytest.mark.parametrize("role", ["router", "master"])
def test_a_deleted_user_is_disconnected_everywhere_before_the_reply(role: str) -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        clients = [scene.open(server, "app", "old") for server in scene.servers]
        for client in clients:
            await client.connect()
        with closing(scene.open(choose(scene, role), "app", "old")) as own:
            assert await own.call("ACL", "DELUSER", "app") == 1
            assert all([await is_closed(client) for client in (*clients, own)])

    play(scenario, password="first")


@pytest.mark.parametrize("role", ["router", "replica"])
def test_requirepass_changes_the_password_at_every_port_for_good(role: str) -> None:
    async def scenario(scene: SecuredScene) -> None:
        words = ("CONFIG", "SET", "masterauth", "new", "requirepass", "new")
        assert await scene.send(choose(scene, role), *words, password="first") == b"OK"
        for _ in range(2):
            assert await scene.list_admitting("default", "first") == []
            assert await scene.list_admitting("default", "new") == scene.servers
            assert (await scene.send(scene.router, "CONFIG", "GET", "requirepass"))[1] == b"new"
            await scene.restart_nodes()

    play(scenario, password="first")


def test_a_dead_or_stalled_server_blocks_no_revocation() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        scene.replica.crash(power=True)
        scene.cluster.second[1].freeze(True)
        assert await scene.send(scene.router, *REVOCATIONS["off"]) == b"OK"
        scene.cluster.repair()
        await trio.sleep(0.5)
        assert await scene.list_admitting("app", "old") == []

    play(scenario)


def test_a_change_is_unconfirmed_while_a_reachable_node_lacks_it() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        lagging = scene.cluster.second[1]
        scene.simulation.cut([lagging.host], [scene.cluster.sentinel.host])
        reply = await scene.send(scene.router, *REVOCATIONS["off"])
        assert await scene.list_admitting("app", "old") == [lagging]
        assert str(reply).startswith("UNCONFIRMED")
        assert lagging.host in str(reply)

    play(scenario)


def test_concurrent_changes_at_all_nodes_each_take_effect_once() -> None:
    async def scenario(scene: SecuredScene) -> None:
        async def add_selector(server: Process, number: int) -> None:
            assert await scene.send(server, "ACL", "SETUSER", "app", f"(~key{number})") == b"OK"

        async with trio.open_nursery() as nursery:
            for number, server in enumerate([*scene.cluster.nodes, scene.router] * 2):
                nursery.start_soon(add_selector, server, number)
        for node in scene.cluster.nodes:
            line = (await scene.send(node, "ACL", "LIST"))[0]
            assert [line.count(b"key%d" % number) for number in range(10)] == [1] * 10

    play(scenario)


def test_an_outdated_node_deletes_a_user_that_it_has_not_heard_of() -> None:
    async def scenario(scene: SecuredScene) -> None:
        scene.cluster.cut_off(scene.replica)
        await scene.send(scene.cluster.second[0], *APP)
        scene.cluster.repair()
        assert await scene.send(scene.replica, "ACL", "DELUSER", "app") == 1
        assert await scene.list_admitting("app", "old") == []

    play(scenario)


def test_a_change_that_loses_against_its_author_s_revocation_is_not_repeated() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        with closing(scene.open(scene.replica, "app", "old")) as client:
            await client.connect()
            held = HeldTraffic([scene.replica], [scene.cluster.sentinel], b'"ballot":{')
            await client.send("ACL", "SETUSER", "backdoor", "on", ">open", *ALL)
            await held.wait()
            await scene.send(scene.master, "ACL", "SETUSER", "app", "-@all")
            held.release()
            assert str(await client.read()).startswith("NOPERM")
        assert await scene.list_admitting("backdoor", "open") == []

    play(scenario)


def test_a_long_script_delays_no_revocation() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        with closing(scene.open(scene.master, "default", SECRET)) as client:
            await client.send("EVAL", "while true do redis.call('PING') end", 0)
            await trio.sleep(0.1)
            assert await scene.send(scene.router, *REVOCATIONS["off"]) == b"OK"
            assert await scene.try_login(scene.master, "app", "old") == "WRONGPASS"
            await scene.send(scene.master, "SCRIPT", "KILL")

    play(scenario, "busy-reply-threshold 10")


@pytest.mark.parametrize("role", ["router", "master"])
@pytest.mark.parametrize("words", [APP, ("CONFIG", "SET", "requirepass", "old")])
def test_a_transaction_cannot_change_users(role: str, words: tuple[Word, ...]) -> None:
    async def scenario(scene: SecuredScene) -> None:
        with closing(scene.open(choose(scene, role))) as client:
            reply = (await client.pipeline([("MULTI",), words, ("EXEC",)]))[-1]
        assert "MULTI" in str(reply)
        assert await scene.send(scene.master, "ACL", "USERS", password="") == [b"default"]

    play(scenario)


@pytest.mark.parametrize("role", ["router", "master"])
def test_without_sentinels_logins_work_and_changes_are_refused(role: str) -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        scene.cluster.sentinel.crash(power=False)
        await trio.sleep(30)
        reply = await scene.send(choose(scene, role), *REVOCATIONS["off"])
        assert "no majority of sync-sentinels" in str(reply)
        with closing(scene.open(scene.router, "app", "old")) as client:
            assert await client.call("SET", KEY, 1) == b"OK"

    play(scenario)


def test_a_full_catalog_refuses_grants_but_no_revocation() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        free = MAX_DEFINITION_BYTES - get_machine(scene.master).catalog.definitions.size
        await scene.send(scene.router, "ACL", "SETUSER", "large", "~" + "x" * (free - 200))
        for words in (("other", "on"), ("app", "(~" + "x" * 300 + ")")):
            assert (await scene.send(scene.router, "ACL", "SETUSER", *words)).code == "REFUSED"
        narrowing = ("resetkeys", "~" + "y" * 300), ("-@all", "+@read", "+client|id"), ("db=0",)
        for rules in narrowing:
            assert await scene.send(scene.router, "ACL", "SETUSER", "app", *rules) == b"OK"
        for rules in (("-get", "-set"), (">new",), ("<old",), ("off", "resetpass"), ("reset",)):
            assert await scene.send(scene.router, "ACL", "SETUSER", "app", *rules) == b"OK"
        assert await scene.send(scene.router, "CONFIG", "SET", "requirepass", "new") == b"OK"
        assert await scene.send(scene.router, "ACL", "DELUSER", "large") == 1
        assert await scene.send(scene.router, "ACL", "SETUSER", "other", "on") == b"OK"

    play(scenario)


def test_the_logs_show_no_password_of_a_change() -> None:
    async def scenario(scene: SecuredScene) -> None:
        for server in (scene.router, scene.master):
            await scene.send(server, "ACL", "SETUSER", "app", ">hidden")
            await scene.send(server, "ACL", "SETUSER", "app", ">hidden", "invalid")
            await scene.send(server, "CONFIG", "SET", "requirepass", "hidden")
        for server in (scene.router, scene.master):
            entries = repr(await scene.send(server, "SLOWLOG", "GET", -1))
            assert "SETUSER" in entries
            assert "hidden" not in entries

    play(scenario, "slowlog-log-slower-than 0", "slowlog-max-len 10000")


# Servers that miss a change.


@pytest.mark.parametrize("role", ["router", "replica"])
def test_a_recreated_user_inherits_no_connection(role: str) -> None:
    async def scenario(scene: SecuredScene) -> None:
        stalled = choose(scene, role)
        await scene.send(scene.master, *APP)
        with closing(scene.open(stalled, "app", "old")) as client:
            await client.connect()
            scene.cluster.cut_off(stalled)
            for words in (REVOCATIONS["delete"], APP):
                await scene.send(scene.cluster.second[0], *words)
            scene.cluster.repair()
            await trio.sleep(7)
            assert await is_closed(client)

    play(scenario)


def test_nodes_refuse_a_deleted_user_s_client_of_a_router_that_has_not_heard() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.master, *APP)
        with closing(scene.open(scene.router, "app", "old")) as client:
            await client.call("SET", KEY, "private")
            HeldTraffic([scene.router], scene.cluster.nodes, b"USER-IDS")
            for words in (REVOCATIONS["delete"], ("ACL", "SETUSER", "app", "on", ">new", *ALL)):
                await scene.send(scene.master, *words)
            assert await client.pipeline([("GET", KEY)]) != [b"private"]

    play(scenario)


def test_a_replica_is_not_promoted_before_it_has_a_revocation() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        await scene.send(scene.router, *APP)
        await scene.send(scene.router, "SET", KEY, "private")
        held = HeldTraffic([scene.replica], [cluster.sentinel], b"SYNC-CATALOG")
        await scene.send(scene.master, *REVOCATIONS["delete"])
        scene.kill()
        await trio.sleep(3)
        with closing(scene.open(scene.replica, "app", "old")) as client:
            assert await client.pipeline([("GET", KEY)]) != [b"private"]
        held.release()
        await cluster.wait_until(lambda: is_recorded(scene.replica))
        assert await scene.list_admitting("app", "old") == []

    play(scenario)


# Starting and joining.


def test_a_restarted_node_admits_only_the_secret_until_it_has_the_users() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        await scene.send(scene.router, *APP)
        await scene.send(scene.router, "CONFIG", "SET", "requirepass", "new")
        for process in (scene.replica, cluster.sentinel):
            process.crash(power=True)
        cluster.repair()
        await trio.sleep(20)
        for user, password in (("default", "first"), ("default", "new"), ("app", "old")):
            assert await scene.try_login(scene.replica, user, password) == "LOADING"
        for words in (("PING",), ("INFO",), ("HELLO",), APP):
            assert (await scene.send(scene.replica, *words, password="")).code == "LOADING"
        assert await scene.send(scene.replica, "PING") == b"PONG"
        cluster.sentinel.start()
        await cluster.settle()
        await await_catalog(cluster)
        assert await scene.list_admitting("default", "first") == []
        assert await scene.list_admitting("app", "old") == scene.servers

    play(scenario, password="first")


def test_a_large_request_gets_loading_from_a_restarted_node_of_an_open_cluster() -> None:
    async def scenario(scene: SecuredScene) -> None:
        for process in (scene.replica, scene.cluster.sentinel):
            process.crash(power=True)
        scene.cluster.repair()
        await trio.sleep(1)
        # Each exceeds a limit for clients that must still log in.
        for words in ([b"SET", KEY, bytes(20_000)], [b"DEL", *[KEY] * 20]):
            assert (await scene.send(scene.replica, *words, password="")).code == "LOADING"

    play(scenario)


def test_a_restarted_node_of_a_closed_cluster_is_never_open() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        await scene.send(scene.router, "ACL", "SETUSER", "default", "off", password="")
        for process in (scene.replica, cluster.sentinel):
            process.crash(power=True)
        cluster.repair()
        await trio.sleep(1)
        with closing(scene.open(scene.replica)) as client:
            assert str((await client.pipeline([("MONITOR",)]))[0]).startswith("LOADING")
            cluster.sentinel.start()
            await await_catalog(cluster)
            assert str((await client.pipeline([("MONITOR",)]))[0]).startswith("NOAUTH")

    play(scenario)


def test_clients_wait_at_a_restarted_router_until_a_node_has_the_users() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        await scene.send(scene.router, *APP)
        await scene.send(scene.router, "CONFIG", "SET", "requirepass", "new")
        for process in scene.servers:
            process.crash(power=False)
        scene.router.start()
        await trio.sleep(1)
        assert await scene.try_login(scene.router, "default", SECRET) == "OK"
        cluster.repair()
        results = {}

        async def log_in(user: str, password: str) -> None:
            results[password] = await scene.try_login(scene.router, user, password)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(log_in, "default", "first")
            nursery.start_soon(log_in, "app", "old")
            await trio.sleep(2)
            assert not results
            cluster.sentinel.start()
        assert results == {"first": "WRONGPASS", "old": "OK"}

    play(scenario, password="first")


def test_a_joining_node_closes_the_logins_that_the_cluster_refuses() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        await scene.send(scene.router, "ACL", "SETUSER", "app", "on", ">new", *ALL)
        await scene.send(scene.router, "CONFIG", "SET", "requirepass", "new")
        users = ("user app on >old >new ~* +@all", "user local on >old ~* +@all")
        node = cluster.create("new", "node", [*cluster.node_directives, *users])
        node.start()
        await cluster.order(node, "PING")
        logins = [("", ""), ("app", "old"), ("local", "old"), ("app", "new")]
        clients = [scene.open(node, *login) for login in logins]
        for client in clients:
            await client.call("PING")
        await cluster.meet(scene.master, node)
        await cluster.order(node, "CLUSTER", "REPLICATE", await cluster.identify(scene.master))
        assert [await is_closed(client) for client in clients] == [True, True, True, False]

    play(scenario)


def test_a_rewritten_config_file_gets_none_of_the_cluster_s_users() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        assert await scene.send(scene.router, "CONFIG", "REWRITE") == b"OK"
        await scene.restart_nodes()
        assert (await scene.describe_users())["is-new"] == 0

    play(scenario, "user own on >own ~* +@all")


def test_a_lost_catalog_brings_back_no_configured_password() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        await scene.send(scene.router, "CONFIG", "SET", "requirepass", "new")
        for process in (*cluster.nodes, cluster.sentinel):
            process.crash(power=False)
        files, folder = cluster.sentinel.open_disk()
        for name in files.list_folder(folder):
            if name.startswith(CONFIG_FILE):
                files.remove(f"{folder}/{name}")
        cluster.start_own_sentinel()
        cluster.repair()
        await cluster.assign_slots({scene.master: (0, 8191), cluster.second[0]: (8192, 16383)})
        await trio.sleep(3)
        assert await scene.list_admitting("default", "first") == []
        assert (await scene.describe_users())["withheld"] == [b"default"]
        assert await scene.send(scene.master, "CLUSTER", "DECLARE-USERS") == []
        assert await scene.send(scene.master, "CLUSTER", "DECLARE-USERS", "RESTORE") == [b"default"]
        assert await scene.try_login(scene.master, "default", "first") == "OK"

    play(scenario, password="first")


# Sentinels.


def test_any_user_discovers_the_router_but_changes_nothing_at_a_sentinel() -> None:
    async def scenario(scene: SecuredScene) -> None:
        sentinel = scene.cluster.sentinel
        anonymous = scene.open(sentinel)
        assert await anonymous.call("SENTINEL", "SET", SERVICE, "parallel-syncs", 2) == b"OK"
        await scene.send(scene.router, *APP)
        await scene.send(scene.router, "ACL", "SETUSER", "default", "-@admin")
        await trio.sleep(12)
        changes: list[tuple[Word, ...]] = [
            ("SENTINEL", "SET", SERVICE, "parallel-syncs", 3),
            ("SENTINEL", "FAILOVER", SERVICE),
            ("ACL", "SETUSER", "backdoor", "on"),
            ("SHUTDOWN",),
        ]
        for client in (anonymous, scene.open(sentinel, "app", "old")):
            address = await client.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)
            assert address[0].decode() == scene.router.host
            assert {reply.code for reply in await client.pipeline(changes)} == {"NOPERM"}
        assert await scene.send(sentinel, *changes[0]) == b"OK"
        assert (await scene.send(sentinel, *changes[2])).code == "REFUSED"

    play(scenario)


def test_a_sentinel_has_its_own_users_only_while_it_monitors_something_else() -> None:
    async def scenario(scene: SecuredScene) -> None:
        sentinel = scene.cluster.sentinel
        await scene.send(scene.router, *APP)
        await scene.send(scene.router, "CONFIG", "SET", "requirepass", "new")
        sentinel.crash(power=False)
        scene.cluster.start_own_sentinel("user own on >own &* +@all")
        await scene.cluster.order(sentinel, "SENTINEL", "FLUSHCONFIG")
        sentinel.crash(power=False)
        sentinel.start()
        await scene.cluster.order(sentinel, "PING")
        assert await scene.try_login(sentinel, "own", "own") == "WRONGPASS"
        await scene.send(sentinel, "SENTINEL", "MONITOR", "other", "10.9.9.9", 6379, 1)
        with closing(scene.open(sentinel, "own", "own")) as client:
            assert await client.call("SENTINEL", "SET", "other", "quorum", 2) == b"OK"
            assert await scene.try_login(sentinel, "app", "old") == "OK"
            await scene.send(sentinel, "SENTINEL", "REMOVE", "other")
            assert await is_closed(client)

    play(scenario)


# The secret.


def test_a_sentinel_that_returns_soon_has_a_revocation() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        sentinels = [cluster.sentinel, cluster.add_sentinel(), cluster.add_sentinel()]
        addresses = " ".join(f"{each.host}:{cluster.platform.port}" for each in sentinels)
        for sentinel in sentinels[1:]:
            cluster.start_sentinel(sentinel, scene.master)
        for node in cluster.nodes:
            await cluster.call(node, "CONFIG", "SET", "sync-sentinels", addresses)
        for downtime in (6, 9):  # a routine poll cannot follow both restarts by chance
            await trio.sleep(5)
            assert await scene.send(scene.master, *APP) == b"OK"
            sentinels[2].crash(power=False)
            assert await scene.send(scene.master, *REVOCATIONS["delete"]) == 1
            await trio.sleep(downtime)
            sentinels[2].start()
            await trio.sleep(1.5)
            assert await scene.try_login(sentinels[2], "app", "old") == "WRONGPASS"

    play(scenario, password="first")


def test_a_node_reports_its_users_to_other_servers() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.master, *APP)
        epoch = get_machine(scene.master).catalog.epoch
        assert await scene.send(scene.replica, "CLUSTER", "AWAIT-USERS", epoch) == b"OK"
        reply = await scene.send(scene.replica, "CLUSTER", "AWAIT-USERS", epoch + 100)
        assert reply.code == "TRYAGAIN"
        version, needs_password, users, *_ = await scene.send(scene.replica, "CLUSTER", "USER-IDS")
        assert (needs_password, dict(users)[b"app"]) == (0, version)

    play(scenario)


def test_a_sentinel_that_only_votes_closes_with_its_cluster() -> None:
    async def scenario(scene: SecuredScene) -> None:
        sentinel = scene.cluster.sentinel
        assert await scene.send(sentinel, "SENTINEL", "REMOVE", SERVICE, password="") == b"OK"
        assert await scene.send(scene.master, "CONFIG", "SET", "requirepass", "first") == b"OK"
        assert (await scene.send(sentinel, "SENTINEL", "MYID", password="")).code == "NOAUTH"

    play(scenario)


def test_no_rule_of_any_user_affects_the_servers() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP, password="")
        await scene.send(scene.router, "ACL", "SETUSER", "default", "reset", password="")
        scene.kill()
        with closing(scene.open(scene.router, "app", "old")) as client:
            assert await client.call("SET", KEY, 1) == b"OK"
        scene.cluster.repair()
        await scene.cluster.settle()
        assert (await scene.send(scene.master, "PING", password="")).code == "NOAUTH"

    play(scenario)


RESERVED = (
    ("node", "CONFIG SET cluster-secret other"),
    ("node", "CONFIG SET cluster-previous-secret other"),
    ("node", "CONFIG SET cluster-secret-optional yes"),
    ("node", "CONFIG SET sync-sentinels 10.9.9.9:6379"),
    ("node", "CONFIG SET cluster-announce-ip 10.9.9.9"),
    ("node", "CONFIG SET cluster-announce-client-port 1"),
    ("node", "CONFIG SET bind-source-addr 10.9.9.9"),
    ("node", "CREDENTIALS SECRET"),
    ("node", "CLUSTER ROUTER_ANNOUNCE 10.9.9.9 6379"),
    ("node", f"CLUSTER SYNCSLOTS ESTABLISH SOURCE {'a' * 40} NAME {'b' * 40} SLOTSRANGE 1 1"),
    ("node", "REPLCONF in-sync {}"),
    ("node", "PUBLISH __sentinel__:hello text"),
    ("router", "CONFIG SET sync-sentinels 10.9.9.9:6379"),
    ("router", "CREDENTIALS SECRET ADD other"),
    ("sentinel", "CREDENTIALS SECRET ADD other"),
    ("sentinel", "PUBLISH __sentinel__:hello text"),
    ("sentinel", "SENTINEL MONITOR other 10.9.9.9 6379 1"),
    ("sentinel", "SENTINEL MONITOR-CLUSTER other 10.9.9.9 6379 1"),
    ("sentinel", "SENTINEL CONFIG SET announce-ip 10.9.9.9"),
    ("sentinel", f"SENTINEL SET {SERVICE} rename-command PING PING"),
    ("sentinel", "SENTINEL SYNC-CATALOG {}"),
)


def test_only_its_holder_changes_the_secret_or_where_it_is_sent() -> None:
    async def scenario(scene: SecuredScene) -> None:
        servers = {"node": scene.master, "router": scene.router, "sentinel": scene.cluster.sentinel}
        for role, request in RESERVED:
            reply = await scene.send(servers[role], *request.split(), password="")
            assert str(reply).startswith("NOPERM"), f"the {role} answers {request} with {reply}"

    play(scenario)


def test_only_the_secret_s_holder_votes_on_a_shard_s_members() -> None:
    async def scenario(scene: SecuredScene) -> None:
        requests = HeldTraffic([scene.master], [scene.cluster.sentinel], b"SYNC-VOTE")
        await requests.wait()
        vote = re.search(rb"SYNC-VOTE\r\n\$\d+\r\n(.*)\r\n", next(iter(requests.held.values())))
        assert vote is not None
        shard = await scene.send(scene.master, "CLUSTER", "MYSHARDID")
        for request in (vote[1], vote[1].replace(shard, b"f" * 40)):
            words = "SENTINEL", "SYNC-VOTE", request
            assert "NOPERM" in str(await scene.send(scene.cluster.sentinel, *words, password=""))

    play(scenario)


def test_a_source_of_slots_cannot_change_the_secret_before_all_servers_have_it() -> None:
    async def scenario(scene: SecuredScene) -> None:
        source = await scene.cluster.identify(scene.cluster.second[0])
        await scene.cluster.call(scene.master, "CONFIG", "SET", "cluster-secret", SECRET)
        words = ("SOURCE", source, "NAME", "b" * 40, "SLOTSRANGE", 16000, 16000)
        with closing(scene.open(scene.master)) as client:
            await client.call(*GREETING)
            assert await client.call("CLUSTER", "SYNCSLOTS", "ESTABLISH", *words) == b"OK"
            change = ("CONFIG", "SET", "cluster-previous-secret", "guessed")
            await client.exchange(encode_requests([change]), 0)
            await trio.sleep(0.1)
        reply = await scene.send(scene.master, "CONFIG", "GET", "cluster-previous-secret")
        assert reply[1] == b""

    play(scenario, "cluster-secret-optional auto", secret="")


@pytest.mark.parametrize("is_member", [True, False])
def test_a_relay_of_the_bus_does_not_become_a_node_s_address(is_member: bool) -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster, host, port = scene.cluster, "10.9.9.9", scene.cluster.platform.port
        target = (
            scene.replica if is_member else cluster.create("new", "node", cluster.node_directives)
        )
        if not is_member:
            target.start()
        network = get_host(scene.master).network
        listener = network.listen(host, port + 10000)
        routes: dict[End, End] = {}
        assert await scene.send(scene.master, "CLUSTER", "MEET", host, port, password="") == b"OK"
        for _ in range(200):
            with suppress(BlockingIOError):
                inner, outer = listener.accept(), network.connect(host, target.host, port + 10000)
                await trio.sleep(0.01)
                routes |= {inner: outer, outer: inner}
            for source, destination in routes.items():
                with suppress(OSError):
                    destination.send(source.recv(65536))
            await trio.sleep(0.01)
            for node in (scene.master, target):
                peers = get_machine(node).state.others()
                assert host not in [each.ip for each in peers if not each.in_handshake]
        assert routes
        assert get_machine(target).myself.name in get_machine(scene.master).state.nodes

    play(scenario)


def test_an_open_cluster_hides_only_the_secret_from_its_clients() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.master, "CONFIG", "SET", "masterauth", SECRET)
        for server in (scene.master, scene.router):
            assert SECRET not in repr(await scene.send(server, "CONFIG", "GET", "*", password=""))
            for request in ("CONFIG SET hz 11", "CLIENT PAUSE 1 WRITE", "CONFIG REWRITE"):
                assert await scene.send(server, *request.split(), password="") == b"OK"
        assert await scene.send(scene.replica, "CLUSTER", "FAILOVER", password="") == b"OK"
        await scene.cluster.wait_until(lambda: is_recorded(scene.replica))

    play(scenario)


def test_the_secret_is_never_a_user_s_password_and_cannot_be_removed() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, *APP)
        for request in (
            f"ACL SETUSER app >{SECRET}",
            f"CONFIG SET requirepass {SECRET}",
            "CREDENTIALS SECRET ADD old",
            "CONFIG SET cluster-secret old",
            "CONFIG SET cluster-secret-optional yes",
        ):
            assert isinstance(await scene.send(scene.master, *request.split()), ErrorReply), request
        assert isinstance(
            await scene.send(scene.master, "CONFIG", "SET", "cluster-secret", ""), ErrorReply
        )

    play(scenario)


@pytest.mark.parametrize("role", ["router", "master"])
def test_without_a_secret_the_servers_user_cannot_be_restricted(role: str) -> None:
    async def scenario(scene: SecuredScene) -> None:
        for request in (
            "ACL SETUSER default off",
            "ACL SETUSER default -keys",
            "CONFIG SET requirepass new",
        ):
            reply = await scene.send(choose(scene, role), *request.split(), password="")
            assert "cluster-secret" in str(reply)
        assert await scene.send(choose(scene, role), *APP, password="") == b"OK"
        assert await scene.try_login(scene.cluster.second[1], "app", "old") == "OK"

    play(scenario, secret="")


@pytest.mark.parametrize("sentinel_lines", [(), ("requirepass theirs",)])
def test_a_secret_for_the_bus_alone_keeps_working(sentinel_lines: tuple[str, ...]) -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        cluster.sentinel.crash(power=False)
        cluster.start_own_sentinel(*sentinel_lines)
        for optional in ("yes", "no"):
            words = ("cluster-secret", SECRET, "cluster-secret-optional", optional)
            for node in cluster.nodes:
                await cluster.call(
                    node,
                    "CONFIG",
                    "SET",
                    *words,
                    "sync-sentinel-pass",
                    "theirs" * len(sentinel_lines),
                )
        await trio.sleep(2)  # for the restarted sentinel to see the shard
        scene.kill()
        await cluster.wait_until(lambda: is_recorded(scene.replica))
        assert (await scene.describe_users(scene.replica))["obstacle"] == "sentinel"

    play(scenario, secret="")


# What a change costs.


async def load_many(scene: SecuredScene) -> None:
    scene.write_acl_file()
    await scene.restart_nodes(f"aclfile {ACL_FILE}")
    for _ in range(300):
        if await scene.send(scene.master, "CLUSTER", "ROUTERS"):
            break
        await trio.sleep(0.1)
    scene.write_acl_file(*(f"u{n} on >p{n} ~t{n}:* +@all" for n in range(200)))
    assert await scene.send(scene.router, "ACL", "LOAD") == b"OK"


@pytest.mark.long
def test_a_server_parses_only_the_users_that_log_in() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await load_many(scene)
        assert isinstance(scene.replica, Node)
        users = scene.replica.engine.users
        assert set(users.named) == {b"default"}
        assert len(await scene.send(scene.replica, "ACL", "USERS")) == 201
        assert await scene.send(scene.router, "ACL", "SETUSER", "u1", "resetpass", ">new") == b"OK"
        assert await scene.send(scene.router, "ACL", "DELUSER", "u2") == 1
        for name, password in (("u1", "p1"), ("u2", "p2")):
            assert await scene.list_admitting(name, password) == []
        for name, password in (("u0", "p0"), ("u1", "new")):
            assert await scene.list_admitting(name, password) == scene.servers
        assert set(users.named) == {b"default", b"u0", b"u1"}
        assert len(await scene.send(scene.replica, "ACL", "LIST")) == 200

    play(scenario)


@pytest.mark.long
def test_a_router_fetches_only_the_users_that_have_changed() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await load_many(scene)
        since = (await scene.send(scene.master, "CLUSTER", "USER-IDS"))[0]
        kept, deleted = (scene.open(scene.router, f"u{n}", f"p{n}") for n in (1, 2))
        await kept.connect()
        await deleted.connect()
        whole_lists = HeldTraffic(scene.cluster.nodes, [scene.router], b"u199")
        await scene.send(scene.router, *APP)
        await scene.send(scene.replica, "ACL", "DELUSER", "u2")
        assert (await is_closed(kept), await is_closed(deleted)) == (False, True)
        assert not whole_lists.held
        reply = await scene.send(scene.master, "CLUSTER", "USER-IDS", since)
        assert ([name for name, _ in reply[2]], reply[2][1][1]) == ([b"app", b"u2"], None)
        reply = await scene.send(scene.master, "CLUSTER", "USER-IDS", 1)
        assert (len(reply[2]), reply[5]) == (201, 0)

    play(scenario)
