"""The arguments and replies of the commands. Errors have RedisBloom's texts, some without a code.

A command never raises an error after it has begun to change a value, because the server would then
log the whole value. It returns the error instead.

The log never depends on directives, which may differ on a replica or after a restart. A new filter
is logged as its header, and items that a limit has refused are left out.
"""
