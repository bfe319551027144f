"""Chooses the batches that can run as an optimistic read, and runs their plans."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Generator
from typing import Final

from sentrio.cluster.router.execution.job import Job
from sentrio.cluster.transactions.protocol.optimistic import OptimisticRead
from sentrio.cluster.transactions.protocol.steps import Finish, Round
from sentrio.node.engine import command as commands
from sentrio.node.engine.command import Command
from sentrio.node.engine.command_table import CommandTable
from sentrio.node.engine.strategy import Strategy

# Such a command may write, or depend on more than the keys that it names.
UNFIT_FLAGS: Final = commands.MAY_REPLICATE | commands.MODULE | commands.FOLLOWS_LINKS


def are_simple_reads(table: CommandTable, jobs: list[Job]) -> bool:
    """Return whether all commands of these jobs read one key, or can be split by key."""
    for job in jobs:
        request = job.request
        queue = [request.argv] if request.group is None else request.group.requests[1:-1]
        if not queue or not all(_is_simple_read(table, argv) for argv in queue):
            return False
        if not all(_is_simple_read(table, each.request.argv) for each in job.followers):
            return False
    return True


def _is_simple_read(table: CommandTable, argv: list[bytes]) -> bool:
    command = table.find(argv) if argv else None
    if type(command) is not Command:
        return False
    if command.flags & UNFIT_FLAGS or not command.flags & commands.READONLY:
        return False
    return 0 < command.only_key < len(argv) or command.strategy is Strategy.SPLIT


def run_reads(
    read: OptimisticRead, jobs: list[Job], keys: list[list[bytes]]
) -> Generator[Round, None, list[bytes]]:
    """Return the jobs' replies, and append each job's keys. Raises the errors of ``read``."""
    read.may_offload = all(job.is_read for job in jobs)
    finishes: list[Finish] = []
    for job in jobs:
        keys.append([])
        read.context, read.used_keys = job.context, keys[-1]
        if job.command is None:
            finish = yield from job.plan(read)
        else:
            finish = job.plan_read(read, job.command)
        finishes.append(finish)
    yield from read.commit()
    return [each() for each in finishes]
