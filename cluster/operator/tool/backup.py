"""`backup`: writes a snapshot of each master and the cluster's layout to one folder."""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path
from typing import Any, Final

import trio

from sentrio.cluster.operator.cli.display import Display, format_seconds
from sentrio.cluster.operator.deployment.diagnosis import blocking, diagnose
from sentrio.cluster.operator.deployment.errors import Failed, Refused
from sentrio.cluster.operator.deployment.node_pool import NodePool
from sentrio.cluster.operator.deployment.ranges import list_ranges
from sentrio.cluster.operator.deployment.topology import Member, Topology
from sentrio.node.client.connection import AsyncConnection
from sentrio.node.client.errors import ErrorReply, Unreachable
from sentrio.node.replication.payload import Payload, PayloadError
from sentrio.node.system.files import SYSTEM_FILES, FileWriter
from sentrio.node.system.replacement import replace_file

LAYOUT_NAME: Final = "nodes.json"
WRITE_BUFFER_BYTES: Final = 8 << 20
"""Bytes that are buffered before they are written to the file."""
SNAPSHOT_TIMEOUT_SECONDS: Final = 3600.0
"""Seconds that a master may take to create the snapshot. It sends newlines meanwhile."""
RDB_MAGIC: Final = b"REDIS"
MIN_RDB_BYTES: Final = 18


async def back_up(pool: NodePool, folder: Path, display: Display) -> tuple[dict[str, Any], bool]:
    """Fetch an RDB file from each master that has slots, into a folder that is created if needed.

    Return the JSON document, and whether the backup covers a whole cluster. Raises Failed,
    Unreachable, and Refused if the folder has snapshots of other nodes.
    """
    topology = await pool.survey()
    problems = blocking(diagnose(topology))
    for finding in problems:
        display.bad(finding.text)
    masters = [master for master in topology.masters() if master.me.slots]
    document: dict[str, Any] = {
        "folder": str(folder),
        "files": {master.id: file_name(master) for master in masters},
        "layout": LAYOUT_NAME,
        "bytes": 0,
        "complete": not problems,
    }
    await _refuse_other_snapshots(folder, set(document["files"].values()))
    rows = [[m.name, m.me.slots.bit_count(), m.keys, file_name(m)] for m in masters]
    display.table(["master", "slots#", "keys#", "file"], rows, f"Backup to {folder}")
    if display.dry_run:
        return document, not problems
    try:
        await trio.Path(folder).mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise Failed(f"Cannot create {folder}: {error.strerror}") from None
    begin = trio.current_time()
    sizes: dict[str, int] = {}

    async def fetch(master: Member) -> None:
        sizes[master.id] = await _fetch(pool, master, folder / file_name(master))
        display.good(f"{master.name}: {sizes[master.id]} bytes")

    async with trio.open_nursery() as nursery:
        for master in masters:
            nursery.start_soon(fetch, master)
    layout = json.dumps(describe_layout(topology), indent=2) + "\n"
    await trio.to_thread.run_sync(replace_file, str(folder / LAYOUT_NAME), layout.encode())
    document["bytes"] = sum(sizes.values())
    seconds = format_seconds(trio.current_time() - begin)
    display.good(f"Saved {document['bytes']} bytes from {len(masters)} masters in {seconds}")
    return document, not problems


async def _refuse_other_snapshots(folder: Path, names: set[str]) -> None:
    """Refuse to mix two backups: a restore of all files would bring deleted keys back."""
    found = {path.name for path in await trio.Path(folder).glob("redis-node-*.rdb")}
    if others := sorted(found - names):
        raise Refused(
            f"{folder} has an earlier backup from other masters ({', '.join(others)}). "
            "Choose another folder."
        )


def file_name(master: Member) -> str:
    """Return the name of a master's RDB file, the same as redis-cli's."""
    host = master.address.host.replace(":", "_")
    return f"redis-node-{host}-{master.address.port}-{master.id}.rdb"


def describe_layout(topology: Topology) -> list[dict[str, Any]]:
    """Return all nodes in the form that redis-cli writes to `nodes.json`."""
    nodes = []
    for member in topology.in_order():
        me = member.me
        nodes.append(
            {
                "name": member.id,
                "host": member.address.host,
                "port": member.address.port,
                "replicate": me.master or None,
                "slots": [list(ends) for ends in list_ranges(me.slot_set)],
                "slots_count": me.slots.bit_count(),
                "flags": ",".join(sorted(me.flags - {"myself", "noflags"})),
                "current_epoch": member.current_epoch,
            }
        )
    return nodes


async def _fetch(pool: NodePool, master: Member, path: Path) -> int:
    """Write a master's snapshot to ``path`` and return its size in bytes.

    The file gets its final name only when it is complete.
    """
    connection = pool.open(master.address, pool.timeout)
    partial = f"{path}.{os.getpid()}.part"
    sink = None
    try:
        # Ask for the data without the replication stream. Old servers do not know rdb-only.
        await connection.pipeline([["REPLCONF", "rdb-only", "1"], ["REPLCONF", "capa", "eof"]])
        await connection.send("SYNC")
        sink = await trio.to_thread.run_sync(FileWriter, SYSTEM_FILES, partial, WRITE_BUFFER_BYTES)
        await _receive(connection, sink)
        await trio.to_thread.run_sync(sink.finish)
        await trio.to_thread.run_sync(_publish, partial, path)
    except (PayloadError, ErrorReply, Unreachable) as error:
        raise Failed(f"{master.name}: {error}") from None
    except OSError as error:
        raise Failed(f"{path}: {error.strerror or error}") from None
    finally:
        connection.close()
        if sink is not None:
            sink.abandon()
        with contextlib.suppress(OSError):
            SYSTEM_FILES.remove(partial)
    return sink.size


async def _receive(connection: AsyncConnection, sink: FileWriter) -> None:
    payload = Payload()
    first = last = b""
    while not payload.complete:
        data = payload.feed(
            await connection.receive(0.0 if payload.begun else SNAPSHOT_TIMEOUT_SECONDS)
        )
        if data:
            first = (first + data)[:MIN_RDB_BYTES] if len(first) < MIN_RDB_BYTES else first
            last = (last + data)[-9:]
            await trio.to_thread.run_sync(sink.write, data)
    # An RDB file ends with the opcode EOF and a checksum of eight bytes.
    if not first.startswith(RDB_MAGIC) or last[:1] != b"\xff":
        raise Failed(f"{connection.address} did not send an RDB file")


def _publish(partial: str, path: Path) -> None:
    SYSTEM_FILES.rename(partial, str(path))
    SYSTEM_FILES.sync_folder(str(path.parent))
