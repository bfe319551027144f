"""The blocking commands of the router's clients (`docs/reference/router.md`).

A blocked client waits in the router, and occupies no connection to a node. The router registers the
wait with the nodes, which report when it can end.

- :mod:`.routing`: the handlers.
- :mod:`.registry`: keeps the waits registered, through failovers and slot moves.
- :mod:`.waiter`: a command that waits for keys.
- :mod:`.arguments`: what such a command waits for.
- :mod:`.replicas`: WAIT and WAITAOF.
"""
