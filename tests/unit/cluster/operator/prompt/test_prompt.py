"""The hints and precautions that `sentrio cli` and the console share."""

from __future__ import annotations

from typing import Final

import pytest

from sentrio.cluster.operator.prompt.command_docs import CommandHelp
from sentrio.cluster.operator.prompt.hints import find_hint
from sentrio.cluster.operator.prompt.precautions import may_have_secret


def describe(syntax: str, *keywords: str) -> CommandHelp:
    return CommandHelp(summary="", complexity="", syntax=syntax, keywords=list(keywords))


COMMANDS: Final = {
    "SET": describe("key value [NX | GET]", "GET", "NX"),
    "SETNX": describe("key value"),
    "CONFIG": describe(""),
    "CONFIG GET": describe("parameter"),
    "CONFIG SET": describe("parameter value"),
}


@pytest.mark.parametrize(
    ("line", "usage", "candidates"),
    [
        ("", "", []),
        (" se", "", ["SET", "SETNX"]),
        ("set k v n", "SET key value [NX | GET]", ["NX"]),
        ("set k ", "SET key value [NX | GET]", []),
        ("config ", "CONFIG", ["GET", "SET"]),
        ("config  get", "CONFIG GET parameter", ["GET"]),
        ("nothing s", "", []),
    ],
)
def test_a_hint_has_the_usage_and_the_completions(
    line: str, usage: str, candidates: list[str]
) -> None:
    hint = find_hint(COMMANDS, line)
    assert (hint.usage, hint.candidates) == (usage, candidates)


@pytest.mark.parametrize(
    "line",
    [
        "auth x",
        '"AUTH" "x',
        "HELLO 2 AUTH u x",
        "acl setuser u >x",
        "CONFIG SET port 1 requirepass x",
        "config set cluster-secret x",
        "config set sync-sentinel-pass x",
        "MIGRATE h 1 k 0 5 AUTH2 u x",
        "SENTINEL SET shop auth-pass x",
    ],
)
def test_a_line_with_a_password_is_recognized(line: str) -> None:
    assert may_have_secret(line)
