"""How a command of the tool ends."""

from __future__ import annotations

import json

import click
import pytest
import trio
from click.testing import CliRunner

from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.cli.options import common_options
from sentrio.cluster.operator.cli.run import CommandRunner
from sentrio.cluster.operator.cli.terminal import echo
from sentrio.cluster.operator.model.errors import EXIT_PROBLEMS, Failed, run_reporting_errors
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


def test_no_output_passes_on_an_escape_sequence(capsys: pytest.CaptureFixture[str]) -> None:
    name, display = "[red]\x1b[2J\x9b", Display()

    def fail() -> int:
        raise Failed(name)

    for output in (display.say, display.step, display.good, display.warn, display.bad):
        output(name)
    echo(name)
    display.table(["a column that is as wide as the title"], [[name]], name)
    run_reporting_errors(fail, print)
    assert capsys.readouterr().out.count("[red]\\x1b[2J\\x9b") == 9
