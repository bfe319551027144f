"""A module whose commands call other commands, for the tests of their clients' rights and modes."""

from sentrio.modules import Context, Key, Module, Reply

module = Module("relay")


@module.command("relay.announce", write=True)
def announce(ctx: Context, key: Key) -> Reply:
    """Publishes the name of a key."""
    return ctx.call("PUBLISH", "news", key)


@module.command("relay.pair", write=True)
def announce_pair(ctx: Context, first: Key, second: Key) -> Reply:
    """Publishes the names of two keys."""
    return ctx.call("PUBLISH", "news", first + second)


@module.command("relay.async", write=True)
async def announce_text(ctx: Context, text: bytes) -> Reply:
    """Publishes a text."""
    return ctx.call("PUBLISH", "news", text)


@module.command("relay.get")
def read_pair(ctx: Context, first: bytes, second: bytes) -> Reply:
    """Returns the values of two keys that are not declared."""
    return [ctx.call("GET", first), ctx.call("GET", second)]
