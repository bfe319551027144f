"""Random users on ours and on real servers: their rules, what they may do, and the log of denials.

Redis 7.0 describes commands by a guess (ACL LIST) and has other words for what is denied. So its
rules are compared by what they allow, and the newest server's by their descriptions as well.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sentrio.testing import ServerProcess
from tests.conftest import require_newest, require_oracle, require_patched_oracle, require_valkey
from tests.differential.families import FAMILIES, NEWER_FAMILIES
from tests.differential.families.acl import OLDER_SETTING, PROBES, RULES, combine
from tests.differential.grammar import (
    CLEANING,
    PROLOGUE,
    Command,
    Step,
    among,
    either,
    optional,
    some,
    steps,
)
from tests.differential.pair import Argv, Pair, exact, start_both
from tests.support.clients.wire import OK, Client, Error, Reply
from tests.support.engine.inprocess import LocalServer


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    with start_both(require_oracle()) as both:
        yield both


@pytest.fixture(scope="module")
def newer_servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    with start_both(require_newest()) as both:
        yield both


@pytest.fixture(scope="module")
def valkey_servers() -> Iterator[tuple[ServerProcess, ServerProcess]]:
    with start_both(require_valkey()) as both:
        yield both


# --- rules ---------------------------------------------------------------------------------------


@settings(suppress_health_check=list(HealthCheck))
@given(sequence=steps(RULES, 15))
def test_rules(newer_servers: tuple[ServerProcess, ServerProcess], sequence: list[Step]) -> None:
    compare_rules(newer_servers, sequence)


@settings(suppress_health_check=list(HealthCheck))
@given(sequence=steps([OLDER_SETTING, *PROBES], 15))
def test_effects_of_rules(
    servers: tuple[ServerProcess, ServerProcess], sequence: list[Step]
) -> None:
    require_patched_oracle()
    compare_rules(servers, sequence)


databases = either(
    among(b"db=0", b"db=1,2", b"db=0,1", b"db=", b"db=x", b"db=-1", b"DB=1", b"db=2,1,2", b"db=01"),
    among(b"alldbs", b"resetdbs", b"allkeys", b"allcommands", b"-get", b"(db=1 +get ~a)", b"~a"),
)
DATABASES = [
    Command("ACL SETUSER", among(b"u"), some(databases, least=0), weight=2, mangle=False),
    Command(
        "ACL DRYRUN",
        b"u",
        either(
            *[
                st.just(request.split())
                for request in (
                    *(
                        b"get a",
                        b"get b",
                        b"dbsize",
                        b"ping",
                        b"select 0",
                        b"select 1",
                        b"select x",
                    ),
                    # Not MOVE and COPY, for which 9.1.0 ignores the selected database.
                    *(
                        b"flushall",
                        b"swapdb 0 1",
                        b"swapdb 1 2",
                        b"swapdb x 1",
                        b"publish a b",
                        b"keys *",
                    ),
                    *(b"flushdb", b"scan 0", b"set a b"),
                )
            ]
        ),
        weight=4,
        mangle=False,
    ),
]


@settings(suppress_health_check=list(HealthCheck))
@given(sequence=steps(DATABASES, 12))
def test_databases(
    valkey_servers: tuple[ServerProcess, ServerProcess], sequence: list[Step]
) -> None:
    compare_rules(valkey_servers, sequence)


ALL_RIGHTS = ("reset", "on", "nopass", "+@all", "~*", "&*")


def compare_rules(both: tuple[ServerProcess, ServerProcess], sequence: list[Step]) -> None:
    """Run the commands on both servers, which have only the default user and this one at first."""
    pair = Pair.connect(*both, 2)
    clients = (pair.ours, pair.theirs)
    try:
        for client in clients:
            assert client("ACL", "SETUSER", "root", *ALL_RIGHTS) == OK
            assert client("AUTH", "root", "") == OK
            client("ACL", "DELUSER", "u", "v")
        for step in sequence:
            step.check(pair, step.argv)
    finally:
        for client in clients:
            client("ACL", "SETUSER", "default", *ALL_RIGHTS)
        pair.close()


# --- requests ------------------------------------------------------------------------------------

# Most users have most rights, so that the requests have different ends.
RIGHTS = st.tuples(
    some(
        combine([b"-"], [b"get", b"set", b"hset", b"@read", b"@write", b"@string", b"@blocking"]),
        least=0,
        most=2,
    ),
    either(
        st.just([b"~*"]),
        some(
            combine(
                [b"~", b"~", b"%R~", b"%W~"],
                [b"a:*", b"x", b"y", b"?", b"{t}*", b"a:[sz]*", b"missing", b"[^x]*", b"*"],
            ),
            most=4,
        ),
    ),
    optional(among(b"&*", b"&a", b"&news.*")),
    optional(among(b"(+@all ~x)", b"(+@read %R~*)", b"(+get +set ~a:*)")),
).map(lambda parts: [word for part in parts for word in part])


class DenialPair(Pair):
    """Compares only errors about rights, since other replies have changed after Redis 7.0.

    ``admin`` checks that a denied request changes no data on our node.
    """

    def __init__(self, servers: tuple[ServerProcess, ServerProcess], admin: Pair) -> None:
        super().__init__(Client(servers[0]), Client(servers[1]), admin.transcript, name="user ")
        self._admin = admin.ours

    def run(self, argv: Argv) -> tuple[Reply, Reply]:
        before = self._admin("DEBUG", "DIGEST")
        ours, theirs = super().run(argv)
        if list_denials(ours) != list_denials(theirs):
            raise self.fail("the denials differ")
        is_denied = isinstance(ours, Error) and ours.text.startswith(b"NOPERM")
        if is_denied and self._admin("DEBUG", "DIGEST") != before:
            raise self.fail("a denied request has changed the data")
        return ours, ours


def list_denials(reply: Reply) -> list[bytes]:
    """Return the texts of the errors about missing rights in a reply."""
    if isinstance(reply, list):
        return [text for each in reply for text in list_denials(each)]
    text = reply.text if isinstance(reply, Error) else b""
    return [text] if b"NOPERM" in text or b"ACL failure" in text else []


@pytest.mark.parametrize("family", FAMILIES)
@settings(suppress_health_check=list(HealthCheck), max_examples=settings().max_examples // 4)
@given(data=st.data())
def test_restricted_users(
    newer_servers: tuple[ServerProcess, ServerProcess], family: str, data: st.DataObject
) -> None:
    """Users meet the same refusals on both servers, and the log has the same entries."""
    rights = data.draw(RIGHTS, label="rights")
    # Other checks send further requests, about other keys.
    usable = [each for each in FAMILIES[family] if each.check.__module__ == exact.__module__]
    sequence = data.draw(steps(usable), label=family)
    admin = Pair.connect(*newer_servers, 2)
    pair = DenialPair(newer_servers, admin)
    try:
        admin.setup(*CLEANING, *PROLOGUE, [b"ACL", b"LOG", b"RESET"])
        exact(admin, [b"ACL", b"SETUSER", b"u", b"reset", b"on", b"nopass", b"+@all", *rights])
        exact(pair, [b"AUTH", b"u", b""])
        for step in sequence:
            step.check(pair, step.argv)
        compare_logs(admin)
    finally:
        pair.close()
        admin.close()


# Commands without keys that change data. `-@dangerous` excludes most of them.
WITHOUT_KEYS = ("FLUSHALL", "FLUSHDB", "SWAPDB", "DEBUG RELOAD", "SELECT")
ALL_FAMILIES = {**FAMILIES, **NEWER_FAMILIES}


@pytest.fixture(scope="module")
def local() -> Iterator[LocalServer]:
    with LocalServer("--enable-debug-command", "yes") as server:
        yield server


@pytest.mark.parametrize("family", ALL_FAMILIES)
@settings(suppress_health_check=list(HealthCheck), max_examples=settings().max_examples // 4)
@given(data=st.data())
def test_no_command_changes_keys_that_its_user_may_not_use(
    local: LocalServer, family: str, data: st.DataObject
) -> None:
    """Whatever the request, all keys that it names are found and checked."""
    commands = [each for each in ALL_FAMILIES[family] if each.name not in WITHOUT_KEYS]
    sequence = data.draw(steps(commands), label=family)
    admin = local.connect()
    for request in (*CLEANING, *PROLOGUE):
        admin(*request)
    before = admin("DEBUG", "DIGEST")
    admin("ACL", "SETUSER", "u", "reset", "on", "nopass", "+@all", "-@dangerous", "~own")
    client = local.connect()
    assert client("AUTH", "u", "") == OK
    for step in sequence:
        client.send(*step.argv)
        local.engine.blocking.unblock(client.session, None)
        client.session.out.clear()
        assert admin("DEBUG", "DIGEST") == before, step
    client.close()


def compare_logs(admin: Pair) -> None:
    """Compare ACL LOG without times and clients."""
    ours, theirs = admin.run([b"ACL", b"LOG", b"100"])
    if read_log(ours) != read_log(theirs):
        raise admin.fail("the logs differ")


def read_log(entries: Reply) -> list[list[Reply]]:
    assert isinstance(entries, list)
    return [entry[:10] for entry in entries if isinstance(entry, list)]
