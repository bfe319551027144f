"""Stores the caches of modules in snapshots: data that a module could also derive from the keys.

Each chunk is an auxiliary field ``sentrio-cache:<module>:<serial number>:<name of the cache>``,
after the last key. Redis and Valkey ignore such fields, and so does a node without the module.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from sentrio.node.module_api.module import Module
from sentrio.node.module_api.server import Server

PREFIX: Final = b"sentrio-cache:"


def save_caches(module: Module, server: Server) -> Iterator[tuple[bytes, bytes]]:
    """Yield a module's auxiliary fields. An exception is logged, and does not fail the snapshot."""
    chunks = (chunk for save in module._declared.on_save for chunk in save(server))
    try:
        for number, (name, data) in enumerate(chunks):
            yield b"%b%b:%d:%b" % (PREFIX, module.name.encode(), number, name), b"%b" % data
    except Exception as error:
        server._report_bug(error)


def restore_caches(module: Module, server: Server, aux: dict[bytes, bytes]) -> None:
    """Remove a module's chunks from a snapshot's auxiliary fields, and pass them to the module."""
    prefix = b"%b%b:" % (PREFIX, module.name.encode())
    caches: dict[bytes, list[bytes]] = {}
    for field in [each for each in aux if each.startswith(prefix)]:
        name = field.removeprefix(prefix).partition(b":")[2]
        caches.setdefault(name, []).append(aux.pop(field))
    for restore in module._declared.on_restore if caches else ():
        try:
            restore(server, caches)
        except BaseException as error:
            server._report_bug(error)
