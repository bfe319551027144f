"""Interceptors run around the commands that declare them, in the declared order."""

from __future__ import annotations

from functools import partial
from itertools import permutations
from typing import Final

import pytest

from sentrio.node.acl.selector import KEY_REPORTS
from sentrio.node.engine.command import Command, Group, Handler
from sentrio.node.engine.interception import Interception
from sentrio.node.engine.session import Session
from sentrio.node.protocol import traits
from sentrio.node.protocol.resp import Reply
from tests.support.engine.inprocess import LocalServer

GROUP: Final = Group("server")
OUTER: Final = Interception.SHARED_SETTINGS
INNER: Final = Interception.COVERAGE_CHECK


@GROUP.command("wrapped", 1, intercepted_by=f"{OUTER.value} {INNER.value}", since="", summary="")
def wrapped(ctx: Session, argv: list[bytes]) -> Reply:
    return b"handler"


def wrap(name: bytes, command: Command, handler: Handler, ctx: Session, argv: list[bytes]) -> Reply:
    return [name, handler(ctx, argv)]


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_only_the_declaration_decides_the_order(
    server: LocalServer, order: tuple[int, ...]
) -> None:
    table = server.engine.table
    steps = (
        partial(table.install, GROUP),
        partial(table.intercept, OUTER, partial(wrap, b"outer")),
        partial(table.intercept, INNER, partial(wrap, b"inner")),
    )
    for at in order:
        steps[at]()
    client = server.connect()
    assert client("WRAPPED") == [b"outer", [b"inner", b"handler"]]
    assert client("ECHO", "plain") == b"plain"


def test_an_interceptor_outlasts_renaming_and_reinstalling(server: LocalServer) -> None:
    table, client = server.engine.table, server.connect()
    table.install(GROUP)
    table.intercept(INNER, partial(wrap, b"inner"))
    table.rename(b"wrapped", b"renamed")
    assert client("RENAMED") == [b"inner", b"handler"]
    table.remove(GROUP)
    table.install(GROUP)
    assert client("WRAPPED") == [b"inner", b"handler"]


def test_a_point_has_only_one_interceptor(server: LocalServer) -> None:
    server.engine.table.intercept(INNER, partial(wrap, b"first"))
    with pytest.raises(ValueError, match="already has an interceptor"):
        server.engine.table.intercept(INNER, partial(wrap, b"second"))


def test_the_declarations_agree_with_what_routers_expect(server: LocalServer) -> None:
    for command in server.engine.table.walk():
        points = command.spec.intercepted_by
        assert (Interception.COVERAGE_CHECK in points) == (command.name in KEY_REPORTS)
        changes_libraries = bool(command.traits & traits.CHANGES_LIBRARIES)
        assert (Interception.SHARED_LIBRARIES in points) == changes_libraries
