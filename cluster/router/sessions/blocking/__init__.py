"""The blocking commands of the router's clients (`docs/internals/blocking.md`).

A blocked client waits in the router, and occupies no connection to a node. The router registers the
wait with the nodes, which serve it, or report when it can end.

- :mod:`.routing`: the handlers.
- :mod:`.registry`: keeps the waits registered, through failovers and slot moves.
- :mod:`.waiter`: connects a command that waits for keys with its client and the nodes.
- :mod:`.wait_machine`: the rules of such a command, without I/O.
- :mod:`.replicas`: WAIT and WAITAOF.
"""
