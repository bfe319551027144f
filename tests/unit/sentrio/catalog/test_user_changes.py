"""What the list remembers of deleted users, and how much room that takes."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from sentrio.catalog import user_changes
from sentrio.catalog.definitions import (
    HISTORY,
    USER,
    Definitions,
    JointProposal,
    format_changes,
    measure,
    measure_growth,
)
from sentrio.catalog.user_changes import Declaration, UserDraft
from sentrio.catalog.user_lines import UserLine
from sentrio.catalog.users import UserHistory, UserList, decode_history, decode_identity

ROOM = 2_000  # for the histories of about 14 users


def make_lines(prefix: bytes, count: int) -> dict[bytes, bytes]:
    names = [b"%b%d" % (prefix, number) for number in range(count)]
    return {name: UserLine(name, True, (name.rjust(64, b"0"),)).encode() for name in names}


def change(users: UserList, edit: Callable[[UserDraft], None]) -> None:
    definitions = users.definitions
    draft = UserDraft(users, users.list_lines(), max(users.version + 1, 1 << 62))
    edit(draft)
    transaction = draft.make_transaction()
    expected = definitions.size + measure_growth(definitions, transaction)
    definitions.begin(transaction)
    definitions.apply(definitions.list_changes())
    assert definitions.size == expected


def load(users: UserList, lines: dict[bytes, bytes]) -> None:
    change(users, lambda draft: draft.load(lines))


def declare(users: UserList, lines: dict[bytes, bytes]) -> set[bytes]:
    change(users, lambda draft: draft.declare(Declaration(lines)))
    return set(users.list_lines())


def create_and_delete(users: UserList, lines: dict[bytes, bytes]) -> None:
    for name, line in lines.items():
        for each in (line, b""):
            change(users, lambda draft: draft.set(name, each))  # noqa: B023


def measure_histories(users: UserList) -> int:
    entries = users.definitions.select(HISTORY)
    return sum(measure(key, entry.content) for key, entry in entries.items())


@pytest.fixture
def users() -> UserList:
    users = UserList(Definitions())
    change(users, lambda draft: draft.seed(Declaration({})))
    return users


@pytest.fixture
def little_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(user_changes, "MAX_DELETED_BYTES", ROOM)


def test_deleted_users_take_no_room_from_others_and_14000_stay_revoked(users: UserList) -> None:
    lines = make_lines(b"user", 14_000)
    load(users, lines)
    load(users, {})
    assert users.definitions.size < 1_000
    assert declare(users, lines) == set()


@pytest.mark.usefixtures("little_room")
def test_the_users_that_were_deleted_first_are_forgotten(users: UserList) -> None:
    for prefix in (b"d", b"a", b"c", b"b"):
        load(users, make_lines(prefix, 7))
    load(users, {})
    assert measure_histories(users) <= ROOM
    assert {name[:1] for _, name in users.definitions.select(USER, HISTORY)} == {b"b", b"c"}
    assert declare(users, make_lines(b"c", 7) | make_lines(b"b", 7)) == set()


@pytest.mark.usefixtures("little_room")
def test_a_deleted_user_that_is_still_declared_is_never_forgotten(users: UserList) -> None:
    lines = make_lines(b"declared", 1)
    load(users, lines)
    change(users, lambda draft: draft.set(b"declared0", b""))
    create_and_delete(users, make_lines(b"other", 40))
    assert measure_histories(users) <= ROOM
    assert declare(users, lines) == set()


@pytest.mark.usefixtures("little_room")
def test_users_that_no_file_has_named_displace_few_others(
    users: UserList, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(user_changes, "MAX_TOMBSTONES", 3)
    lines = make_lines(b"declared", 7)
    load(users, lines)
    load(users, {})
    create_and_delete(users, make_lines(b"other", 40))
    create_and_delete(users, make_lines(b"long" * ROOM, 1))
    assert declare(users, lines) == set()


@pytest.mark.usefixtures("little_room")
def test_what_nodes_have_reported_for_the_seeding_is_not_forgotten() -> None:
    users, lines = UserList(Definitions()), make_lines(b"user", 40)
    for node, own in (("first", lines), ("second", {})):
        draft = UserDraft(users, own, users.version + 1)
        draft.survey(node)
        users.definitions.apply(format_changes(draft.make_transaction()))
    assert all(users.find_history(name).is_disputed for name in lines)


def test_a_catalog_that_is_full_of_deleted_users_opens_whole_and_has_room(users: UserList) -> None:
    content = UserHistory(1 << 62, True, revoked_passwords=("0" * 16,), declared="").encode()
    stored = {(HISTORY, b"user%d" % number): content for number in range(30_000)}
    users.definitions.apply(format_changes(JointProposal(1, stored, {})))
    assert len(users.list_histories()) == len(stored)
    assert users.definitions.size < 1_000
    change(users, lambda draft: draft.set(b"new", UserLine(b"new").encode()))
    assert 2_000_000 < measure_histories(users) < 2_100_000


@pytest.mark.parametrize("identity", [0, 7, 1 << 72])
@pytest.mark.parametrize("declared", [None, "abc"])
def test_the_identity_is_read_without_the_rest_of_the_history(identity, declared):
    content = UserHistory(identity, declared=declared).encode() or b""
    assert decode_identity(content) == decode_history(content).identity == identity
