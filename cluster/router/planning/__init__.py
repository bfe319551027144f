"""Turns a request into steps for the shards (`docs/reference/router.md`), without any I/O.

A request with keys in several slots becomes a *plan*
(:mod:`sentrio.cluster.transactions.protocol.steps`), which :mod:`..execution` runs.

- :mod:`.planner`: chooses the plan for any command. The plans for multi-key commands and scripts
  are in :mod:`.keys`, :mod:`.gathering`, :mod:`.elements` and :mod:`.scripts`.
- :mod:`.links`: plans for commands that use the keys which a module's value names.
- :mod:`.script_runner` and :mod:`.speculation`: run a script's Lua code, with predicted replies.
- :mod:`.broadcasts`: chooses the nodes that get a broadcast.
- :mod:`.merging`: merges the replies of several nodes into one.

Large values
============

RENAME, SUNIONSTORE, SORT, modules' commands and the like run at the shard of their largest input,
so the other inputs and the result have to travel. MSET, DEL, SMOVE, LMOVE and pops transfer no
whole values.

A value of any size can move, in chunks, while only the command's slots are locked. If it does not
fit at its destination, the command gets OOM and changes nothing.

- The command itself and its commit still run in one step, during which the node serves nobody else.
  So does copying a JSON document, a huge element, or a value that the same transaction has changed.
- SORT with patterns holds the elements, and the keys that they name, in the router's memory.
- The idle times of a moved stream's consumers start again.
- Values above `cluster-transaction-chunk-size` (128 kB) are assembled under an expired temporary
  key. Redis replicas follow that, but a tool that replays the log into another master cannot. Use
  hash tags while one runs.
"""
