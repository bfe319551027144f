"""How a command of the tool ends."""

from __future__ import annotations

import json

import click
import trio
from click.testing import CliRunner

from sentrio.cluster.operator.cli.options import common_options
from sentrio.cluster.operator.cli.run import CommandRunner
from sentrio.cluster.operator.model.errors import EXIT_PROBLEMS
from sentrio.node.client.address import Address
from sentrio.node.client.errors import ErrorReply


def test_an_error_reply_is_reported_without_a_traceback() -> None:
    async def refuse() -> None:
        raise ErrorReply("BUSY Redis is busy running a script.")

    async def work() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(refuse)

    @click.command()
    @common_options
    def command(**options: object) -> None:
        runner = CommandRunner(options, Address("127.0.0.1", 1))
        runner.entries.clear()
        runner(work)

    result = CliRunner().invoke(command, ["--json"])
    assert result.exit_code == EXIT_PROBLEMS
    assert "BUSY" in json.loads(result.stdout)["error"]
