"""Every command has a complete declaration and a test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from docgen.pages.commands import installed_commands
from sentrio.node.engine.command import Command
from sentrio.node.engine.syntax import ArgumentSyntax, parse
from tests.support.checkout.evidence import find_calls, find_evidence
from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import Map, Reply, Set, Simple
from tests.support.engine.inprocess import LocalServer

COMMANDS = {command.spec.name: command for command in installed_commands()}


def leaves(arguments: list[ArgumentSyntax]) -> Iterator[ArgumentSyntax]:
    """Yield all arguments that contain no others."""
    for argument in arguments:
        if argument.arguments:
            yield from leaves(argument.arguments)
        else:
            yield argument


@pytest.mark.slow
def test_every_command_is_tested() -> None:
    evidence = find_evidence(ROOT / "tests", COMMANDS)
    assert [name for name, kinds in evidence.items() if not kinds] == []


# The commands in it do not exist, since this file is searched for calls, too.
CALLS = """
'''FETCH in a docstring.'''
SCRIPT = '''
a CLUMP TWIN
STORE key value
'''
# MANY a b
client("POKE")
node.do("BAG", "FETCH", "name", 1)
ask(name, "ADD", value)
table = [("x", b"JOIN", b"key", name), f"PUSH {key} LENGTH"]
sent = b"LONELY"
fails("expected LENGTH in the text", "and LENGTH")
"""


def test_find_calls_recognizes_each_form_of_call() -> None:
    called = {"clump|twin", "store", "poke", "bag|fetch", "add", "join", "push", "lonely"}
    assert find_calls(CALLS, {*called, "clump", "fetch", "many", "length"}) == called


@pytest.mark.parametrize("command", COMMANDS.values(), ids=COMMANDS)
def test_declaration_is_complete(command: Command) -> None:
    spec = command.spec
    assert spec.since.count(".") == 2
    assert spec.summary.endswith((".", "!"))
    assert spec.complexity or spec.name in ("lolwut", "monitor", "psync", "sync")
    assert bool(spec.deprecated_since) == ("deprecated" in spec.doc_flags)
    words = spec.name.count("|") + 1
    arguments = parse(spec.syntax, len(spec.keys))
    required = [argument for argument in arguments if not argument.optional]
    if spec.arity > 0:
        assert len(required) == len(arguments), "optional arguments, but a fixed number of them"
        assert (spec.arity == words) == (not arguments)
    # Each key specification belongs to an argument.
    found = {leaf.key_spec for leaf in leaves(arguments)} - {-1}
    wanted = {at for at, keys in enumerate(spec.keys) if "not_key" not in keys.flags}
    assert found >= wanted


@pytest.fixture
def node() -> Iterator[LocalServer]:
    """Return a complete node that does not run."""
    local = LocalServer()
    yield local
    local.close()


def documented(reply: Reply, name: bytes) -> dict[bytes, Reply]:
    """Return the fields of COMMAND DOCS for a command."""
    assert isinstance(reply, Map)
    about = dict(reply.pairs)[name]
    assert isinstance(about, Map)
    return {key: value for key, value in about.pairs if isinstance(key, bytes)}


def test_docs_in_the_shape_of_7_2(node: LocalServer) -> None:
    about = documented(node.connect(3)("COMMAND", "DOCS", "SET"), b"set")
    assert list(about)[:4] == [b"summary", b"since", b"group", b"complexity"]
    assert isinstance(about[b"history"], Set)
    arguments = about[b"arguments"]
    assert isinstance(arguments, list)
    assert arguments[0] == Map(
        [
            (b"name", b"key"),
            (b"type", b"key"),
            (b"display_text", b"key"),
            (b"key_spec_index", 0),
        ]
    )
    condition = arguments[2]
    assert isinstance(condition, Map)
    fields = {key: value for key, value in condition.pairs if isinstance(key, bytes)}
    assert (fields[b"name"], fields[b"type"]) == (b"condition", b"oneof")
    assert fields[b"flags"] == Set([Simple(b"optional")])
    assert b"display_text" not in fields


def test_docs_of_deprecated_and_of_containers(node: LocalServer) -> None:
    client = node.connect(3)
    about = documented(client("COMMAND", "DOCS", "getset", "nosuch", "config"), b"getset")
    assert about[b"doc_flags"] == Set([Simple(b"deprecated")])
    assert about[b"deprecated_since"] == b"6.2.0"
    assert b"replaced_by" in about
    about = documented(client("COMMAND", "DOCS", "config"), b"config")
    assert about[b"complexity"] == b"Depends on subcommand."
    subcommands = about[b"subcommands"]
    assert isinstance(subcommands, Map)
    assert b"config|get" in dict(subcommands.pairs)


def test_filters_of_command_list(node: LocalServer) -> None:
    client = node.connect()
    everything = client("COMMAND", "LIST")
    assert isinstance(everything, list)
    assert b"config|get" in everything
    assert client("COMMAND", "LIST", "FILTERBY", "PATTERN", "PE*AT") == [b"pexpireat"]
    dangerous = client("COMMAND", "LIST", "FILTERBY", "ACLCAT", "DANGEROUS")
    assert isinstance(dangerous, list)
    assert b"keys" in dangerous
    assert b"get" not in dangerous


def test_a_renamed_command_is_found_by_its_new_name() -> None:
    node = LocalServer("--rename-command", "GET", "FETCH", "--rename-command", "SET", "")
    try:
        client = node.connect()
        found = client("COMMAND", "INFO", "fetch", "get", "set")
        assert isinstance(found, list)
        assert isinstance(found[0], list)
        assert not isinstance(found[1], list)
        assert not isinstance(found[2], list)
        assert client("COMMAND", "GETKEYS", "FETCH", "a") == [b"a"]
    finally:
        node.close()


@pytest.mark.parametrize(
    ("operations", "flag"),
    [
        ("", b"RO"),
        ("GET i8 0 OVERFLOW SAT GET i8 SET", b"RO"),
        ("GET i8 0 SET i8 0 1", b"RW"),
        # Malformed requests count as writes.
        ("GET i8", b"RW"),
        ("i8 0", b"RW"),
        ("OVERFLOW", b"RW"),
    ],
)
def test_whether_bitfield_writes(node: LocalServer, operations: str, flag: bytes) -> None:
    request = ["COMMAND", "GETKEYSANDFLAGS", "BITFIELD", "k", *operations.split()]
    reply = node.connect()(*request)
    assert isinstance(reply, list)
    found = reply[0]
    assert isinstance(found, list)
    flags = found[1]
    assert isinstance(flags, list)
    assert flags[0] == Simple(flag)
