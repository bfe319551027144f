"""The commands that change index definitions, which they validate and store in the metadata."""

from __future__ import annotations

from typing import Final

from msgspec import msgpack

from sentrio.node.module_api import OK, Arguments, Context, Reply, ReplyError
from sentrio.node.modules.search import registration, shard_functions
from sentrio.node.modules.search.budget import Budget
from sentrio.node.modules.search.catalog import (
    UNKNOWN_INDEX,
    UNKNOWN_TO_DELETE,
    IndexCatalog,
    check_rights,
    decode_statements,
    find_index,
    find_indexer,
)
from sentrio.node.modules.search.entries import list_index_entries
from sentrio.node.modules.search.errors import refuse
from sentrio.node.modules.search.expiry import IS_EXPIRING
from sentrio.node.modules.search.query.matching import find_visible
from sentrio.node.modules.search.registration import (
    ALIAS_PREFIX,
    EXPIRY_PREFIX,
    INDEX_PREFIX,
    INDEXED_DB,
)
from sentrio.node.modules.search.schema import parse_schema

DELETE_BATCH_KEYS: Final = 128
MAY_NOT_DELETE: Final = (
    "NOPERM A temporary index deletes its documents, so the user must be allowed to DEL them"
)
_UNFINISHED: Final = b"unfinished"
_OPTIONS: Final = {
    b"TIMEOUT": registration.TIMEOUT,
    b"DEFAULT_DIALECT": registration.DEFAULT_DIALECT,
    b"MAXSEARCHRESULTS": registration.MAX_RESULTS,
}


async def create(ctx: Context, name: bytes, words: list[bytes]) -> Reply:
    """Execute FT.CREATE."""
    if ctx.db != 0:
        raise ReplyError("Cannot create index on db != 0")
    if EXPIRY_PREFIX + name in ctx.server.metadata:
        raise ReplyError(IS_EXPIRING % name)
    if INDEX_PREFIX + name in ctx.server.metadata or ALIAS_PREFIX + name in ctx.server.metadata:
        raise ReplyError("Index already exists")
    return await _define(ctx, name, [words])


async def alter(ctx: Context, name: bytes, args: Arguments) -> Reply:
    """Execute FT.ALTER."""
    indexer = find_indexer(ctx, name, UNKNOWN_INDEX)
    if args.accept(b"skipinitialscan"):
        raise refuse(b"FT.ALTER SKIPINITIALSCAN")
    args.expect(b"schema", b"ALTER must be followed by SCHEMA")
    args.expect(b"add", b"Unknown action passed to ALTER SCHEMA")
    statements = [*decode_statements(indexer.definition), args.take_rest()]
    return await _define(ctx, indexer.index.name, statements)


async def _define(ctx: Context, name: bytes, statements: list[list[bytes]]) -> Reply:
    schema = parse_schema(statements)
    check_rights(ctx, schema)
    if schema.idle_seconds is not None and len(statements) == 1:
        if not all(ctx.may_delete(prefix, INDEXED_DB) for prefix in schema.prefixes):
            raise ReplyError(MAY_NOT_DELETE)
    await ctx.update_metadata({INDEX_PREFIX + name: msgpack.encode(statements)})
    return OK


async def drop(ctx: Context, name: bytes, option: bytes) -> Reply:
    """Execute FT.DROPINDEX.

    The index is deleted after its documents, so that a client can retry the command after a
    failure. As in Redis, DD is implied for a temporary index.
    """
    index = find_index(ctx, name, UNKNOWN_TO_DELETE)
    name = index.name
    if option.lower() == b"dd" or (index.schema.idle_seconds is not None and not option):
        if ctx.db != 0:
            raise ReplyError("REFUSED The documents of an index are in database 0: select it")
        # Check that the metadata can be changed, so that a refused drop deletes no documents.
        await ctx.update_metadata({})
        while _UNFINISHED in await ctx.gather(shard_functions.DELETE_DOCUMENTS, name):
            await ctx.checkpoint()
    elif option:  # older clients send an empty string
        raise ReplyError("Unknown argument")
    await ctx.update_metadata(dict.fromkeys(list_index_entries(ctx.server.metadata, name)))
    return OK


def delete_documents(ctx: Context, name: bytes) -> bytes:
    """Delete a batch of an index's keys on this shard. Return _UNFINISHED if keys may remain."""
    indexer = find_indexer(ctx, name)
    indexer.advance(keeps_pace=True)
    ctx.server.state(IndexCatalog).follow_up(indexer)
    if not indexer.is_current():
        return _UNFINISHED
    index = indexer.index
    batch = find_visible(ctx, index, Budget(ctx, 0))[:DELETE_BATCH_KEYS]
    for key in [index.keys[doc] for doc in batch]:
        ctx.delete(key, b"del")
    return _UNFINISHED if len(batch) == DELETE_BATCH_KEYS else b""


async def set_alias(ctx: Context, alias: bytes, name: bytes, may_exist: bool) -> Reply:
    """Execute FT.ALIASADD or FT.ALIASUPDATE."""
    metadata = ctx.server.metadata
    if INDEX_PREFIX + name not in metadata:
        raise ReplyError("Unknown index name (or name is an alias itself)")
    if INDEX_PREFIX + alias in metadata:
        raise ReplyError("Alias conflicts with an existing index name")
    if ALIAS_PREFIX + alias in metadata:
        if not may_exist:
            raise ReplyError("Alias already exists")
        find_index(ctx, alias)  # checks the user's rights
    await ctx.update_metadata({ALIAS_PREFIX + alias: find_index(ctx, name).name})
    return OK


async def delete_alias(ctx: Context, alias: bytes) -> Reply:
    """Execute FT.ALIASDEL."""
    if ALIAS_PREFIX + alias not in ctx.server.metadata:
        raise ReplyError("Alias does not exist")
    find_index(ctx, alias)  # checks the user's rights
    await ctx.update_metadata({ALIAS_PREFIX + alias: None})
    return OK


def get_options(ctx: Context, option: bytes) -> Reply:
    """Execute FT.CONFIG GET."""
    values = {
        name: b"%d" % ctx.server.get(setting)
        for name, setting in _OPTIONS.items()
        if option.upper() in (name, b"*")
    }
    return values if ctx.protocol == 3 else list(values.items())


def set_option(ctx: Context, option: bytes, value: bytes) -> Reply:
    """Execute FT.CONFIG SET. The user also needs the right to CONFIG SET."""
    setting = _OPTIONS.get(option.upper())
    if setting is None:
        raise refuse(option)
    ctx.call("CONFIG", "SET", setting.name, value)
    return OK
