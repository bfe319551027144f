"""The blocking commands of the router's clients (`docs/reference/router.md`).

- :mod:`.routing`: the handlers.
- :mod:`.waiter`: one blocked command, from its first attempt to its reply.
- :mod:`.queues`: the order of the clients that wait for keys on several shards.
- :mod:`.arguments`: what a blocking command waits for.
- :mod:`.replicas`: WAIT and WAITAOF.
- :mod:`.private_pools`: the connections on which a command may block at a node.
"""
