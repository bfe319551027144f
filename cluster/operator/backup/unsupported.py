"""Finds the data of modules that a target cannot take, and skips them if the operator agrees."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import Final

from sentrio.cluster.operator.backup.attempts import is_transient
from sentrio.cluster.operator.backup.limits import exchange_any_size
from sentrio.cluster.operator.backup.servers import ShardMaster
from sentrio.cluster.operator.backup.verification import TYPES, Contents
from sentrio.cluster.operator.cli.display import Display
from sentrio.cluster.operator.model.errors import Failed, Refused
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.errors import ErrorReply
from sentrio.node.protocol.resp import encode_request
from sentrio.node.protocol.slots import key_slot
from sentrio.node.rdb.payload import dump
from sentrio.node.structures.collection import Value

DEFINITIONS: Final = (
    "the search indexes and dictionaries, which need a managed cluster or a single Sentrio server"
)
"""What a target leaves out unless it :attr:`~.ShardMaster.takes_definitions`."""
# Parts of the errors with which Redis, Valkey and Sentrio refuse a type or a version.
PAYLOAD_ERRORS: Final = ("Bad data format", "DUMP payload version", "The payload for the key")


async def can_load(pool: NodePool, masters: Sequence[ShardMaster], value: Value) -> bool:
    """Return whether all masters with slots can load a value. Raises ErrorReply, Unreachable."""
    # No command lists the module types of a server, so probe with RESTORE. Given an expiry time in
    # the past, RESTORE decodes the value but stores nothing.
    payload = dump(TYPES.codecs, value, False)
    for master in [each for each in masters if each.slots]:
        keys = (b"sentrio:probe:%d" % number for number in count())
        key = next(key for key in keys if master.slots >> key_slot(key) & 1)
        wire = encode_request([b"RESTORE", key, b"1", payload, b"ABSTTL"])
        async with pool.connected(master.address) as connection:
            (reply,) = await exchange_any_size(connection, wire, 1)
        if isinstance(reply, ErrorReply) and is_transient(reply):
            raise reply
        if isinstance(reply, ErrorReply) and any(each in reply.text for each in PAYLOAD_ERRORS):
            return False
    return True


async def skip_unknown_types(
    pool: NodePool, masters: Sequence[ShardMaster], contents: Contents
) -> None:
    """Move the keys of module types that a master cannot load to the omissions of ``contents``.

    Raises ErrorReply and Unreachable.
    """
    examples = {n: r for f in contents.files for n, r in f.inventory.module_examples.items()}
    names = {name for name in examples if not await can_load(pool, masters, examples[name].value)}
    for file in contents.files:
        await file.skip_types(names)


def admit_omissions(
    omissions: Sequence[str], may_skip: bool, display: Display, failure: type[Failed | Refused]
) -> None:
    """Show what is left out. Without ``may_skip``, raise ``failure`` with the list instead."""
    if omissions and not may_skip:
        raise failure(
            f"The target cannot take {'; '.join(omissions)}. Load any missing modules there, or "
            "pass --skip-unsupported to leave all this out."
        )
    for line in omissions:
        display.warn(f"Skipping {line}.")
