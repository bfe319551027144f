from sentrio.modules import Context, Key, Module

module = Module("limiter")


@module.command("limiter.allow", write=True, fast=True)
def allow(ctx: Context, key: Key, limit: int, seconds: int = 60) -> bool:
    """Counts a request, and returns whether it is within the limit."""
    count: int = ctx.call("INCR", key)
    if count == 1:
        ctx.call("EXPIRE", key, seconds)
    return count <= limit
