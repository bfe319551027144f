"""Renamed options of the operator's programs are still accepted under their former names."""

from __future__ import annotations

import click
import pytest

from sentrio.cluster.operator.chaos.command import chaos
from sentrio.cluster.operator.tool.commands import cluster


def parse(line: str) -> click.Context:
    """Parse the command line of `sentrio chaos` or of a subcommand of `sentrio cluster`."""
    name, *words = line.split()
    if name == "chaos":
        return chaos.make_context(name, words)
    return cluster.commands[name].make_context(name, words, cluster.make_context("cluster", [name]))


@pytest.mark.parametrize(
    ("command", "former", "current"),
    [
        ("chaos", "--patience 7", "--recovery-timeout 7"),  # retired: ok
        ("fix 7000", "--patience=7", "--stall-timeout 7"),  # retired: ok
        ("fix 7000", "--round-bytes 7", "--pipeline-bytes 7"),
        ("reshard 7000", "--anew", "--new-plan"),  # retired: ok
        ("check 7000", "--no-strays", "--no-stray-keys"),
        ("check 7000 --no-stray-keys", "--strays", "--stray-keys"),
        ("del-node 7000 7001", "--empty", "--drain"),
    ],
)
def test_a_former_name_is_a_hidden_alias(command: str, former: str, current: str) -> None:
    context = parse(f"{command} {current}")
    assert parse(f"{command} {former}").params == context.params != parse(command).params
    assert current.split(maxsplit=1)[0] in context.get_help()
    assert former.replace("=", " ").split()[0] not in context.get_help()
