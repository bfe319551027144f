"""Assertions that end the server, so that corrupt state is neither logged nor acknowledged.

A server survives an ordinary exception, and then writes its log and sends its replies. So an
assertion that protects data wraps its message in :func:`fatal`::

    assert part is None, fatal("a part outlives its end")

Python evaluates the message only if the condition is false, and before it raises AssertionError.
The call thus costs nothing while the condition holds, and no ``except`` or ``finally`` clause runs
ahead of it.

Kind                           Runs             If it fails
-----------------------------  ---------------  ----------------------------------------------------
With `fatal`                   Always           The server logs a bug report, and exits with 1 at
(`node/system/assertions.py`)                   once. No `except` clause can prevent that, and
                                                buffered changes and replies are dropped

Plain                          Always           An ordinary exception. In a command or in periodic
                                                work, the server logs an "Unexpected error" and goes
                                                on, if its changes are logged

Under `CHECKS_INVARIANTS`      In tests,        The test fails
                               because it is
                               costly

The compiled core keeps all assertions. Python's `-O` removes those of interpreted modules, so a
server warns about that option. A server inside a test's process only raises AssertionError.

What is fatal
=============

Before             A server checks that               Where
-----------------  ---------------------------------  ----------------------------------------------
Saving a vote      No promise, accepted value or      `node/consensus/votes.py`
                   decision is taken back

Proposing or       A quorum agrees, and a value that  `node/consensus/proposer.py`
deciding           may be decided is proposed again

Proposing a        No slot gets a second shard, and   `sentrio/catalog/topology.py`
catalog            no epoch or fence goes back

Proposing a        Every member is awaited, and a     `node/replication/sync/protocol/invariants.py`
record, or acting  candidate follows nobody
on one

Logging the slot   No served slot is granted,         `cluster/managed/protocol/slot_invariants.py`
table              released or being deleted

Granting slots     The source has committed that it   `cluster/managed/protocol/slot_moves.py`
                   no longer serves them

Answering about a  A prepared part is logged, an      `cluster/transactions/protocol/invariants.py`
transaction        outcome is kept, and an absent
                   part cannot commit

Sending COMMIT     All parts are prepared             `cluster/transactions/protocol/coordinator.py`

Writing or         Each batch has a checksum and      `node/persistence/aof_writer.py`
confirming the     lies in one file, and only
log                written bytes count as durable

Replacing the      The files form a log without gaps  `node/persistence/aof_manifest.py`
manifest

The checks on the path of a request take constant time.

Input is validated, never asserted
==================================

An assertion that input can fail would end one server after another. So requests, messages and files
are checked where they are parsed, and a fault there is a ValueError. The messages of Paxos have a
method `validate` for that, which the codec calls.

Assert only what this process has computed, and what still holds after a restart, a failover, a
truncation and a failed write. For example, a node asserts that its draft adds no fault to the
catalog, and not that the catalog has none.

`tests/simulation/test_hostile_requests.py` sends generated internal commands and forged records to
a cluster. Validation is no access control: whoever may send those commands can still destroy data.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

on_fatal: Final[list[Callable[[str], None]]] = []
"""Called with the message of a failed assertion. A server that owns its process exits here."""


def fatal(message: str) -> str:
    """End the server's process. In any other process, such as a test's, return ``message``."""
    for listener in on_fatal:
        listener(message)
    return message
