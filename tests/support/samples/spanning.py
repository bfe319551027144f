"""A module that uses all shards, for the tests of async commands."""

from sentrio.modules import OK, Context, Module, Reply, ReplyError, key_slot

module = Module("span")


def list_own_keys(ctx: Context) -> list[bytes]:
    """Return the keys that this call answers for."""
    slots, keys = ctx.find_exclusions()
    _, stored = ctx.server.database(ctx.db).scan(0, 1_000_000)
    return [key for key in stored if key_slot(key) not in slots and key not in keys]


@module.shard_function()
def read_keys(ctx: Context, cost: bytes) -> bytes:
    """Return the names of the keys. Each is read, with the client's rights."""
    ctx.offload(int(cost))
    return b" ".join(key for key in list_own_keys(ctx) if ctx.call("STRLEN", key))


@module.shard_function(write=True)
def delete_keys(ctx: Context, request: bytes) -> bytes:
    """Delete all keys, and return their number."""
    return b"%d" % sum(map(ctx.delete, list_own_keys(ctx)))


@module.shard_function()
def read_definition(ctx: Context, name: bytes) -> bytes:
    """Return an entry of the shard's metadata."""
    return ctx.server.metadata.get(name, b"")


@module.command("span.keys")
async def list_keys(ctx: Context, cost: int = 0) -> Reply:
    """Returns the keys of all shards, in order."""
    return sorted(b" ".join(await ctx.gather(read_keys, b"%d" % cost)).split())


@module.command("span.upper")
async def to_upper(ctx: Context, text: bytes, cost: int) -> Reply:
    """Returns a text in upper case, which this server computes."""

    def compute() -> bytes:
        ctx.offload(cost)
        return text.upper()

    return await ctx.call_offloadable(compute)


@module.command("span.clear", write=True)
async def clear(ctx: Context) -> Reply:
    """Deletes the keys of all shards."""
    return sum(map(int, await ctx.gather(delete_keys, b"")))


@module.command("span.define", write=True)
async def define(ctx: Context, name: bytes, value: bytes) -> Reply:
    """Creates a definition."""
    if name in ctx.server.metadata:
        raise ReplyError("ERR exists")
    await ctx.update_metadata({name: value})
    return OK


@module.command("span.drop", write=True)
async def drop(ctx: Context, name: bytes) -> Reply:
    """Deletes a definition."""
    await ctx.update_metadata({name: None})
    return OK


@module.command("span.names")
def list_names(ctx: Context) -> Reply:
    """Returns the names of this node's definitions."""
    return sorted(ctx.server.metadata)


@module.command("span.poll")
async def poll(ctx: Context, name: bytes) -> Reply:
    """Returns a definition as each shard has it."""
    return await ctx.gather(read_definition, name)


@module.command("span.await")
async def await_key(ctx: Context, key: bytes) -> Reply:
    """Keeps the processor busy until a key exists."""
    while not ctx.call("EXISTS", key):
        await ctx.checkpoint()
    return OK


@module.command("span.count", write=True)
async def count(ctx: Context, counter: bytes, key: bytes) -> Reply:
    """Increments a counter until a key exists, and then deletes that key."""
    while ctx.call("INCR", counter) and not ctx.delete(key):
        await ctx.checkpoint()
    return OK
