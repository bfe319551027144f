"""How configured users and passwords reach the catalog: by seeding, and by declarations."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing
from unittest.mock import patch

import pytest
import trio

from sentrio.catalog.user_changes import UserDraft
from sentrio.catalog.users import UserList
from sentrio.cluster.managed.sharing.user_commands import USERS_PER_TURN
from sentrio.cluster.managed.sharing.user_peers import UserPeers
from sentrio.cluster.operator.model.users import OPENING
from sentrio.node.acl.user import digest_password
from sentrio.node.client.codec import Reply, parse_pairs
from sentrio.node.services.access.commands import AccessControl
from tests.simulation import secured
from tests.simulation.routed import KEY
from tests.simulation.secured import ACL_FILE, ALL, SECRET, SecuredScene
from tests.simulation.verdicts import judge
from tests.workload.deployment import NotYet, extend_config
from tests.workload.platform import Process

ANN, BOB = "ann on >ann ~* +@all", "bob on >bob ~* +@all"


def play(scenario: Callable[[SecuredScene], Awaitable[None]], password: str = "first") -> None:
    """Run a scenario on a cluster whose ACL files have been applied, and name ann and bob."""

    async def prepare(scene: SecuredScene) -> None:
        scene.write_acl_file(ANN, BOB)
        await scene.restart_nodes(f"aclfile {ACL_FILE}")
        assert await scene.list_admitting("ann", "ann") == []  # no starting server applies it
        assert (await scene.describe_users())["is-new"] == 1
        assert await declare(scene) == [b"ann", b"bob"]
        assert (await scene.describe_users())["is-new"] == 0
        await scenario(scene)

    secured.play(prepare, password=password)


async def declare(scene: SecuredScene, *words: str) -> Reply:
    return await scene.send(scene.master, "CLUSTER", "DECLARE-USERS", *words)


async def works(scene: SecuredScene, user: str, password: str) -> bool:
    admitting = await scene.list_admitting(user, password)
    assert admitting in ([], scene.servers)
    return bool(admitting)


def test_the_first_verdict_names_a_broken_acl_file_on_another_node_than_the_entry() -> None:
    async def scenario(scene: SecuredScene) -> None:
        scene.write_acl_file("ann on +no-such-command", nodes=[scene.master])
        problems = [problem.text for problem in (await judge(scene)).problems]
        assert [text for text in problems if "cannot read its ACL file" in text], problems

    play(scenario)


def test_a_declaration_applies_only_the_lines_that_have_changed() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, "ACL", "SETUSER", "ann", "-get")
        await scene.send(scene.router, "ACL", "SETUSER", "other", "on", ">other")
        scene.write_acl_file(ANN, "eve on >eve")
        assert await declare(scene) == [b"bob", b"eve"]
        assert b"-get" in repr(await scene.send(scene.router, "ACL", "GETUSER", "ann")).encode()
        assert [await works(scene, name, name) for name in ("bob", "eve", "other")] == [
            False,
            True,
            True,
        ]

    play(scenario)


@pytest.mark.long
def test_a_declared_password_is_added_and_a_missing_one_changes_nothing() -> None:
    async def scenario(scene: SecuredScene) -> None:
        for line in ("requirepass second", 'requirepass ""'):
            await scene.restart_nodes(line)
            await declare(scene)
            assert await works(scene, "default", "first")
            assert await works(scene, "default", "second")
            assert not await works(scene, "default", "wrong")
            assert (await scene.describe_users())["passwords"] == 2
        assert (await scene.describe_users())["nopass"] == 0
        scene.write_acl_file("default on nopass ~* &* +@all")
        await declare(scene)
        assert not await works(scene, "default", "wrong")
        assert (await scene.describe_users())["nopass"] == 1
        await scene.send(scene.router, *OPENING.split())
        assert (await scene.describe_users())["nopass"] == 0

    play(scenario)


def test_a_start_of_all_servers_replaces_the_password_and_locks_nobody_out() -> None:
    async def scenario(scene: SecuredScene) -> None:
        async def start(password: str, option: str = "REPLACE") -> list[str]:
            await scene.restart_nodes(f'requirepass "{password}"')
            await declare(scene, option)
            candidates = ("first", "typo", "second", "third", "fourth")
            return [each for each in candidates if await works(scene, "default", each)]

        with closing(scene.open(scene.router, "default", "first")) as client:
            await client.connect()
            assert await start("typo") == ["typo"]
            assert await secured.is_closed(client)
        assert await start("first") == await start("") == ["first"]

        await scene.send(scene.router, "ACL", "SETUSER", "default", ">second")
        assert await start("second") == ["first", "second"]
        await scene.send(scene.master, "CLUSTER", "RETIRE-PASSWORDS", digest_password(b"second"))
        assert await start("first") == ["second"]
        assert await start("third") == ["third"]
        assert await start("third", "OPEN") == ["third"]

        await start("", "OPEN")
        assert await scene.send(scene.master, "PING", password="") == b"PONG"
        assert await start("first") == ["first"]

    play(scenario)


@pytest.mark.long
def test_the_declared_password_is_the_newest_after_a_rollback() -> None:
    """`password retire` keeps the newest."""

    async def scenario(scene: SecuredScene) -> None:
        for password in ("second", "first"):
            await scene.restart_nodes(f"requirepass {password}")
            await declare(scene)
        user = parse_pairs(await scene.send(scene.router, "ACL", "GETUSER", "default"))
        assert user["passwords"] == [digest_password(b"second"), digest_password(b"first")]

    play(scenario)


def test_a_first_password_closes_an_open_cluster() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.restart_nodes("requirepass first")
        assert await declare(scene) == [b"default"]
        for server in scene.servers:
            assert (await scene.send(server, "PING", password="")).code == "NOAUTH"
        assert await works(scene, "default", "first")

    play(scenario, password="")


def test_a_rollback_restores_nothing_that_a_command_has_revoked() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, "ACL", "DELUSER", "ann")
        await scene.send(scene.router, "ACL", "SETUSER", "bob", "resetpass", ">new")
        await scene.send(scene.router, "CONFIG", "SET", "requirepass", "second")
        for lines, password in ((["bob on >new ~* +@all"], "second"), ([ANN, BOB], "first")):
            scene.write_acl_file(*lines)
            await scene.restart_nodes(f"requirepass {password}")
            await declare(scene)
        logins = [("ann", "ann"), ("bob", "bob"), ("default", "first")]
        assert not any([await works(scene, *login) for login in logins])
        assert (await scene.describe_users())["withheld"] == [b"ann", b"bob", b"default"]
        await declare(scene, "RESTORE")
        assert all([await works(scene, *login) for login in [*logins, ("default", "second")]])
        assert (await scene.describe_users())["withheld"] == []

    play(scenario)


def test_a_changed_line_leaves_a_disabled_user_disabled() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, "ACL", "SETUSER", "ann", "off")
        scene.write_acl_file(f"{ANN} -keys", BOB)
        await declare(scene)
        assert not await works(scene, "ann", "ann")

    play(scenario)


def test_a_changed_line_gives_a_namesake_no_rights() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, "ACL", "DELUSER", "ann")
        await scene.send(scene.router, "ACL", "SETUSER", "ann", "on", ">other", "+ping")
        with closing(scene.open(scene.master, "ann", "other")) as namesake:
            for lines in ([f"{ANN} -keys", BOB], [BOB], [ANN, BOB]):
                scene.write_acl_file(*lines)
                await declare(scene)
                assert str(*await namesake.pipeline([("GET", KEY)])).startswith("NOPERM")
            assert (await scene.describe_users())["withheld"] == [b"ann"]
            await declare(scene, "RESTORE")
            assert await secured.is_closed(namesake)
        assert await works(scene, "ann", "ann")

    play(scenario)


@pytest.mark.long
def test_a_changed_line_keeps_the_password_that_has_replaced_its_own() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, "ACL", "SETUSER", "ann", "resetpass", ">new")
        for line in (f"{ANN} -keys", "ann on nopass ~* +@all"):
            scene.write_acl_file(line, BOB)
            await declare(scene)
            assert [await works(scene, "ann", each) for each in ("ann", "new")] == [False, True]
            assert (await scene.describe_users())["withheld"] == [b"ann"]

    play(scenario)


def test_files_that_differ_are_neither_declared_nor_loaded() -> None:
    async def scenario(scene: SecuredScene) -> None:
        scene.write_acl_file(ANN, nodes=scene.cluster.first)
        for reply in (await declare(scene), await scene.send(scene.router, "ACL", "LOAD")):
            assert str(reply).startswith("REFUSED")
        assert await works(scene, "bob", "bob")

    play(scenario)


@pytest.mark.long
def test_acl_load_reaches_a_stalled_node_and_leaves_the_default_user_alone() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, "CONFIG", "SET", "requirepass", "second")
        scene.write_acl_file(ANN)
        scene.replica.freeze(True)
        assert await scene.send(scene.router, "ACL", "LOAD") == b"OK"
        scene.cluster.repair()
        await trio.sleep(0.5)
        assert not await works(scene, "bob", "bob")
        assert not await works(scene, "default", "first")
        assert await works(scene, "default", "second")
        assert (await scene.describe_users())["is-new"] == 0

    play(scenario)


@pytest.mark.long
def test_a_saved_file_undoes_no_later_restriction() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, "ACL", "SETUSER", "eve", "on", ">eve", *ALL)
        assert await scene.send(scene.router, "ACL", "SAVE") == b"OK"
        await scene.send(scene.router, "ACL", "SETUSER", "eve", "-@all")
        assert await declare(scene) == []

    play(scenario)


# Seeding a cluster that has run without a secret.


async def introduce_secret(scene: SecuredScene, servers: list[Process]) -> None:
    """Restart servers with the secret one by one. A client must be served after each."""
    cluster = scene.cluster
    for server in servers:
        optional = ["cluster-secret-optional auto"] if server in cluster.nodes else []
        extend_config(server, [f"cluster-secret {SECRET}", *optional])
        server.crash(power=False)
        server.start()
        await cluster.settle()
        with closing(scene.open(scene.router)) as client:
            assert await client.call("SET", KEY, 1) == b"OK"


async def await_seeding(scene: SecuredScene) -> None:
    async def check() -> None:
        for node in scene.cluster.nodes:
            if (fields := await scene.describe_users(node))["state"] != "seeded":
                raise NotYet(str(fields))

    await scene.cluster.insist(check)


@pytest.mark.long
def test_a_cluster_is_seeded_once_every_server_has_the_secret() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        await scene.send(scene.router, "ACL", "SETUSER", "routed", "on", ">routed", password="")
        await scene.send(scene.router, "ACL", "DELUSER", "bob", password="")
        for servers, obstacle in (([*cluster.nodes], "sentinel"), ([cluster.sentinel], "router")):
            await introduce_secret(scene, servers)
            await trio.sleep(12)
            assert (await scene.describe_users())["obstacle"] == obstacle
            assert "cluster-secret" in str(
                await scene.send(scene.master, "ACL", "SETUSER", "default", "off")
            )
        await introduce_secret(scene, [scene.router])
        await await_seeding(scene)
        assert [await works(scene, name, name) for name in ("ann", "bob", "routed")] == [
            True,
            False,
            True,
        ]
        fields = await scene.describe_users()
        assert (fields["withheld"], fields["disputed"], fields["is-new"]) == ([b"bob"], [], 0)
        # The bus is closed now, although the directive still says `auto`.
        intruder = cluster.create("intruder", "node", cluster.node_directives)
        intruder.start()
        await cluster.meet(intruder, scene.master)
        await trio.sleep(3)
        assert (await cluster.call(intruder, "CLUSTER", "NODES")).count(b" connected") == 1
        assert await scene.send(scene.router, "ACL", "SETUSER", "default", "off") == b"OK"

    secured.play(scenario, f"user {ANN}", f"user {BOB}", secret="")


@pytest.mark.long
def test_a_cluster_with_a_password_gets_a_secret_in_two_passes() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        steps = [
            (server, [f"cluster-secret-optional {optional}"])
            for optional in ("yes", "no")
            for server in (cluster.sentinel, *cluster.nodes)
        ]
        for server, lines in [*steps, (scene.router, [])]:
            extend_config(server, [f"cluster-secret {SECRET}", *lines])
            server.crash(power=False)
            server.start()
            await cluster.settle()
            assert await scene.send(scene.router, "SET", KEY, 1, password="first") == b"OK"
        await await_seeding(scene)
        assert await works(scene, "ann", "ann")
        assert await scene.send(scene.router, "ACL", "SETUSER", "default", "off") == b"OK"
        assert not await works(scene, "default", "first")
        scene.master.crash(power=False)
        assert await scene.send(scene.router, "INCR", KEY) == 2

    logins = "masterauth first", "sync-sentinel-pass first"
    secured.play(scenario, f"user {ANN}", *logins, password="first", secret="")


def test_seeding_grants_nothing_that_a_node_has_refused() -> None:
    async def scenario(scene: SecuredScene) -> None:
        cluster = scene.cluster
        for node in cluster.nodes:
            is_odd = node is scene.replica
            extend_config(
                node, [f"user ann on >ann {'>odd ~* &* +@all' if is_odd else '~ann +get'}"]
            )
        extend_config(scene.master, [f"user {BOB}"])
        await introduce_secret(scene, [cluster.sentinel, *cluster.nodes[::-1], scene.router])
        await await_seeding(scene)
        assert await works(scene, "ann", "ann")
        assert not await works(scene, "ann", "odd")
        assert not await works(scene, "bob", "bob")
        assert await scene.send(scene.replica, "ACL", "DRYRUN", "ann", "GET", "ann") == b"OK"
        assert await scene.send(scene.replica, "ACL", "DRYRUN", "ann", "GET", "other") != b"OK"
        assert (await scene.describe_users())["disputed"] == [b"ann", b"bob"]

    secured.play(scenario, secret="")


@pytest.mark.long
def test_without_a_secret_an_edit_of_the_files_wins_over_an_earlier_command() -> None:
    async def scenario(scene: SecuredScene) -> None:
        await scene.send(scene.router, "ACL", "SETUSER", "app", "on", ">old", password="")
        await trio.sleep(2)
        for _ in range(2):
            await scene.restart_nodes(*(["user app on >new"] if _ == 0 else []))
            assert await scene.try_login(scene.master, "app", "old") == "WRONGPASS"
        await introduce_secret(scene, scene.servers)
        await await_seeding(scene)
        assert await works(scene, "app", "new")
        assert not await works(scene, "app", "old")

    secured.play(scenario, secret="")


def test_a_change_of_one_user_reads_no_other_user_again():
    async def scenario(scene):
        scene.write_acl_file(ANN, BOB, *(f"u{n} on >p{n} +@read" for n in range(50)))
        assert await scene.send(scene.router, "ACL", "LOAD") == b"OK"
        await trio.sleep(1)
        with patch.object(UserList, "find_history", autospec=True, side_effect=original) as find:
            assert await scene.send(scene.router, "ACL", "SETUSER", "u7", ">new") == b"OK"
        assert {call.args[1] for call in find.call_args_list} <= {b"u7", b"default"}
        assert await works(scene, "u7", "new")
        assert await works(scene, "u8", "p8")

    original = UserList.find_history
    play(scenario)


@pytest.mark.long
def test_a_file_with_more_users_than_fit_is_refused_but_can_still_revoke():
    async def scenario(scene):
        with patch("sentrio.cluster.managed.sharing.component.MAX_DEFINITION_BYTES", 100):
            scene.write_acl_file(ANN, BOB, "eve on >eve")
            refusal = await scene.send(scene.router, "ACL", "LOAD")
            assert "would exceed 5 MB" in str(refusal)
            assert not await works(scene, "eve", "eve")
            scene.write_acl_file(ANN)
            assert await scene.send(scene.router, "ACL", "LOAD") == b"OK"
        assert not await works(scene, "bob", "bob")

    play(scenario)


def test_users_that_have_come_and_gone_never_fill_the_catalog():
    async def scenario(scene):
        with patch("sentrio.cluster.managed.sharing.component.MAX_DEFINITION_BYTES", 10_000):
            for prefix in "abcde":
                scene.write_acl_file(*(f"{prefix}{n} on >p{n}" for n in range(20)))
                assert await scene.send(scene.router, "ACL", "LOAD") == b"OK"
            assert await scene.send(scene.router, "CONFIG", "SET", "maxclients", 999) == b"OK"
        scene.write_acl_file(ANN)
        await declare(scene)
        assert not await works(scene, "ann", "ann")

    play(scenario)


@pytest.mark.long
def test_a_file_with_far_too_many_users_is_refused_without_being_parsed():
    async def scenario(scene):
        scene.write_acl_file(*(f"u{n} on" for n in range(30_000)))
        with patch.object(AccessControl, "parse_file", return_value=[]) as parse:
            assert "would exceed 5 MB" in str(await scene.send(scene.router, "ACL", "LOAD"))
        assert not parse.called

    play(scenario)


@pytest.mark.long
def test_a_file_whose_lines_cannot_fit_is_refused_without_being_drafted():
    async def scenario(scene):
        scene.write_acl_file(*(f"u{n} on ~{'k' * 10_000}" for n in range(600)))
        with patch.object(UserDraft, "load") as load:
            assert "would exceed 5 MB" in str(await scene.send(scene.router, "ACL", "LOAD"))
        assert not load.called

    play(scenario)


@pytest.mark.long
def test_a_node_serves_clients_while_it_parses_a_long_file():
    async def scenario(scene):
        times = []
        parse = AccessControl.parse_file

        def note_times(access, content):
            for user in parse(access, content):
                times.append(trio.current_time())
                yield user

        scene.write_acl_file(*(f"u{n} on" for n in range(3 * USERS_PER_TURN)))
        with patch.object(AccessControl, "parse_file", note_times):
            assert await scene.send(scene.router, "ACL", "LOAD") == b"OK"
        assert max(Counter(times).values()) == USERS_PER_TURN

    play(scenario)


def test_a_long_file_is_not_applied_after_the_short_one_that_replaced_it():
    async def scenario(scene):
        async def load():
            await scene.send(scene.cluster.first[0], "ACL", "LOAD")

        scene.write_acl_file(ANN, *(f"u{n} on" for n in range(3 * USERS_PER_TURN)))
        is_parsing = trio.Event()
        parse = AccessControl.parse_file

        def note_start(access, content):
            is_parsing.set()
            return parse(access, content)

        with (
            patch.object(AccessControl, "parse_file", note_start),
            # A node that answers would notice that its file differs.
            patch.object(UserPeers, "have_file", return_value=True),
            patch("sentrio.cluster.managed.sharing.user_commands.PAUSE_SECONDS", 0.1),
        ):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(load)
                await is_parsing.wait()
                scene.write_acl_file(BOB)
                await load()
        assert await works(scene, "bob", "bob")
        assert not await works(scene, "ann", "ann")

    play(scenario)
